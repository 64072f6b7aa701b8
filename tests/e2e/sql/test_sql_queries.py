"""Complex statements, time travel, files, and which files a scan reads."""

import shutil
from pathlib import Path

import pyarrow.parquet
import pytest


def test_complex_statements_run_or_fail_cleanly(cli):
    chain = " OR ".join(f"id = {n}" for n in range(400))
    assert cli.json("sql", f"SELECT count(*) n FROM range(999) WHERE {chain}") == [{"n": 400}]
    for expression in ["1" + " + 1" * 50_000, "(" * 5_000 + "1" + ")" * 5_000, "coalesce(" * 30 + "id" + ", 1)" * 30]:
        assert "INVALID_EXPRESSION" in cli.fails("sql", stdin=f"SELECT {expression} FROM range(1)", code=2)
    cycle = "CREATE TEMP VIEW v AS SELECT 1; CREATE OR REPLACE TEMP VIEW v AS SELECT * FROM v"
    assert "recursive" in cli.fails("sql", cycle, code=2)


@pytest.mark.core
def test_time_travel_and_changes_by_timestamp(cli):
    for day, statement in enumerate(["CREATE TABLE t (n INT)", "INSERT INTO t VALUES (1)", "UPDATE t SET n = 2"]):
        cli.run("sql", statement, env={"TIDEGATE_CLOCK": str(1735689600 + day * 86400)})
    assert cli.json("sql", "SELECT * FROM t TIMESTAMP AS OF '2025-01-02 12:00:00'") == [{"n": 1}]
    assert cli.json("sql", "SELECT * FROM t TIMESTAMP AS OF date_sub('2025-01-02', 1)") == []
    assert cli.json("sql", "SELECT n FROM table_changes('t', '2025-01-02', '2025-01-02 01:00:00')") == [{"n": 1}]
    assert "START_AFTER_LATEST" in cli.fails("sql", "SELECT * FROM table_changes('t', 9)")
    assert "version 9" in cli.run("sql", "SELECT * FROM t VERSION AS OF 9", code=None).stderr
    history = cli.json("sql", "DESCRIBE HISTORY t LIMIT 2")
    assert [(line["version"], line["operation"]) for line in history] == [(2, "UPDATE"), (1, "WRITE")]
    assert cli.json("sql", "DESCRIBE DETAIL t")[0]["numFiles"] == 1


@pytest.mark.core
def test_read_files(cli):
    cli.write("in/a.jsonl", [{"id": 1, "Name": "a"}])
    cli.write("in/b.csv", "id,extra\n2,x\n")
    pyarrow.parquet.write_table(pyarrow.table({"id": [3]}), cli.cwd / "in/c.parquet")
    rows = cli.run("sql", "SELECT * FROM read_files('in') ORDER BY id", "-o", "csv").stdout.split()
    assert rows == ["id,Name,extra", "1,a,", "2,,x", "3,,"]
    typed = "SELECT * FROM read_files('in/*.csv', format => 'csv', header => true, schema => '{}')"
    assert cli.json("sql", typed.format("id STRING")) == [{"id": "2"}]
    assert "b.csv line 2" in cli.fails("sql", typed.format("extra INT"))
    assert "NOT_FOUND" in cli.fails("sql", "SELECT * FROM read_files('absent')")


def test_scans_use_partitions_statistics_and_the_index(cli):
    inserts = "".join(f"INSERT INTO t SELECT id, 'k', {p} FROM range({p * 10}, {p * 10 + 10});" for p in range(3))
    definition = "(Id INT, k STRING, p INT, PRIMARY KEY (id, k)) PARTITIONED BY (p)"
    cli.run("sql", f"CREATE TABLE t {definition}; {inserts} DELETE FROM t WHERE id = 2")
    for condition, scan, ids in [
        ("id IN (1, 2, 21, 99) AND k IN ('k', 'x')", "key index, 2 of 3", [1, 21]),
        ("id = 2 AND k = 'k'", "key index, 0 of 3", []),
        ("p = 1 AND id % 10 = 0", "scan, 1 of 3", [10]),
        ("id > 28", "scan, 1 of 3", [29]),
        ("(id = 1 AND k = 'k') OR id % 29 = 0", "scan, 3 of 3", [0, 1, 29]),
    ]:
        query = f"SELECT id FROM t WHERE {condition} ORDER BY id"
        assert scan in cli.run("sql", f"EXPLAIN {query}", "-o", "csv").stdout, condition
        assert [row["Id"] for row in cli.json("sql", query)] == ids
        assert [row["Id"] for row in cli.rows("t", "--where", condition)] == ids
    assert len(cli.json("sql", "SELECT * FROM t VERSION AS OF 1 WHERE id = 2 AND k = 'k'")) == 1

    # Without the first partition, only statements that skip it can succeed.
    location = Path(cli.location("t"))
    shutil.rmtree(location / "p=0")
    cli.run("sql", "MERGE INTO t USING (SELECT 11 id) s ON t.id = s.id AND t.k = 'k' WHEN MATCHED THEN DELETE")
    shutil.rmtree(location / "_tidegate/index")
    assert cli.rows("t", "--where", "id IN (11, 12) AND k = 'k'") == [{"Id": 12, "k": "k", "p": 1}]
    assert "NOT_FOUND" in cli.fails("read", "t")


def test_a_table_without_columns_is_empty(cli):
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    assert cli.rows("t") == cli.json("sql", "SELECT * FROM t") == []
