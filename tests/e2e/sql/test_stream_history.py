"""Joins and deduplication of streams emit each row once, and never change it."""

import random
import subprocess
import sys
import tarfile
from collections import Counter
from pathlib import Path

import duckdb
import pytest

TABLES = """CREATE TABLE a (id INT, p INT); CREATE TABLE b (id INT, n INT);
    CREATE TABLE price (p INT PRIMARY KEY, v INT);
    INSERT INTO a VALUES (1, 1), (2, 1); INSERT INTO b VALUES (1, 2); INSERT INTO price VALUES (1, 10);"""
JOIN = """CREATE OR REFRESH STREAMING TABLE j AS SELECT a.id, b.n * price.v AS total
    FROM STREAM a JOIN STREAM b ON a.id = b.id JOIN price ON a.p = price.p;"""
LATER = "UPDATE price SET v = 99; INSERT INTO a VALUES (3, 1); INSERT INTO b VALUES (2, 1), (3, 2);"
QUERIES = [
    "SELECT a.id, p, n FROM STREAM a JOIN STREAM b ON a.id = b.id",
    "SELECT id, p, n FROM STREAM a JOIN STREAM b USING (id) WHERE p <> n",
    "SELECT x.id, y.p, n FROM STREAM a x JOIN STREAM a y ON x.p = y.id JOIN STREAM b ON b.id = y.id AND n > x.id",
    "SELECT id % 2 AS odd FROM (SELECT DISTINCT * FROM STREAM b)",
    "SELECT id FROM STREAM a UNION SELECT n FROM STREAM b",
    "SELECT DISTINCT p, n FROM STREAM a CROSS JOIN STREAM b WHERE a.id = b.id",
    "SELECT u.id, n FROM (SELECT id FROM STREAM a UNION ALL SELECT n FROM STREAM b) u JOIN STREAM b ON u.id = b.id",
]


def rows(cli, query):
    return [tuple(row.values()) for row in cli.json("sql", query)]


def test_random_inserts_add_exactly_the_new_rows_of_each_query(cli):
    dice = random.Random(1)
    oracle = duckdb.connect()
    script = "".join(
        f"CREATE OR REFRESH STREAMING TABLE t{number} AS SELECT *, uuid() AS mark FROM ({query});"
        for number, query in enumerate(QUERIES)
    )
    earlier = [set() for _ in QUERIES]
    values = [1, 2, 3, 4, "NULL"]
    for step, tables in enumerate(["ab", "a", "ab", "b"]):
        changes = "" if step else TABLES
        for table in tables:
            inserted = ", ".join(f"({dice.choice(values)}, {dice.choice(values)})" for _ in range(6))
            changes += f"INSERT INTO {table} VALUES {inserted};"
        oracle.execute(changes)
        cli.run("sql", f"{changes} OPTIMIZE a FULL; {script}")
        for number, query in enumerate(QUERIES):
            stored = rows(cli, f"SELECT * FROM t{number}")
            expected = oracle.execute(query.replace("STREAM ", "")).fetchall()
            assert Counter(row[:-1] for row in stored) == Counter(expected), (step, query)
            assert earlier[number] <= set(stored), (step, query)
            earlier[number] = set(stored)


def test_a_pair_keeps_the_lookup_value_of_its_run(any_cli):
    script = f"{JOIN} CREATE OR REFRESH STREAMING TABLE k AS SELECT * FROM STREAM j; SELECT * FROM k ORDER BY id"
    assert rows(any_cli, TABLES + script) == [(1, 20)]
    assert rows(any_cli, LATER + "ALTER TABLE a ADD COLUMN note STRING;" + script) == [(1, 20), (2, 99), (3, 198)]
    assert "found an update or a delete" in any_cli.run("sql", f"DELETE FROM a WHERE id > 1; {JOIN}").stderr
    assert rows(any_cli, "SELECT * FROM j") == [(1, 198)]


@pytest.mark.core
def test_an_erased_pair_does_not_return(cli):
    cli.run("sql", f"{TABLES} {JOIN} {LATER} {JOIN}")
    cli.run("erase", "j", "--where", "id = 2")
    script = f"INSERT INTO b VALUES (3, 1); {JOIN} SELECT * FROM j ORDER BY id, total"
    assert rows(cli, script) == [(1, 20), (3, 99), (3, 198)]


