"""Flows across runs, and the scenario cases as SQL."""

import json
import os
from pathlib import Path

import pytest

FLOW = "CREATE FLOW f AS AUTO CDC INTO t FROM STREAM {} KEYS (id) APPLY AS DELETE WHEN v IS NULL SEQUENCE BY seq;"
SOURCE = "CREATE TABLE events (id INT, v STRING, seq INT); INSERT INTO events VALUES (1, 'a', 1);"


def land(cli, name, content):
    """Writes a file that is old enough to count as complete."""
    os.utime(cli.write(name, content), (1e9, 1e9))


@pytest.mark.core
def test_running_a_script_again_processes_only_new_files(cli):
    script = "CREATE OR REFRESH STREAMING TABLE bronze AS SELECT id, upper(v) v, seq FROM STREAM read_files('in');"
    script += FLOW.format("bronze") + "SELECT v FROM t ORDER BY id"
    land(cli, "in/2.jsonl", [{"id": 1, "v": "a", "seq": 1}, {"id": 2, "v": "b", "seq": 1}])
    assert cli.json("sql", script) == cli.json("sql", script) == [{"v": "A"}, {"v": "B"}]
    assert [table["version"] for table in cli.json("table", "list")] == [1, 1]
    (cli.cwd / "in/2.jsonl").unlink()
    assert cli.json("sql", script) == [{"v": "A"}, {"v": "B"}]
    land(cli, "in/1.jsonl", [{"id": 1, "seq": 2}])
    assert cli.json("sql", script) == [{"v": "B"}]
    assert len(cli.rows("bronze")) == 3
    assert cli.json("sql", "DROP TABLE t;" + script) == [{"v": "B"}]


def test_a_flow_over_plain_files_can_quarantine_and_evolve(cli):
    script = "CREATE OR REFRESH STREAMING TABLE t TBLPROPERTIES (tidegate.on_invalid = quarantine);"
    script += FLOW.format("read_files('in', format => 'json')")
    land(cli, "in/1.json", [{"id": 1, "v": "a", "seq": 1}])
    cli.run("sql", script)
    land(cli, "in/2.json", '{"id": 1, "v": "b", "seq": 2, "more": true}\n{"id": oops}\n')
    assert "1 quarantined" in cli.run("sql", script).stderr
    assert cli.rows("t") == [{"id": 1, "v": "b", "seq": 2, "more": True}]


def test_on_a_node_a_flow_keeps_running_until_its_table_is_dropped(serve, eventually):
    node = serve()
    node.run("sql", SOURCE + FLOW.format("events") * 2 + "INSERT INTO events VALUES (2, 'b', 1)")
    eventually(lambda: len(node.rows("t")) == 2)
    assert [pipeline["name"] for pipeline in node.json("pipeline", "list")] == ["flow-t-f"]
    node.run("sql", "DROP TABLE t")
    assert node.json("pipeline", "list") == []


def test_flows_that_would_be_wrong_are_rejected(cli):
    cli.run("sql", SOURCE + FLOW.format("events"))
    assert "keys" in cli.fails("sql", FLOW.format("events").replace("(id)", "(v)"), code=2)
    view = "CREATE TEMP VIEW last AS SELECT id, max(v) v, max(seq) seq FROM STREAM events GROUP BY id;"
    assert "across the rows of a stream" in cli.fails("sql", view + FLOW.format("last"))
    assert "APPEND_ONLY" in cli.fails("sql", "UPDATE events SET v = 'z';" + FLOW.format("events"))
    assert cli.rows("t") == [{"id": 1, "v": "a", "seq": 1}]


def test_transform_in_a_pipeline_file(cli):
    land(cli, "in/1.csv", "id,n\n1,5\n2,-1\n")
    transform = "SELECT id, n * 2 AS n, v FROM source JOIN events USING (id) WHERE n > 0"
    table = {"name": "t", "keys": ["id"], "sequence_by": "n", "transform": transform}
    cli.run("sql", SOURCE)
    file = cli.write("p.json", json.dumps({"name": "p", "source": {"path": "in"}, "tables": [table]}))
    cli.run("pipeline", "run", "--once", "-f", file)
    assert cli.rows("t") == [{"id": 1, "n": 10, "v": "a"}]


