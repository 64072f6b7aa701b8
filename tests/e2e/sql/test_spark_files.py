"""`read_files` by Spark's rules, and the warnings of the default rules."""

import json

import pytest
import spark_files
from spark_cases import load

SPARK = "SET tidegate.fileRules = spark;"
STREAM = "CREATE OR REFRESH STREAMING TABLE t AS SELECT * FROM STREAM read_files('{}');"


@pytest.fixture
def cli(cli):
    """Lets nodes read the test's directory."""
    cli.env["TIDEGATE_SOURCES_DIRECTORIES"] = str(cli.cwd)
    return cli


@pytest.mark.core
def test_files_give_the_rows_of_spark(cli):
    answers = load(spark_files.RECORDED)
    assert [answer["case"] for answer in answers] == list(spark_files.CASES)
    for answer in answers:
        path, options = spark_files.write(cli.cwd, answer["case"])
        arguments = "".join(f", {name} => '{value}'" for name, value in options.items())
        relation = f"read_files('{path}'{arguments})"
        script = f"{SPARK} SELECT * FROM {relation} LIMIT 1; {spark_files.select(answer['columns'], relation)}"
        first, *rows = map(json.loads, cli.run("sql", script, "-o", "jsonl").stdout.splitlines())
        assert [list(first), [list(row.values()) for row in rows]] == [answer["columns"], answer["rows"]]


def test_the_default_rules_stay_and_warn_where_spark_differs(any_cli):
    cases = [
        ("name,ID\nx,1\n", "name", ", schema => 'id INT, name STRING'", "x", "Spark matches by position"),
        ("d\n.50\n9\n10.25\n", "max(d)", "", "9", "inferred string, where Spark infers double"),
        ("id\n7\n", "hash(id)", "", 1293116811, "other hashes"),
        ('id,v\n1,""\n', "v", "", "", "where Spark reads NULL"),
        ("id,v,d,t\n7,1.5,2024-01-05,2024-01-05 10:00:00\n", "id", "", 7, None),
    ]
    for content, value, options, expected, warning in cases:
        query = f"SELECT {value} AS v FROM read_files('{any_cli.write('in/1.csv', content)}'{options})"
        done = any_cli.run("sql", query, "-o", "json")
        assert json.loads(done.stdout) == [{"v": expected}]
        assert warning in done.stderr if warning else "warning" not in done.stderr
        assert "warning" not in any_cli.run("sql", query, "--conf", "tidegate.fileRules=tidegate").stderr


def test_json_types_and_a_partial_comparison_warn(cli):
    cli.write("1.json", '{"same": {"z": 1, "a": [1.5]}, "long": 0.12345678901234567890123}')
    (warning,) = cli.run("sql", "SELECT * FROM read_files('1.json')").stderr.splitlines()
    assert "column long: inferred string, where Spark infers double" in warning
    cli.write("1.csv", "a,b\n" + "1,2\n" * 250_001)
    assert "only the start" in cli.run("sql", "SELECT * FROM read_files('1.csv', schema => 'a INT') LIMIT 0").stderr


def test_json_names_that_differ_only_in_case_warn(cli):
    cli.write("1.json", [{"id": 1, "at": {"City": "Goa"}}, {"ID": 2}])
    done = cli.run("sql", f"{SPARK} SELECT * FROM read_files('1.json', schemaHints => 'at STRUCT<city: STRING>')")
    assert all(f"column {name}: some records spell" in done.stderr for name in ["ID", "at"])


def test_a_node_logs_the_warnings_that_follow_its_response(serve, eventually):
    node = serve()
    path = node.write("1.csv", "a,b\n1\n")
    node.run("sql", f"{SPARK} SELECT * FROM read_files('{path}')")
    eventually(lambda: "MALFORMED_RECORDS" in node.log.read_text())


