"""Warnings, summaries and escaping."""

import json
import re

import pytest
import yaml

COLUMNS = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "v", "type": "string"}]
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": COLUMNS}


def codes(result):
    return [warning["code"] for warning in result["warnings"]]


@pytest.mark.core
def test_a_tie_warns_with_column_and_position_but_no_value(any_cli):
    any_cli.create(SPEC | {"ties": "greatest_value"})
    source = any_cli.write("a.jsonl", [{"id": 4711, "seq": 1, "v": v} for v in "ab"])
    for _ in ("first run", "retry"):
        done = any_cli.run("apply", "t", source, "-o", "json")
        (warning,) = json.loads(done.stdout)["warnings"]
        assert (warning["code"], warning["column"], warning["position"]) == ("TIES", "seq", "a.jsonl record 2")
        assert "warning[TIES]" in done.stderr and "4711" not in done.stderr


def test_only_a_wholly_late_batch_warns(cli):
    cli.create(SPEC)
    assert codes(cli.apply("t", [{"id": 1, "seq": 5, "v": "a"}])) == []
    assert codes(cli.apply("t", [{"id": 1, "seq": 4, "v": "b"}])) == ["ALL_LATE"]
    assert codes(cli.apply("t", [{"id": 1, "seq": 3, "v": "c"}, {"id": 2, "seq": 1, "v": "d"}])) == []


def test_a_misspelled_source_table_warns(cli):
    cli.create({**SPEC, "source": {"format": "debezium", "table": "shop.odrers"}})
    source = {"connector": "postgresql", "schema": "shop", "table": "orders", "lsn": 1}
    assert codes(cli.apply("t", [{"op": "c", "after": {"id": 1, "seq": 1}, "source": source}])) == ["ALL_FILTERED"]


def test_describe_prints_a_spec_that_alter_accepts(any_cli):
    any_cli.create({**SPEC, "tombstone_retention": "1h30m"})
    any_cli.apply("t", [{"id": 1, "seq": 1, "v": "a", "added": True}])
    summary, spec = any_cli.run("table", "describe", "t").stdout.split("\nspec:\n")
    assert re.search(r"^rows +1$", summary, re.M)
    assert yaml.safe_load(spec)["tombstone_retention"] == "90m"
    assert yaml.safe_load(spec)["schema"][-1] == {"name": "added", "type": "boolean"}
    any_cli.run("table", "alter", "t", "-f", "-", stdin=spec)


def test_control_characters_are_escaped(cli):
    text = "a\x1b[31m\x07\x9b"
    cli.create({**SPEC, "sequence_by": "v"})
    shown = cli.run("apply", "t", cli.write("a.jsonl", [{"id": 1, "v": text}]), "--batch-id", text).stdout
    shown += cli.fails("apply", "t", cli.write(f"{text}.csv", "id,v\nx,1\n"))
    for command in (["read"], ["table", "describe"], ["table", "history"], ["batch", "list"]):
        shown += cli.run(*command, "t").stdout
    assert not re.search("[\x1b\x07\x9b]", shown)
    assert cli.rows("t")[0]["v"] == text


@pytest.mark.parametrize("function", ["coalesce", "ifnull"])
def test_exponential_expressions_are_rejected(cli, function):
    condition = f"{function}(" * 20 + "id" + ", seq)" * 20 + " = 0"
    cli.create(SPEC)
    assert "nested too deeply" in cli.fails("read", "t", "--where", condition, code=2)


@pytest.mark.parametrize("condition", ["v = '9999-12-31T00:00:00Z'", "v > TIMESTAMP '3000-01-01 00:00:00'"])
def test_conditions_handle_far_future_timestamps(cli, condition):
    cli.create({**SPEC, "schema": [*COLUMNS[:2], {"name": "v", "type": "timestamp"}]})
    cli.apply("t", [{"id": year, "seq": 1, "v": f"{year}-12-31T00:00:00Z"} for year in (2026, 9999)])
    assert [row["id"] for row in cli.rows("t", "--where", condition)] == [9999]
