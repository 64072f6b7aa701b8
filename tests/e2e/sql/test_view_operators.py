"""The operators that a view maintains, at the changes that are hardest for them. The expected rows are DuckDB's."""

import tarfile
from collections import Counter
from pathlib import Path

import duckdb
import pytest

TABLES = """CREATE TABLE c (id INT PRIMARY KEY, region STRING);
CREATE TABLE o (id INT PRIMARY KEY, cid INT, v INT);
INSERT INTO c VALUES (1, 'north'), (2, 'south'), (3, 'south'), (4, NULL);
INSERT INTO o VALUES (1, 1, 10), (2, 1, 20), (3, 2, 30), (4, 9, 45);"""
# A first NULL, the last NULL, an empty table, and its first rows.
CHANGES = [
    "INSERT INTO o VALUES (5, NULL, 5), (6, 3, 70); UPDATE c SET region = 'north' WHERE id = 2;",
    "DELETE FROM o WHERE id IN (3, 5); UPDATE o SET v = 90 WHERE id = 1; INSERT INTO c VALUES (9, 'west');",
    "DELETE FROM o WHERE id > 0;",
    "INSERT INTO o VALUES (7, 4, 1), (8, 4, 2), (9, 2, NULL); DELETE FROM c WHERE id = 1;",
]
SUMS = "(SELECT cid, sum(v) s FROM o GROUP BY cid)"
QUERIES = {
    "joins": [
        "SELECT DISTINCT v FROM o JOIN c ON cid = c.id",
        "SELECT id FROM c WHERE nullif(id, 4) NOT IN (SELECT cid FROM o)",
        "SELECT id FROM c WHERE region = 'west' OR EXISTS (SELECT 1 FROM o WHERE cid = c.id AND v > c.id * 15)",
        "SELECT region, max(v) m, count(*) n FROM c FULL JOIN o ON cid = c.id AND v > 10 GROUP BY region",
        "SELECT nullif(id, 4) k FROM c EXCEPT SELECT cid FROM o",
        "SELECT CAST(cid AS DOUBLE) k FROM o INTERSECT SELECT CAST(nullif(id, 4) AS DOUBLE) FROM c",
        "SELECT id, total - v rest FROM o CROSS JOIN (SELECT sum(v) total FROM o) t",
    ],
    "subqueries": [
        "SELECT cid, min(v) m FROM o WHERE v > (SELECT avg(v) FROM o) GROUP BY cid",
        "SELECT id, (SELECT v FROM o WHERE id = 3) v FROM c",
        "SELECT cid, (SELECT sum(v) FROM o) - sum(v) rest FROM o GROUP BY cid",
        "SELECT sum(CASE WHEN id = (SELECT max(id) FROM o) THEN v END) s FROM o",
        f"WITH t AS {SUMS} SELECT region, s FROM t JOIN c ON cid = id WHERE s = (SELECT max(s) FROM t)",
        f"SELECT region, s FROM {SUMS} t JOIN c ON cid = id ORDER BY s DESC NULLS LAST, id LIMIT 2",
    ],
    "aggregates": [
        "SELECT cid, median(v) m, max_by(id, v) i, bool_or(v > 20) b, count(DISTINCT v) n FROM o GROUP BY cid",
        """SELECT cid, median(DISTINCT v) m, rank() OVER (ORDER BY median(v)) r FROM o
        GROUP BY ROLLUP (cid) HAVING median(v) > 1""",
        "SELECT cid, median(id) m, string_agg(CAST(v AS STRING), ',' ORDER BY id) l FROM o GROUP BY cid",
        "SELECT cid, round(stddev(DISTINCT v), 3) s FROM o GROUP BY cid",
        "SELECT cid, v, grouping(cid) g, count(*) n, max(v) m FROM o GROUP BY ROLLUP (cid, v)",
        "SELECT cid FROM o GROUP BY GROUPING SETS ((cid), (cid), (v))",
        "SELECT cid, sum(v) s, year(current_date) > 2000 is_recent FROM o GROUP BY cid",
    ],
    "plans that look alike": [
        "SELECT (SELECT sum(v) FROM o WHERE cid = 1) a, (SELECT sum(v) FROM o WHERE cid = 2) b",
        """SELECT count(*) n FROM o a JOIN o b ON a.cid = b.cid
        UNION ALL SELECT count(*) n FROM o a JOIN o b ON a.cid IS NOT DISTINCT FROM b.cid""",
    ],
}
# The views in the archive of an earlier release.
STORED_QUERIES = [
    "SELECT region, count(DISTINCT v) n, avg(v) a, max(v) m FROM c LEFT JOIN o ON cid = c.id GROUP BY region",
    "SELECT DISTINCT v FROM o LEFT JOIN c ON cid = c.id",
    "SELECT cid, v FROM o QUALIFY row_number() OVER (PARTITION BY cid ORDER BY id DESC) = 1",
    "SELECT cid, sum(v) s FROM o GROUP BY cid ORDER BY s DESC LIMIT 2",
    f"SELECT cid % 2 k, median(s) m FROM {SUMS} t GROUP BY cid % 2",
    f"SELECT cid, max(s) m FROM {SUMS} t GROUP BY ROLLUP (cid)",
]


