"""An upgrade recomputes the views that a fault of the planner made wrong, and only those."""

import tarfile
from collections import Counter
from pathlib import Path

import duckdb
import pytest
from view_queries import for_duckdb

TABLE = "CREATE TABLE t (g INT, n INT); INSERT INTO t VALUES (1, 1), (1, 2), (2, NULL), (NULL, 3), (NULL, 3);"
EXPLODED = "(SELECT g, explode(array(min(n), max(n))) AS n FROM t GROUP BY g) e"
JOINED = "(SELECT g FROM t GROUP BY g) l JOIN t r ON l.g = r.g"
NULL_SAFE = "t a JOIN t b ON (a.g IS NOT DISTINCT FROM b.g)"
WRONG = {
    "distinct_keys": f"SELECT DISTINCT g FROM {EXPLODED}",
    "hidden_groups": f"SELECT count(*) AS c FROM {EXPLODED} GROUP BY g, n",
    "joined_keys": f"SELECT DISTINCT g FROM (SELECT l.g, n FROM {JOINED} GROUP BY l.g, n) u",
    "not_in": "SELECT n FROM t WHERE n NOT IN (SELECT g FROM t) OR n = 1",
    "mixed_joins": f"SELECT count(*) AS c FROM {NULL_SAFE} JOIN t c ON b.n = c.n",
}
RIGHT = {
    "exploded": f"SELECT g, n FROM {EXPLODED}",
    "exploded_sums": f"SELECT g, sum(n) AS n FROM {EXPLODED} GROUP BY g",
    "joined_counts": f"SELECT l.g, n, count(*) AS c FROM {JOINED} GROUP BY l.g, n",
    "null_safe": f"SELECT count(*) AS c FROM {NULL_SAFE} WHERE a.n <= b.n",
}


@pytest.mark.core
def test_only_wrong_views_are_recomputed_and_only_once(cli):
    """The archive has `TABLE` and these views, from a build with the faults. Never regenerate it."""
    with tarfile.open(Path(__file__).parents[1] / "released/views/planner-faults.tar.xz") as archive:
        archive.extractall(cli.cwd)
    reference, views = duckdb.connect(), WRONG | RIGHT
    reference.execute(TABLE)

    def is_wrong(name):
        rows = Counter(tuple(row.values()) for row in cli.json("read", name))
        return rows != Counter(reference.execute(for_duckdb(views[name])).fetchall())

    def recomputed_after(change):
        reference.execute(change)
        done = cli.run("sql", change + "".join(f"REFRESH MATERIALIZED VIEW {name};" for name in views))
        assert not list(filter(is_wrong, views))
        return {name for name in views if f"{name} was recomputed" in done.stdout + done.stderr}

    assert set(filter(is_wrong, views)) == set(WRONG)
    assert recomputed_after("") == set(WRONG)
    assert recomputed_after("INSERT INTO t VALUES (1, 5);") == set()


ORDERS = """CREATE TABLE c (id INT PRIMARY KEY, lim INT); INSERT INTO c VALUES (1, 5), (2, 5), (3, NULL);
    CREATE TABLE o (id INT PRIMARY KEY, cid INT, v INT); INSERT INTO o VALUES (1, 1, 10), (2, 1, 20), (3, 2, 10);"""
WRONG_IN_0_6 = {
    "report": """SELECT * FROM (SELECT 'orders' AS k, count(*) AS n FROM o UNION ALL SELECT 'revenue', sum(v) FROM o)
        WHERE k = 'revenue'""",
    "latest": """SELECT c.id, v FROM c,
        LATERAL (SELECT v, row_number() OVER (ORDER BY id DESC) n FROM o WHERE cid = c.id) WHERE n = 1""",
    "running": "SELECT id, sum(v) OVER (w ORDER BY id) AS v FROM o WINDOW w AS (PARTITION BY cid)",
    "lists": "SELECT id FROM c WHERE lim NOT IN (5, 6) OR lim NOT IN (7, 8)",
    "page": "SELECT id, sum(v) OVER (ORDER BY id, v) AS v FROM (SELECT id, v FROM o ORDER BY id LIMIT 2 OFFSET 1)",
    "shared": "WITH k AS (SELECT uuid() u FROM o) SELECT count(*) AS n FROM k a JOIN k b ON a.u = b.u",
}
RIGHT_IN_0_6 = {
    "totals": "SELECT cid, sum(v) AS v, count(*) AS n FROM o GROUP BY cid",
    "joined": "SELECT o.id, lim, v FROM o JOIN c ON cid = c.id",
    "buyers": "SELECT id FROM c WHERE EXISTS (SELECT 1 FROM o WHERE cid = c.id)",
    "largest": "SELECT id FROM o WHERE v = (SELECT max(v) FROM o)",
}


@pytest.mark.core
@pytest.mark.parametrize("is_served", [False, True])
def test_a_wrong_view_is_not_current_until_it_is_recomputed(cli, serve, is_served):
    """The archive has `ORDERS` and these views, from release 0.6.0. Never regenerate it."""
    with tarfile.open(Path(__file__).parents[1] / "released/views/release-0.6.0.tar.xz") as archive:
        archive.extractall(cli.cwd)
    cli = serve(data="data") if is_served else cli
    reference, views = duckdb.connect().execute(ORDERS + "PRAGMA disable_optimizer"), WRONG_IN_0_6 | RIGHT_IN_0_6

    def is_wrong(name):
        rows = Counter(tuple(row.values()) for row in cli.json("read", name))
        return rows != Counter(reference.execute(views[name].replace("k AS (", "k AS MATERIALIZED (")).fetchall())

    def not_current():
        return {name for name in views if cli.json("table", "describe", name)["view"]["state"] != "current"}

    def recomputed_after(change):
        reference.execute(change)
        done = cli.run("sql", change + "".join(f"REFRESH MATERIALIZED VIEW {name};" for name in views))
        assert not list(filter(is_wrong, views)) and not not_current()
        return {name for name in views if f"{name} was recomputed" in done.stdout + done.stderr}

    assert set(filter(is_wrong, views)) == not_current() == set(WRONG_IN_0_6)
    assert recomputed_after("") == set(WRONG_IN_0_6)
    assert recomputed_after("INSERT INTO o VALUES (4, 3, 30);") <= {"page", "shared"}