def test_a_view_in_a_join_tests_each_row_once(cli):
    script = """CREATE TEMPORARY VIEW v (CONSTRAINT odd EXPECT (id % 2 = 1) ON VIOLATION DROP ROW)
        AS SELECT * FROM STREAM a;
        CREATE OR REFRESH STREAMING TABLE j AS SELECT id, n FROM STREAM v JOIN STREAM b USING (id);"""
    cli.run("sql", TABLES + script)
    assert "v.odd: 1 passed, 0 failed" in cli.run("sql", LATER + script).stderr
    assert rows(cli, "SELECT * FROM j ORDER BY id") == [(1, 2), (3, 2)]


PYTHON = """
import dlt
from pyspark.sql import functions as F

@dlt.table
def d():
    return spark.readStream.table("b").dropDuplicates(["id"]).withColumn("loaded", F.current_timestamp())

@dlt.view
def firsts():
    return spark.readStream.table("b").dropDuplicates(["id"])

dlt.create_streaming_table("latest")
dlt.apply_changes("latest", "firsts", ["id"], "n")
"""


@pytest.mark.parametrize("is_stored", [False, True], ids=["new", "without lineage"])
def test_tables_continue_without_emitting_a_row_again(cli, repo, is_stored):
    """The archive has `TABLES`, `JOIN` and `d`, from a build that recomputed them. Never regenerate it."""

    def run_python():
        variables = cli.env | {"PYTHONPATH": str(repo / "crates/client/python/src"), "TIDEGATE_BINARY": cli.binary}
        command = [sys.executable, "-m", "tidegate.pipelines", cli.write("flows.py", PYTHON)]
        subprocess.run(command, cwd=cli.cwd, env=variables, check=True)

    if is_stored:
        with tarfile.open(repo / "tests/e2e/released/streams/data.tar.xz") as archive:
            archive.extractall(cli.cwd)
    else:
        cli.run("sql", TABLES + JOIN)
        run_python()
    [first] = rows(cli, "SELECT * FROM d")
    assert rows(cli, f"{LATER} {JOIN} SELECT * FROM j ORDER BY id") == [(1, 20), (2, 99), (3, 198)]
    run_python()
    cli.run("sql", "INSERT INTO b VALUES (1, 7), (4, 7)")
    run_python()
    assert rows(cli, "SELECT * FROM d WHERE id = 1") == [first]
    for table in ("d", "latest"):
        assert rows(cli, f"SELECT id, n FROM {table} ORDER BY id") == [(1, 2), (2, 1), (3, 2), (4, 7)]


def test_a_lookup_by_key_reads_only_the_files_of_its_keys(cli):
    """The bounds of both files include the keys, so only the index can rule one out."""
    insert = "INSERT INTO dim SELECT 2 * id + {}, 'x', id FROM range(500);"
    cli.run("sql", "CREATE TABLE dim (id BIGINT, kind STRING, v BIGINT, PRIMARY KEY (id, kind));" + insert.format(0))
    [even] = Path(cli.location("dim")).glob("*.parquet")
    events = """CREATE TABLE s (k INT, kind STRING);
        INSERT INTO s VALUES (3, 'x'), (3, 'x'), (901, 'x'), (5, 'y'), (NULL, 'x')"""
    cli.run("sql", insert.format(1) + events)
    even.unlink()
    flow = """CREATE STREAMING TABLE t AS SELECT k, v FROM STREAM s LEFT JOIN dim d ON d.id = s.k AND s.kind = d.kind;
        SELECT * FROM t ORDER BY k"""
    assert rows(cli, flow) == [(None, None), (3, 1), (3, 1), (5, None), (901, 450)]


def test_a_batch_without_partners_is_still_checked(cli):
    flow = """CREATE TEMPORARY VIEW v (CONSTRAINT odd EXPECT (id % 2 = 1) ON VIOLATION DROP ROW)
        AS SELECT * FROM STREAM s;
        CREATE OR REFRESH STREAMING TABLE t AS SELECT id FROM dim JOIN STREAM v USING (id)"""
    tables = """CREATE TABLE dim (id INT PRIMARY KEY); INSERT INTO dim SELECT id FROM range(100);
        CREATE TABLE s (id INT); INSERT INTO s VALUES (501), (502);"""
    assert "v.odd: 1 passed, 1 failed" in cli.run("sql", tables + flow).stderr
    assert "APPEND_ONLY" in cli.fails("sql", "DELETE FROM s;" + flow)
