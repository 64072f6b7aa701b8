"""Whole Databricks pipelines: file sources, expectations, several files, and `sql --check`."""

import json
import os
from urllib.request import urlopen

import pytest


def land(cli, name, content):
    """Writes a file that is old enough to count as complete."""
    os.utime(cli.write(name, content), (1e9, 1e9))


@pytest.mark.core
def test_file_sources_rescue_values_and_describe_their_files(cli):
    land(cli, "in/a/one.json", [{"id": 1, "n": 1}, {"id": 2, "n": "soon"}, {"id": "x", "n": [], "hue": "red"}])
    land(cli, "in/a/note.txt", "not a record\n")
    script = """CREATE OR REFRESH STREAMING TABLE raw AS
        SELECT *, _metadata.file_name AS file, _metadata.file_modification_time AS at
        FROM STREAM read_files('in/*/*.json', format => 'json', schema => 'id INT, n INT');
        SELECT * FROM raw ORDER BY id NULLS LAST, _rescued_data"""
    rows = cli.json("sql", script)
    assert [list(row) for row in rows] == [["id", "n", "_rescued_data", "file", "at"]] * 3
    assert [(row["id"], row["n"], row["file"], row["at"][:19]) for row in rows] == [
        (id, n, "one.json", "2001-09-09T01:46:40") for id, n in [(1, 1), (2, None), (None, None)]
    ]
    path = {"_file_path": f"file:{cli.cwd}/in/a/one.json"}
    assert [json.loads(row["_rescued_data"] or "null") for row in rows] == [
        None,
        {"n": "soon"} | path,
        {"id": "x", "n": [], "hue": "red"} | path,
    ]
    land(cli, "in/b/other.txt", "not a record\n")
    assert cli.json("sql", script) == rows


def test_the_types_of_inferred_columns(cli):
    cli.write("in/1.csv", "id,empty,day,at,local,text\n1,,2024-01-31,2024-01-31T12:00:00+05:00,31/01/2024,2024-01-31\n")
    cli.write("in/2.csv", "id,empty,day,at,local,text\n2,,2024-02-01,2024-01-31 09:00:00,01/02/2024,soon\n")
    script = """DESCRIBE QUERY SELECT * FROM read_files('in', format => 'csv', dateFormat => 'dd/MM/yyyy');
        DESCRIBE QUERY SELECT id, day FROM cloud_files('in', 'csv', map('cloudFiles.schemaHints', 'day DATE'))"""
    types = ["bigint", "string", "date", "timestamp", "date", "string", "string", "date"]
    lines = cli.run("sql", script, "-o", "jsonl").stdout.splitlines()
    assert [json.loads(line)["data_type"] for line in lines] == types
    assert cli.json("sql", "SELECT id FROM read_files('in') ORDER BY at") == [{"id": 1}, {"id": 2}]


def test_files_exported_from_a_change_feed(cli):
    changes = [(1, "b", "insert", 1), (1, "b", "update_preimage", 2), (1, "a", "update_postimage", 2)]
    changes += [(2, "c", "insert", 1), (2, "c", "delete", 2)]
    land(cli, "in/1.csv", "id,v,_change_type,_commit_version\n" + "".join("{},{},{},{}\n".format(*c) for c in changes))
    script = """CREATE STREAMING TABLE raw AS SELECT * FROM STREAM read_files('in');
        APPLY CHANGES INTO t FROM STREAM(raw) KEYS (id) APPLY AS DELETE WHEN _change_type = 'delete'
        SEQUENCE BY _commit_version; SELECT * FROM t"""
    assert cli.json("sql", script) == [{"id": 1, "v": "a"}]


def test_expectations_are_counted_and_a_failure_commits_nothing(cli):
    script = """CREATE TEMPORARY VIEW v (CONSTRAINT small EXPECT (id < 9) ON VIOLATION FAIL UPDATE)
        AS SELECT * FROM STREAM(feed);
        CREATE OR REFRESH STREAMING TABLE t (CONSTRAINT odd EXPECT (id % 2 = 1))
        AS SELECT * FROM STREAM(v) WHERE id < 5;
        CREATE MATERIALIZED VIEW m (CONSTRAINT one EXPECT (id = 1) ON VIOLATION DROP ROW) AS SELECT * FROM t"""
    told = cli.run("sql", "CREATE TABLE feed AS SELECT id FROM range(1, 4);" + script).stderr
    for counts in ["v.small: 3 passed, 0 failed", "odd: 2 passed, 1 failed", "one: 1 passed, 2 failed"]:
        assert f"expectation {counts}" in told
    error = cli.fails("sql", "INSERT INTO feed VALUES (4), (9);" + script)
    assert "EXPECTATION_FAILED" in error
    assert "v.small" in error
    assert (len(cli.rows("t")), cli.rows("m")) == (3, [{"id": 1}])
    assert "materialized view" in cli.fails("sql", "DELETE FROM m", code=2)


def test_the_counts_of_a_view_reach_the_metrics_of_its_reader(serve, free_port):
    address = f"127.0.0.1:{free_port()}"
    node = serve("--http", address)
    script = """CREATE TABLE feed AS SELECT id FROM range(2);
        CREATE TEMPORARY VIEW v (CONSTRAINT big EXPECT (id > 5) ON VIOLATION DROP ROW) AS SELECT * FROM STREAM(feed);
        CREATE STREAMING TABLE t AS SELECT * FROM STREAM(v)"""
    assert node.run("sql", script).stderr.count("expectation v.big: 0 passed, 2 failed") == 1
    with urlopen(f"http://{address}/metrics") as response:
        assert 'expectation_rows_total{table="t",rule="v.big",outcome="failed"} 2' in response.read().decode()


@pytest.mark.core
def test_a_directory_of_scripts_is_one_pipeline(any_cli):
    any_cli.write("etl/a_gold.sql", "USE gold; CREATE MATERIALIZED VIEW total AS SELECT sum(id) n FROM ${schema}.ids")
    any_cli.write("etl/b/silver.sql", "CREATE LIVE TABLE ${schema}.ids AS SELECT * FROM range(4)")
    assert "a_gold.sql: line 1" in any_cli.fails("sql", "-f", "etl", code=2)
    any_cli.run("sql", "-f", "etl", "--conf", "schema=silver")
    assert any_cli.rows("gold.total") == [{"n": 6}]


def test_check_lists_every_problem_and_writes_nothing(cli):
    land(cli, "in/1.csv", "id,n\n1,2\n")
    valid = """CREATE STREAMING TABLE raw AS SELECT * FROM STREAM read_files('in');
        CREATE STREAMING TABLE t; APPLY CHANGES INTO t FROM STREAM(raw) KEYS (id) SEQUENCE BY n;"""
    assert "no problems" in cli.run("sql", "--check", valid).stderr
    invalid = """
        CREATE MATERIALIZED VIEW a AS SELECT missing FROM t;
        CREATE TABLE b (id BIGINT GENERATED ALWAYS AS IDENTITY,
          body STRING COLLATE UTF8_LCASE);
        CREATE STREAMING TABLE c AS SELECT ai_mask(x),
          ai_gen(x)
          FROM STREAM read_files('absent', rowTag => 'r');"""
    lines = cli.fails("sql", "--check", valid + invalid).splitlines()
    errors = [number for number, line in enumerate(lines) if line.startswith("error[") and " line " in line]
    assert [int(lines[number].split(" line ")[1].split(",")[0]) for number in errors] == [3, 4, 5, 6, 7, 8]
    assert all("hint" in lines[number + 1] for number in errors)
    assert cli.json("table", "list") == []