def choice(value):
    if isinstance(value, dict):
        return f"* EXCEPT {choice(value['except'])}" if value["except"] else "*"
    return "*" if value is True else f"({', '.join([value] if isinstance(value, str) else value)})"


def condition(test):
    return f"{test['col']} IN ({', '.join(map(json.dumps, test.get('in') or [test['eq']]))})"


CLAUSES = {
    "keys": lambda value: f"KEYS {choice(value)}",
    "ignore_null_updates": lambda value: f"IGNORE NULL UPDATES ON {choice(value)}" if value else "",
    "delete_when": lambda value: f"APPLY AS DELETE WHEN {condition(value)}",
    "truncate_when": lambda value: f"APPLY AS TRUNCATE WHEN {condition(value)}",
    "sequence_by": lambda value: f"SEQUENCE BY {choice(value)}",
    "columns": lambda value: f"COLUMNS {choice(value)}",
    "except": lambda value: f"COLUMNS {choice({'except': value})}",
    "scd": lambda value: f"STORED AS SCD TYPE {value}",
    "track_history": lambda value: f"TRACK HISTORY ON {choice(value)}",
    "columns_to_update": lambda value: f"COLUMNS TO UPDATE {value}",
}
OTHER_FIELDS = {"source_columns", "types", "from_snapshot", "soft_delete", "on_invalid", "ties"}


def is_expressible(case):
    """SQL has no clock, no envelopes and no absent fields, and rejects invalid specs by its grammar."""
    spec, error = case["spec"], case["expect"].get("error")
    kind = "rows" if spec.get("from_snapshot") else "events"
    return (
        spec.keys() <= CLAUSES.keys() | OTHER_FIELDS
        and not (error and (error["batch"] is None or "VERSION" in error["code"]))
        and case["batches"]
        and all(batch.keys() <= {kind, "version"} for batch in case["batches"])
        and all(event.keys() == set(spec["source_columns"]) for batch in case["batches"] for event in batch[kind])
    )


CASES = [json.loads(path.read_text()) for path in sorted(Path(__file__).parents[2].glob("cases/*.json"))]
EXPRESSIBLE = [case for case in CASES if is_expressible(case)]


def test_the_filter_keeps_most_cases():
    assert len(EXPRESSIBLE) >= 69


@pytest.mark.sampled(8)
@pytest.mark.parametrize("case", EXPRESSIBLE, ids=lambda case: case["id"])
def test_scenario(cli, case):
    spec, error = case["spec"], case["expect"].get("error")
    columns = ", ".join(f"`{name}` {spec['types'][name]}" for name in spec["source_columns"])
    clauses = " ".join(write(spec[field]) for field, write in CLAUSES.items() if field in spec)
    script = f"""CREATE TABLE events ({columns}); CREATE OR REFRESH STREAMING TABLE t TBLPROPERTIES (
        tidegate.ties = greatest_value,
        tidegate.delete_mode = {"soft" if spec.get("soft_delete") else "hard"},
        tidegate.on_invalid = {spec.get("on_invalid", "fail")});"""
    for number, batch in enumerate(case["batches"]):
        file = cli.write(f"{number}.jsonl", batch.get("events", batch.get("rows")))
        rows = f"SELECT * FROM read_files('{file}', schema => '{columns}')"
        if "rows" in batch:
            source = f"SNAPSHOT ({rows}) WITH VERSION (SELECT {json.dumps(batch['version'])})"
        else:
            source, script = "STREAM events", f"{script} INSERT INTO events {rows};"
        script += f"CREATE FLOW f AS AUTO CDC INTO t FROM {source} {clauses};"
    done = cli.run("sql", script, code=1 if error else 0)
    assert not error or error["code"] in done.stderr
    rows = cli.json("read", "t")
    assert len(rows) == len(case["expect"]["rows"])
    assert [row for row in case["expect"]["rows"] if row not in rows] == [], rows
