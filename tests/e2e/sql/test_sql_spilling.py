"""Joins and windows whose inputs exceed the statement's memory return DuckDB's rows."""

import duckdb
import pytest

SMALL = ("--memory", "16MiB")
# Each table takes 25 MB. The keys overlap in part, repeat, and are sometimes NULL.
TABLES = """
    CREATE TABLE a AS SELECT id, CASE WHEN id % 1000 > 0 THEN id % 40000 END AS k, repeat('a', 400) || id AS s
    FROM range(60000) r(id);
    CREATE TABLE b AS SELECT id, CASE WHEN id % 1500 > 0 THEN 20000 + id % 50000 END AS k, repeat('b', 400) || id AS s
    FROM range(60000) r(id);
    CREATE TABLE fewer AS SELECT s FROM a WHERE id % 4 > 0 UNION ALL SELECT NULL"""
BOTH = "count(*), count(a.id), count(b.id), sum(a.id * b.id % 1009), sum(length(a.s || b.s)), max(a.s), max(b.s)"
ONE = "count(*), sum(id), max(s)"
TEXT_KEY = "repeat('k', 400) || k"
QUERIES = {
    "inner": f"SELECT {BOTH} FROM a JOIN b ON a.k = b.k",
    "left": f"SELECT {BOTH} FROM a LEFT JOIN b ON a.k = b.k AND a.s < b.s AND a.id < b.id",
    "right": f"SELECT {BOTH} FROM a RIGHT JOIN b ON a.k = b.k",
    "full": f"SELECT {BOTH} FROM a FULL JOIN b ON a.k = b.k AND a.id % 3 <> b.id % 3",
    "null-safe": f"SELECT {BOTH} FROM a JOIN b ON (a.k IS NOT DISTINCT FROM b.k)",
    "one frequent key": f"SELECT {BOTH} FROM a JOIN b ON a.id % 2 = b.id",
    "other frequent key": f"SELECT {BOTH} FROM a JOIN b ON a.id = b.id % 2",
    "exists": f"SELECT {ONE} FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.s > a.s)",
    "not exists": f"SELECT {ONE} FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.s > a.s)",
    "exists under or": f"SELECT {ONE} FROM a WHERE id < 9 OR EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.s > a.s)",
    "not in": f"SELECT {ONE} FROM a WHERE {TEXT_KEY} NOT IN (SELECT {TEXT_KEY} FROM b WHERE k > 0)",
    "not in with null": f"SELECT {ONE} FROM a WHERE {TEXT_KEY} NOT IN (SELECT {TEXT_KEY} FROM b)",
    "not in nothing": f"SELECT {ONE} FROM a WHERE {TEXT_KEY} NOT IN (SELECT {TEXT_KEY} FROM b WHERE id % 2 = 2)",
    "not in fewer": f"SELECT {ONE} FROM a WHERE s NOT IN (SELECT s FROM fewer WHERE s IS NOT NULL)",
    "not in fewer with null": f"SELECT {ONE} FROM a WHERE s NOT IN (SELECT s FROM fewer)",
    "all": f"SELECT {ONE} FROM a WHERE id >= ALL (SELECT id - 5 FROM b) OR k > ANY (SELECT k FROM b)",
    "any": f"SELECT {ONE} FROM a WHERE s = ANY (SELECT s FROM fewer) AND id <> ALL (SELECT k FROM b WHERE k > 0)",
    "first rows": """SELECT a.id, b.id AS other, right(a.s, 9), right(b.s, 9) FROM a JOIN b ON a.k = b.k
        ORDER BY a.id, other LIMIT 5""",
    "two joins": f"SELECT {BOTH}, max(c.s) FROM a JOIN b ON a.k = b.k JOIN a c ON c.id = b.id",
    "whole partitions": """SELECT sum(id * total % 1009), max(s), max(last) FROM (
        SELECT id, s, sum(id) OVER (PARTITION BY k) AS total, max(s) OVER (PARTITION BY k) AS last FROM a)""",
    "latest row": f"SELECT {ONE} FROM (SELECT * FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY s) = 1)",
    "lateral": f"SELECT {BOTH} FROM a, LATERAL (SELECT * FROM b WHERE b.k = a.k ORDER BY b.s LIMIT 1) b",
}
CORE = ["full", "not in fewer", "latest row"]


@pytest.mark.parametrize(
    "names",
    [pytest.param(CORE, marks=pytest.mark.core), [name for name in QUERIES if name not in CORE]],
    ids=["core", "others"],
)
def test_joins_and_windows_beyond_memory_equal_duckdb(cli, names):
    reference = duckdb.connect().execute(TABLES)
    cli.run("sql", TABLES)
    for name in names:
        rows = [tuple(row.values()) for row in cli.json("sql", QUERIES[name], *SMALL)]
        assert rows == reference.execute(QUERIES[name]).fetchall(), name


def test_what_cannot_spill_fails_with_its_cause(cli):
    cli.run("sql", TABLES)
    error = cli.fails("sql", f"SELECT {BOTH} FROM a JOIN b ON length(a.s) DIV 1000 = length(b.s) DIV 1000", *SMALL)
    assert "RESOURCE_EXHAUSTED" in error and "too many rows with the same key" in error