def sql(cli, script):
    done = cli.run("sql", script)
    return done.stdout + done.stderr


def definitions(queries):
    return "".join(f"CREATE MATERIALIZED VIEW v{number} AS {query};" for number, query in enumerate(queries))


def check_refreshes(cli, queries, changes):
    oracle = duckdb.connect()
    oracle.execute(TABLES)
    for change in changes:
        oracle.execute(change)
        output = sql(cli, change + "".join(f"REFRESH MATERIALIZED VIEW v{number};" for number in range(len(queries))))
        for number, query in enumerate(queries):
            assert f"v{number} was refreshed incrementally" in output, (query, output)
            rows = Counter(tuple(row.values()) for row in cli.json("sql", f"SELECT * FROM v{number}"))
            assert rows == Counter(oracle.execute(query).fetchall()), (query, change)


@pytest.mark.parametrize("kind", QUERIES)
def test_operators_are_incremental_and_exact(cli, kind):
    sql(cli, TABLES + definitions(QUERIES[kind]))
    check_refreshes(cli, QUERIES[kind], CHANGES)


@pytest.mark.core
def test_the_state_of_an_earlier_release_is_rebuilt_and_then_continued(cli):
    """The archive has `TABLES` and `STORED_QUERIES`. Never regenerate it."""
    with tarfile.open(Path(__file__).parents[1] / "released/views/state.tar.xz") as archive:
        archive.extractall(cli.cwd)
    for number in range(len(STORED_QUERIES)):
        assert f"v{number} was recomputed" in sql(cli, f"REFRESH MATERIALIZED VIEW v{number}")
    check_refreshes(cli, STORED_QUERIES, CHANGES[:1])


@pytest.mark.core
def test_the_clock_advances_above_stored_groups(cli):
    sql(cli, TABLES + definitions(["SELECT sum(v) s, current_timestamp() loaded FROM o"]))
    [before] = cli.json("sql", "SELECT * FROM v0")
    assert "v0 was refreshed incrementally" in sql(cli, "REFRESH MATERIALIZED VIEW v0")
    [after] = cli.json("sql", "SELECT * FROM v0")
    assert after["s"] == 105 and after["loaded"] != before["loaded"]


@pytest.mark.core
def test_a_refresh_names_the_inputs_that_it_scans(cli):
    queries = [
        f"SELECT region, s FROM {SUMS} t JOIN c ON cid = id ORDER BY s LIMIT 2",
        "SELECT id FROM c WHERE id > (SELECT min(cid) FROM o)",
    ]
    sql(cli, TABLES + definitions(queries) + "DELETE FROM o WHERE id = 3")
    assert "all rows of c" in sql(cli, "EXPLAIN REFRESH MATERIALIZED VIEW v0")
    assert "scanned c in full" in sql(cli, "REFRESH MATERIALIZED VIEW v0")
    assert "scanned" not in sql(cli, "REFRESH MATERIALIZED VIEW v1")
    assert "scanned c in full" in sql(cli, "INSERT INTO o VALUES (5, 0, 0); REFRESH MATERIALIZED VIEW v1")


def test_state_has_a_median_instead_of_its_values_and_can_have_variants(cli):
    query = "SELECT median(v) m, max_by(parse_json(string(v)), id) j FROM o WHERE cid = 1 GROUP BY cid"
    sql(cli, TABLES + definitions([query]))
    assert "incrementally" in sql(cli, "INSERT INTO o VALUES (5, 1, 60); REFRESH MATERIALIZED VIEW v0")
    assert cli.json("sql", "SELECT m, int(j) j FROM v0") == [{"m": 20, "j": 60}]
    columns = duckdb.read_parquet(f"{cli.cwd}/data/lake/_view_state*/*.parquet").types
    assert "list" not in [column.id for column in columns]


def test_other_operators_say_why_they_are_recomputed(cli):
    sql(cli, TABLES)
    for query, reason in [
        ("SELECT cid, collect_list(v) l FROM o GROUP BY cid", "order of rows"),
        ("SELECT sort_array(collect_list(v)) l FROM o", "whole input"),
        ("SELECT sum(v) s FROM o WHERE v < year(current_date())", "clock"),
        ("SELECT sum(v * rand()) s FROM o", "random"),
        ("SELECT count(*) n FROM o JOIN c ON cid < c.id", "without an equality"),
        ("SELECT count(*) n FROM o GROUP BY CUBE (id, cid, v, id + 1, cid + 1, v + 1)", "too many grouping sets"),
    ]:
        method = cli.json("sql", f"EXPLAIN CREATE MATERIALIZED VIEW v AS {query}")[0]["plan"]
        assert method.startswith("refresh: recomputed") and reason in method


def test_a_scalar_subquery_with_several_rows_fails_until_it_has_one(cli):
    sql(cli, TABLES + definitions(["SELECT id, (SELECT v FROM o WHERE cid = 2) v FROM c WHERE id = 1"]))
    cli.fails("sql", "INSERT INTO o VALUES (5, 2, 50); REFRESH MATERIALIZED VIEW v0")
    assert "incrementally" in sql(cli, "DELETE FROM o WHERE id = 3; REFRESH MATERIALIZED VIEW v0")
    assert cli.json("sql", "SELECT v FROM v0") == [{"v": 50}]
