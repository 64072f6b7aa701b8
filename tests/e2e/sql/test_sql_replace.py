"""Statements that define a table and write its rows in one commit."""

import subprocess

import pytest
from support.live_files import files_in


def rows(cli, query):
    return [tuple(row.values()) for row in cli.json("sql", query)]


def history(cli, table):
    return rows(cli, f"SELECT version, operation FROM (DESCRIBE HISTORY {table}) ORDER BY version")


def test_version_0_has_the_rows(any_cli):
    any_cli.run("sql", "CREATE TABLE t AS SELECT 1 AS id; INSERT INTO t VALUES (1)")
    assert history(any_cli, "t") == [(0, "CREATE TABLE AS SELECT"), (1, "WRITE")]
    assert rows(any_cli, "SELECT id, _commit_version FROM table_changes('t', 0) ORDER BY 2") == [(1, 0), (1, 1)]
    any_cli.run("verify", "t", "--index")


def test_a_failing_query_leaves_the_name_free(any_cli):
    create = "CREATE TABLE t (id BIGINT PRIMARY KEY) AS SELECT id % {} FROM range(4)"
    assert "DUPLICATE_KEY" in any_cli.fails("sql", create.format(2))
    assert any_cli.json("table", "list") == []
    any_cli.run("sql", create.format(4))
    assert len(any_cli.rows("t")) == 4


def test_a_killed_statement_leaves_the_name_free(cli, eventually):
    endless = "CREATE TABLE t AS SELECT id FROM range(1000000000000)"
    process = subprocess.Popen([cli.binary, "sql", "--memory", "64MiB", endless], cwd=cli.cwd, env=cli.env)
    try:
        eventually(lambda: files_in(cli.cwd / "data/spill"))
    finally:
        process.kill()
        process.wait()
    assert rows(cli, "CREATE TABLE t AS SELECT 1 AS id; SELECT * FROM t") == [(1,)]


@pytest.mark.core
def test_a_replacement_is_the_next_version(cli, other_readers):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, v STRING) AS SELECT * FROM VALUES (1, '7'), (2, '7')")
    replace = "CREATE OR REPLACE TABLE t (v INT PRIMARY KEY, n BIGINT) AS SELECT int(v), {} FROM t {}"
    assert "DUPLICATE_KEY" in cli.fails("sql", replace.format("id", ""))
    cli.run("sql", replace.format("count(*)", "GROUP BY v"))
    assert history(cli, "t") == [(0, "CREATE TABLE AS SELECT"), (1, "CREATE OR REPLACE TABLE AS SELECT")]
    assert rows(cli, "SELECT * FROM t WHERE v = 7") == [(7, 2)]
    assert rows(cli, "SELECT * FROM t@v0 ORDER BY id") == [(1, "7"), (2, "7")]
    for reader, found in other_readers(cli.location("t")).items():
        assert found == [{"v": 7, "n": 2}], reader
    assert "incompatible" in cli.fails("sql", "SELECT * FROM table_changes('t', 1)")
    cli.run("verify", "t", "--index")
    cli.run("sql", "CREATE OR REPLACE TABLE t (flag BOOLEAN)")
    assert cli.rows("t") == []
    cli.run("sql", "RESTORE t TO VERSION AS OF 0; INSERT INTO t VALUES (3, '8')")
    assert rows(cli, "SELECT * FROM t WHERE id IN (2, 3) ORDER BY id") == [(2, "7"), (3, "8")]
    cli.run("verify", "t", "--index")


def test_a_materialized_view_keeps_its_history_when_its_columns_change(cli):
    define = "CREATE OR REFRESH MATERIALIZED VIEW m AS SELECT {};"
    cli.run("sql", define.format("1 AS a"))
    assert "no new input" in cli.run("sql", define.format("1 AS a")).stderr
    assert "INVALID_VALUE" in cli.fails("sql", define.format("int(v) AS b FROM VALUES ('x') AS t(v)"))
    cli.run("sql", define.format("'z' AS b"))
    assert (cli.rows("m"), cli.json("sql", "SELECT * FROM m@v0")) == ([{"b": "z"}], [{"a": 1}])


def test_the_target_of_a_flow_is_not_replaced(cli):
    cli.run("sql", "CREATE TABLE s AS SELECT 1 AS id; CREATE STREAMING TABLE t AS SELECT * FROM STREAM s")
    assert "positions of a source" in cli.fails("sql", "CREATE OR REPLACE TABLE t AS SELECT 'a' AS v", code=2)
    assert cli.rows("t") == [{"id": 1}]
