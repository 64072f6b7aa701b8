"""The reruns that the lifecycles do not generate: options, statements with variables, and `COPY INTO` on a node."""

import json
import os
import time

import pytest


def land(cli, name, content):
    path = cli.write(f"landing/{name}", content)
    cli.files += 1
    os.utime(path, (time.time() - 3600 + cli.files,) * 2)


def numbers(cli, table="t"):
    return sorted(row["n"] for row in cli.json("read", table))


@pytest.fixture
def node(cli, serve):
    return serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd)})


@pytest.mark.core
def test_copy_into_loads_only_within_its_statement(node):
    node.run("sql", "CREATE TABLE stage (n BIGINT); CREATE TABLE t (n BIGINT)")
    copy = f"COPY INTO stage FROM '{node.cwd}/landing' FILEFORMAT = JSON"
    for number in 1, 2:
        land(node, f"{number}.json", [{"n": number}])
        node.run("sql", f"TRUNCATE TABLE stage; {copy}; INSERT INTO t SELECT * FROM stage")
        assert node.json("pipeline", "list") == []
    assert numbers(node) == [1, 2]

    node.run("sql", f"{copy} COPY_OPTIONS ('force' = 'true'); {copy}")
    assert numbers(node, "stage") == [1, 2, 2]


@pytest.mark.parametrize(("is_allowed", "expected"), [("false", [1, 2, 3]), ("true", [1, 1, 2, 2, 3, 4])])
def test_allow_overwrites_decides_about_a_corrected_file(cli, is_allowed, expected):
    files = f"read_files('landing', format => 'csv', allowOverwrites => {is_allowed})"
    for last in 3, 4, 4:
        land(cli, "a.csv", f"n\n1\n2\n{last}\n")
        cli.run("sql", f"CREATE OR REFRESH STREAMING TABLE t AS SELECT * FROM STREAM {files}")
    assert numbers(cli) == expected


def test_the_text_format_gives_a_row_for_each_line(cli):
    land(cli, "a.csv", "1,tea\n")
    cli.run(
        "sql", "CREATE OR REFRESH STREAMING TABLE t AS SELECT * FROM STREAM read_files('landing', format => 'text')"
    )
    cli.run("sql", "CREATE TABLE u (value STRING); COPY INTO u FROM 'landing' FILEFORMAT = TEXT")
    assert [[row["value"] for row in cli.json("read", table)] for table in "tu"] == [["1,tea"]] * 2


def test_an_export_that_is_late_only_for_another_scope_is_applied(cli):
    table = {"match": "t", "name": "t", "mode": "snapshot", "keys": ["region", "n"], "scope_by": ["region"]}
    cli.write("p.yaml", json.dumps({"name": "p", "source": {"path": "landing"}, "tables": [table]}))
    for name, rows in ("us/2026-03-01", "1\n2"), ("eu/2026-03-03", "3"), ("us/2026-03-02", "1"):
        land(cli, f"t/region={name}.csv", f"n\n{rows}\n")
        cli.run("pipeline", "run", "-f", "p.yaml", "--once")
    assert numbers(cli) == [1, 3]


WATERMARK_SCRIPT = """
DECLARE high BIGINT; SET VAR high = (SELECT max(n) FROM source);
INSERT INTO t SELECT n FROM source WHERE n <= high;
INSERT INTO marks VALUES (high)
"""


@pytest.fixture
def failed_try(node):
    """The command of a script that has copied one row, and has failed before it stored its watermark."""
    node.create({"name": "source", "keys": ["n"], "sequence_by": "at"})
    node.apply("source", [{"n": 1, "at": 1}])
    node.run("sql", "CREATE TABLE t (n BIGINT)")
    command = "sql", WATERMARK_SCRIPT, "--retry-id", "night"
    assert "TABLE_NOT_FOUND" in node.fails(*command, code=None)
    node.apply("source", [{"n": 2, "at": 1}, {"n": 3, "at": 1}])
    node.run("sql", "CREATE TABLE marks (n BIGINT)")
    return command


@pytest.mark.core
def test_a_retry_has_the_variables_of_the_write_that_it_skips(node, failed_try):
    node.run(*failed_try)
    assert (numbers(node), numbers(node, "marks")) == ([1], [1])


def test_a_retry_fails_if_an_erasure_has_discarded_those_variables(node, failed_try):
    node.run("erase", "source", "--where", "n = 3")
    assert "other values of its variables" in node.fails(*failed_try, code=None)
    assert (numbers(node), numbers(node, "marks")) == ([1], [])
