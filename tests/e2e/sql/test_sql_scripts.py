"""Runs each script of `scripts/`; its `-->` lines are the expected output. Also the command line itself."""

import io
import os
import pty
import subprocess
import sys
from pathlib import Path

import pyarrow.parquet
import pytest

SCRIPTS = sorted(Path(__file__).with_name("scripts").glob("*.sql"))


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_script(any_cli, script):
    expected = [line[4:] for line in script.read_text().splitlines() if line.startswith("--> ")]
    assert any_cli.run("sql", "-f", script, "-o", "csv").stdout.splitlines() == expected
    for table in any_cli.json("table", "list"):
        any_cli.run("verify", table["name"], "--index")


@pytest.mark.parametrize("page", ["sql.md", "sql-pipelines.md", "existing-tables.md", "migrating-from-databricks.md"])
@pytest.mark.core
def test_the_manual(repo, page):
    subprocess.run([sys.executable, repo / "tests/e2e/docs/transcript.py", repo / "docs" / page], check=True)


@pytest.mark.core
def test_only_rows_go_to_stdout_in_every_format(any_cli):
    done = any_cli.run("sql", "-o", "jsonl", stdin="CREATE TABLE t AS SELECT 7 AS n; SELECT * FROM t")
    assert (done.stdout, done.stderr) == ('{"n":7}\n', "t version 0: 1 inserted, 0 updated, 0 deleted\n")
    assert any_cli.json("sql", "-- a comment\nSELECT * FROM t") == [{"n": 7}]
    assert "7" in any_cli.run("sql", "SELECT * FROM t").stdout.split()
    data = subprocess.check_output([any_cli.binary, "sql", "SELECT * FROM t", "-o", "parquet"], env=any_cli.env)
    assert pyarrow.parquet.read_table(io.BytesIO(data)).to_pylist() == [{"n": 7}]
    assert "one query" in any_cli.fails("sql", "SELECT 1; SELECT 2", "-o", "parquet", code=2)


def test_a_script_is_parsed_first_and_stops_at_an_error(any_cli):
    assert "line 2, column 11" in any_cli.fails("sql", "CREATE TABLE a (n INT);\nUPDATE a n", code=2)
    error = any_cli.fails("sql", "CREATE TABLE b (n INT);\n\n  SELECT m FROM b; DROP TABLE b", code=2)
    assert "error[UNKNOWN_COLUMN]: line 3, column 10: unknown column m" in error
    assert [table["name"] for table in any_cli.json("table", "list")] == ["b"]


def test_the_prompt_keeps_its_session_after_an_error(cli):
    keyboard, terminal = pty.openpty()
    typed = b"CREATE TEMP VIEW v AS\nSELECT 42 AS n;\nSELECT oops;\nCREATE TABLE t (n INT);\n"
    os.write(keyboard, typed + b"INSERT INTO t SELECT * FROM v;\nexit\n")
    env = cli.env | {"TERM": "dumb"}
    done = subprocess.run([cli.binary, "sql"], stdin=terminal, env=env, capture_output=True, text=True, check=True)
    os.close(keyboard)
    os.close(terminal)
    assert "unknown column oops" in done.stderr
    assert cli.rows("t") == [{"n": 42}], done.stderr
