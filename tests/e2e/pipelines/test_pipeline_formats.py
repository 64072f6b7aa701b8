"""A pipeline gives the same tables as `apply`, for every format and for a real capture."""

import json
from pathlib import Path

import pyarrow
import pytest
from pipeline_events import once, pipeline

SAMPLES = sorted((Path(__file__).parents[3] / "docs/samples").glob("*/events.*"))


def send(kafka, lines):
    for line in lines:
        record = json.loads(line)
        if not record or not {"key", "value"} <= record.keys():
            record = {"key": None, "value": line}
        headers = {name: json.dumps(value) for name, value in (record.get("headers") or {}).items()}
        kafka.send("shop.all", [(record["key"], record["value"])], 0, headers=headers)


@pytest.mark.parametrize("events", SAMPLES, ids=lambda path: path.parent.name)
@pytest.mark.core
def test_each_sample_from_a_file_and_from_kafka(cli, kafka, events):
    cli.run("table", "create", "-f", events.with_name("spec.yaml"))
    spec = cli.json("table", "describe", cli.json("table", "list")[0]["name"])["spec"]["spec"]
    sources = {"file": {"format": spec["source"]["format"], "path": str(events), "settle": "0s"}}
    if events.suffix == ".jsonl":
        send(kafka, events.read_bytes().splitlines())
        sources["topic"] = kafka.source(spec["source"]["format"])
    expected = [json.loads(line) for line in events.with_name("expected.jsonl").read_text().splitlines()]
    for name, source in sources.items():
        once(cli, pipeline(cli, source, [spec | {"name": name}], name=name))
        assert cli.rows(name) == expected


def test_a_real_capture_with_key_changes_and_unavailable_values(cli, kafka, repo):
    capture = repo / "tests/captures/small-pg/pg_default/events.sch.jsonl.zst"
    lines = pyarrow.input_stream(str(capture), "zstd").read().splitlines()
    send(kafka, lines)
    routes = cli.json("pipeline", "discover", "-f", pipeline(cli, kafka.source()))
    # These stop by default: at a renamed column, an extended key, and a date that Delta cannot hold.
    stopping = ("customers", "counters", "types_all")
    keyed = {route["table"]: route for route in routes if route["keys"] and not route["table"].endswith(stopping)}
    assert len(keyed) > 5
    files = {"format": "debezium", "path": str(capture), "settle": "0s"}
    for name, source in [("file", files), ("topic", kafka.source())]:
        tables = [{"match": route["source"], "name": name + ".{table}"} for route in keyed.values()]
        once(cli, pipeline(cli, source, tables, name=name))
    for table, route in keyed.items():
        cli.create({"name": table, "keys": route["keys"], "source": {"format": "debezium", "table": route["source"]}})
        cli.apply(table, capture)
        assert cli.rows(f"file.{table}") == cli.rows(f"topic.{table}") == cli.rows(table), table
