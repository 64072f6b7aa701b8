"""The views of releases before 0.8.0 are recomputed once, because a fault of the planner may have made them wrong."""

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


def test_views_are_recomputed_only_once(cli):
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
    assert recomputed_after("") == set(views)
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


@pytest.mark.parametrize("is_served", [False, pytest.param(True, marks=pytest.mark.core)])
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

    assert set(filter(is_wrong, views)) == set(WRONG_IN_0_6)
    assert not_current() == set(views)
    assert recomputed_after("") == set(views)
    assert recomputed_after("INSERT INTO o VALUES (4, 3, 30);") <= {"page", "shared"}


FLOATS = """CREATE TABLE f (id INT PRIMARY KEY, x DOUBLE, n INT, doc VARIANT);
    INSERT INTO f VALUES (1, -1, 5, parse_json('{"$numberDecimal": "7"}')), (2, 1, 5, parse_json('3')),
        (3, double('Infinity'), NULL, NULL);"""
# Each view has one column, whose right values follow its query.
WRONG_IN_0_7 = {
    "zeros": ("SELECT count(*) OVER (PARTITION BY struct(x * 0)) AS v FROM f", [1, 2, 2]),
    "greatest_key": ("SELECT max_by(id, x - x) AS v FROM f", [3]),
    "cases": ("SELECT CASE x - x WHEN double('NaN') THEN 1 ELSE 0 END AS v FROM f", [0, 0, 1]),
    "ties": ("SELECT min_by(id, n) OVER (ORDER BY id) AS v FROM f", [1, 2, 2]),
    "members": ("SELECT count(*) AS v FROM f a JOIN f b ON (a.id IN (SELECT n FROM f)) IS NULL", [9]),
    "wrapped": ("SELECT sum(try_cast(doc AS INT)) AS v FROM f", [10]),
}
RIGHT_IN_0_7 = {
    "floats": ("SELECT count(*) AS v FROM f WHERE x > 1e0 - 5 AND 2e0 > 1e0 GROUP BY x * 0", [1, 2]),
    "integers": ("SELECT count(*) AS v FROM f GROUP BY struct(n)", [1, 2]),
    "latest": ("SELECT max_by(int(x < 0), id) AS v FROM f", [0]),
    "joined": ("SELECT count(*) AS v FROM f a JOIN f b ON a.id = b.id AND a.id NOT IN (SELECT id + 1 FROM f)", [1]),
    "casts": ("SELECT max(try_cast(string(n) AS INT)) AS v FROM f", [5]),
}


def test_views_of_release_0_7_are_recomputed_even_if_their_plans_have_the_same_text(cli):
    """The archive has `FLOATS` and these views, from release 0.7.0. Never regenerate it."""
    with tarfile.open(Path(__file__).parents[1] / "released/views/floats-0.7.0.tar.xz") as archive:
        archive.extractall(cli.cwd)
    views = WRONG_IN_0_7 | RIGHT_IN_0_7

    def wrong():
        return {name for name, (_, rows) in views.items() if sorted(row["v"] for row in cli.json("read", name)) != rows}

    def recomputed():
        done = cli.run("sql", "".join(f"REFRESH MATERIALIZED VIEW {name};" for name in views))
        return {name for name in views if f"{name} was recomputed" in done.stdout + done.stderr}

    not_current = {name for name in views if cli.json("table", "describe", name)["view"]["state"] != "current"}
    assert wrong() == set(WRONG_IN_0_7)
    assert recomputed() == not_current == set(views)
    assert not wrong() and not recomputed()
