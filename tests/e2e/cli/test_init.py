"""`init` prints a spec that applies the file."""

import json
from pathlib import Path

import pytest
import yaml

SAMPLES = sorted(spec.parent for spec in (Path(__file__).parents[3] / "docs/samples").glob("*/spec.yaml"))


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample.name)
def test_generated_spec_applies_the_sample(cli, sample):
    documented = yaml.safe_load((sample / "spec.yaml").read_text())
    sources = sorted(sample.glob("events*"))
    options = ["--name", "t", "--keys", ",".join(documented["keys"])]
    source_format = documented.get("source", {}).get("format", "flat")
    if source_format == "flat":
        sequence = documented["sequence_by"]
        options += ["--sequence-by", sequence if isinstance(sequence, str) else ",".join(sequence)]
    spec = cli.run("init", *sources, *options).stdout
    assert yaml.safe_load(spec)["source"]["format"] == source_format
    cli.create(spec)
    cli.run("apply", "t", *sources)
    expected = [json.loads(line) for line in (sample / "expected.jsonl").read_text().splitlines()]
    found = [{name.lower(): str(value) for name, value in row.items()} for row in cli.rows("t")]
    assert [(row["id"], row["name"]) for row in found] == [(str(row["id"]), row["name"]) for row in expected]


def test_missing_flags_are_named(cli):
    source = cli.write("day-1.csv", "Order ID,at,op\n1,1,I\n2,1,I\n1,2,D\n")
    assert "--keys" in cli.fails("init", source, code=2)
    assert "--sequence-by" in cli.fails("init", source, "--keys", "order id", code=2)
    cli.create(cli.run("init", source, "--keys", "order id", "--sequence-by", "at").stdout)
    cli.apply("day_1", source)
    assert [row["Order ID"] for row in cli.rows("day_1")] == [2]


def test_keys_come_from_the_chosen_table_of_a_capture(cli, repo):
    capture = repo / "tests/captures/small-pg/pg_default/events.sch.jsonl.zst"
    assert "--table" in cli.fails("init", capture, code=2)
    spec = cli.run("init", capture, "--table", "shop.orders").stdout
    assert yaml.safe_load(spec)["keys"] == ["region", "order_no"]
    cli.create(spec)
    assert cli.apply("orders", capture)["inserted"] > 0


def test_iso_timestamps_are_ordered_as_instants(cli):
    source = cli.write("t.csv", "id,at,v\n1,2026-05-01T12:00:00+05:00,old\n1,2026-05-01T10:00:00Z,new\n")
    cli.create(cli.run("init", source, "--keys", "id", "--sequence-by", "at").stdout)
    cli.apply("t", source)
    assert cli.rows("t")[0]["v"] == "new"
