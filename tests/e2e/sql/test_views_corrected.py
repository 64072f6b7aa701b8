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
