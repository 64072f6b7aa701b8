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


@pytest.mark.core
def test_keys_come_from_the_chosen_table_of_a_capture(cli, repo):
    capture = repo / "tests/captures/small-pg/pg_default/events.sch.jsonl.zst"
    assert "--table" in cli.fails("init", capture, code=2)
    spec = cli.run("init", capture, "--table", "shop.orders").stdout
    assert yaml.safe_load(spec)["keys"] == ["region", "order_no"]
    cli.create(spec)
    assert cli.apply("orders", capture)["inserted"] > 0


@pytest.mark.core
def test_iso_timestamps_are_ordered_as_instants(cli):
    source = cli.write("t.csv", "id,at,v\n1,2026-05-01T12:00:00+05:00,old\n1,2026-05-01T10:00:00Z,new\n")
    cli.create(cli.run("init", source, "--keys", "id", "--sequence-by", "at").stdout)
    cli.apply("t", source)
    assert cli.rows("t")[0]["v"] == "new"


def test_all_missing_options_are_requested_at_once(cli):
    error = cli.fails("init", cli.write("t.csv", "id,at\n1,2\n"), code=2)
    assert "--keys and --sequence-by are required" in error and "id, at" in error
    events = [
        {"op": "c", "after": {"id": 1}, "source": {"connector": "postgresql", "schema": "s", "table": name, "lsn": 1}}
        for name in ("orders", "items")
    ]
    mixed = cli.write("mixed.jsonl", events)
    assert "--table, and pass its --keys" in cli.fails("init", mixed, code=2)
    assert 'did you mean "s.orders"?' in cli.fails("init", mixed, "--table", "ordres", code=2)


@pytest.mark.parametrize("marker", ["NA", "#N/A", "NULL", r"\N", "-"])
def test_a_null_marker_does_not_make_a_column_text(cli, marker):
    source = cli.write("t.csv", "id,delay,day,note\n1,5,2024-01-31,?\n2,?,?,?\n".replace("?", marker))
    done = cli.run("init", source, "--keys", "id", "--sequence-by", "id")
    assert "NULL in the text of note" in done.stderr
    spec = done.stdout
    assert [column["type"] for column in yaml.safe_load(spec)["schema"]] == ["long", "long", "date", "string"]
    assert "Check that it also means NULL in note" in spec
    cli.create(spec)
    cli.apply("t", source)
    assert [(row["delay"], row["day"]) for row in cli.rows("t")] == [(5, "2024-01-31"), (None, None)]


@pytest.mark.parametrize(
    ("content", "null_value", "kept"),
    [
        ("id,country\n1,NA\n2,DE\n", None, "`NA` is kept as text in country"),
        ("id,n\nNA,1\nDE,NA\n", None, "`NA` is kept as text in n, id"),
        ("id,a,b,c\n1,1,1,1\n2,NA,NULL,NULL\n", "NULL", "`NA` is kept as text in a"),
    ],
    ids=["only in text", "in a text key", "two markers"],
)
def test_a_doubtful_marker_is_only_mentioned(cli, content, null_value, kept):
    spec = cli.run("init", cli.write("t.csv", content), "--keys", "id", "--mode", "snapshot").stdout
    assert yaml.safe_load(spec)["source"].get("null_value") == null_value and kept in spec


def test_json_has_no_null_markers(cli):
    assert "NA" not in cli.run("init", cli.write("t.jsonl", [{"n": 1}, {"n": "NA"}]), "--mode", "append").stdout