def test_a_stream_stops_at_a_later_header_with_another_name(cli):
    script = STREAM.format("in', schema => 'id INT, name STRING")
    cli.write("in/1.csv", "id,name\n1,x\n")
    assert "warning" not in cli.run("sql", script).stderr
    cli.write("in/2.csv", "id,Full Name\n2,y\n")
    assert "2.csv: the header lacks the declared column name" in cli.fails("sql", script, code=None)
    assert cli.rows("t") == [{"id": 1, "name": "x"}]
    cli.run("sql", SPARK + script)
    assert sorted(row["name"] for row in cli.rows("t")) == ["x", "y"]


def test_a_plain_stream_compares_later_files_unless_its_rules_are_chosen(cli):
    script = STREAM.format("in")
    cli.write("in/1.csv", "id,name\n1,x\n")
    assert "warning" not in cli.run("sql", script).stderr
    cli.write("in/2.csv", 'id,name\n2,""\n')
    assert "SPARK_DIFFERS" not in cli.run("sql", script, "--conf", "tidegate.fileRules=tidegate").stderr
    cli.write("in/3.csv", 'id,name,zip,size\n3,"",01234,1.5\n')
    assert "warning[SPARK_DIFFERS]" in cli.run("sql", script).stderr
    warnings = cli.json("table", "describe", "t")["warnings"]
    assert {warning["column"] for warning in warnings if warning["code"] == "SPARK_DIFFERS"} == {"name", "zip"}


def test_a_running_plain_stream_compares_later_files(serve, eventually):
    node = serve()
    node.write("in/1.json", [{"id": 1}])
    node.run("sql", STREAM.format(node.cwd / "in"))
    node.write("next.json", '{"id": 2, "long": 0.12345678901234567890123}\n').rename(node.cwd / "in/2.json")
    eventually(lambda: len(node.rows("t")) == 2)
    assert "where Spark infers double" in str(node.json("table", "describe", "t")["warnings"])


def test_the_setting_lets_a_stopped_stream_continue_with_its_types(cli):
    script = STREAM.format("in")
    cli.write("in/1.csv", "id,v\n1,1\n")
    cli.run("sql", script)
    cli.write("in/2.csv", "v,id\nmany,3000000000\n")
    assert "SET tidegate.fileRules = spark" in cli.fails("sql", script)
    assert "MALFORMED_RECORDS" in cli.run("sql", SPARK + script).stderr
    rows = cli.json("sql", "SELECT id, v, _rescued_data:v AS rescued FROM t ORDER BY id")
    assert rows == [dict(id=1, v=1, rescued=None), dict(id=3000000000, v=None, rescued="many")]


def test_a_running_flow_keeps_its_rules_and_the_types_of_new_columns(serve, eventually):
    node = serve()
    node.write("in/1.json", [{"id": 1}])
    node.run("sql", SPARK + STREAM.format(node.cwd / "in"))
    for id, value in ((2, 1), (3, 2.5)):
        node.write("next.json", [{"id": id, "v": value}]).rename(node.cwd / f"in/{id}.json")
        eventually(lambda count=id: len(node.rows("t")) == count)
    rows = node.json("sql", "SELECT v, _rescued_data:v AS rescued FROM t WHERE id > 1 ORDER BY id")
    assert rows == [dict(v=1, rescued=None), dict(v=None, rescued="2.5")]


@pytest.mark.parametrize(
    ("content", "options", "message"),
    [
        ("a,b\n1\n", ", mode => 'FAILFAST'", "1.csv line 2: a record has too few or too many cells"),
        ('a,b\n"1"2,3\n', "", "1.csv line 2: unexpected text after a closing quote"),
        ("a;b\n1;2\n", "", "specify sep"),
        ("b,a\n1,2\n", ", schema => 'a INT, b INT'", "matched by position"),
    ],
)
def test_the_rules_of_spark_report_a_file_that_does_not_fit(cli, content, options, message):
    cli.write("1.csv", content)
    assert message in cli.run("sql", f"{SPARK} SELECT * FROM read_files('1.csv'{options})", code=None).stderr
