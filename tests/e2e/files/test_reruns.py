"""The reruns that the lifecycles do not generate: other formats, options, overlapping calls, and variables."""

import json
import os
import time
from pathlib import Path

import pytest
import tidegate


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


@pytest.fixture
def appended(cli):
    schema = [{"name": "n", "type": "long"}, {"name": "v", "type": "string"}]
    cli.create({"name": "t", "mode": "append", "on_invalid": "quarantine", "schema": schema})
    return cli


@pytest.mark.core
@pytest.mark.parametrize(
    ("name", "first", "second"),
    [
        ("a.csv", 'n,v\n"1","a"\n"2","b"\n', "n,v\r\n1,a\r\n2,b\r\n3,c\r\n"),
        ("a.json", '{"n":1}\n{"n":2}\n', '{"n": 1}\n{"n": 2}\n{"n": 3}\n'),
        ("a.csv", 'n,v\n1,a\n2,"cut\nin\n', 'n,v\n1,a\n2,"cut\nin\ntwo"\n3,c\n'),
        ("a.json", '{"n":1}\n{"n":2,"o":{}', '{"n":1}\n{"n":2,"o":{}}\n{"n":3}\n'),
    ],
    ids=["saved without quotes", "saved with spaces", "cut in a quote", "cut after a brace"],
)
def test_a_file_that_is_saved_again_or_completed_adds_only_its_new_records(appended, name, first, second):
    for content in first, second:
        land(appended, name, content)
        appended.apply("t", "landing")
    assert numbers(appended) == [1, 2, 3]


def test_files_of_one_name_in_two_directories_grow_separately(appended):
    for count in 20, 30, 40:
        for region, first in ("eu", 0), ("us", 1000):
            land(appended, f"{region}/a.json", [{"n": first + number} for number in range(count)])
            appended.apply("t", f"landing/{region}")
    assert numbers(appended) == [*range(40), *range(1000, 1040)]


def test_a_grown_file_that_is_submitted_during_its_batch_is_not_doubled(node):
    node.create({"name": "t", "mode": "append", "schema": [{"name": "n", "type": "long"}]})
    for count, options in (150_000, ["--no-wait"]), (150_001, []):
        land(node, "a.csv", "n\n" + "".join(f"{number}\n" for number in range(count)))
        node.apply("t", "landing", *options)
    assert node.json("sql", "SELECT count(*) AS n FROM t") == [{"n": 150_001}]


def test_the_python_client_continues_a_rotated_file(node):
    node.create({"name": "t", "mode": "append"})
    with tidegate.connect(node.endpoint) as lake:
        land(node, "a.csv", "n\n1\n")
        lake.apply("t", str(node.cwd / "landing"))
        land(node, "a.csv", "n\n1\n2\n")
        (node.cwd / "landing/a.csv").rename(node.cwd / "landing/a.1.csv")
        land(node, "a.csv", "n\n3\n")
        lake.apply("t", str(node.cwd / "landing"))
    assert numbers(node) == [1, 2, 3]


def test_an_erased_record_stays_away_although_its_query_adds_a_load_time(cli):
    files = "STREAM read_files('landing', format => 'csv')"
    script = f"CREATE OR REFRESH STREAMING TABLE t AS SELECT n, v, current_timestamp() AS at FROM {files}"
    land(cli, "a.csv", "n,v\n1,a\n2,secret\n3,c\n")
    cli.run("sql", script)
    cli.run("erase", "t", "--where", "v = 'secret'")
    land(cli, "a.csv", "n,v\n4,a\n2,secret\n3,c\n")
    assert "CHANGED_FILE" in cli.fails("sql", script)
    cli.run("sql", "DELETE FROM t WHERE n > 0")
    cli.run("table", "acknowledge", "t", "--code", "CHANGED_FILE")
    cli.run("sql", script)
    assert numbers(cli) == [3, 4]


def test_an_erased_record_stays_away_if_its_deleted_day_is_exported_again(appended):
    appended.apply("t", [{"n": 1}, {"n": 2}])
    appended.run("erase", "t", "--where", "n = 2")
    appended.run("sql", "DELETE FROM t WHERE n > 0")
    appended.apply("t", [{"n": 2}, {"n": 1}])
    assert numbers(appended) == [1]


def test_copy_into_ignores_a_final_slash(cli):
    land(cli, "a.json", [{"n": 1}])
    cli.run("sql", "CREATE TABLE t (n BIGINT)")
    for path in "landing", "landing/":
        cli.run("sql", f"COPY INTO t FROM (SELECT n + 0 AS n FROM '{path}') FILEFORMAT = JSON")
    assert numbers(cli) == [1]


def test_a_pipeline_continues_a_file_in_utf_16(cli):
    for text in "n\r\n1\r\n", "n\r\n1\r\n2\r\n":
        land(cli, "a.csv", text.encode("utf-16"))
        cli.run("sql", "CREATE OR REFRESH STREAMING TABLE t AS SELECT * FROM STREAM read_files('landing')")
    assert numbers(cli) == [1, 2]


@pytest.mark.core
def test_a_long_ledger_survives_a_vacuum_and_verify_reports_its_loss(appended):
    for number in range(140):
        land(appended, f"{number}.json", [{"n": number}])
        if number % 70 == 69:
            assert appended.apply("t", "landing")["events"] == 70
    appended.env["TIDEGATE_CLOCK"] = str(int(time.time()) + 60 * 86_400)
    appended.run("vacuum", "t")
    land(appended, "last.json", [{"n": 140}])
    assert appended.apply("t", "landing")["events"] == 1
    appended.run("verify", "t")

    [run] = Path(appended.location("t"), "_tidegate/ledger").iterdir()
    run.unlink()
    done = appended.run("verify", "t", code=1)
    assert run.name in done.stdout + done.stderr
