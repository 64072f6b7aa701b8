"""A mask hides what was meant, and a field that cannot hold its values stops nothing."""

import json
import re
import shlex

import pytest

MASKED = {"name": "t", "keys": ["id"], "sequence_by": "id", "mask": {"email": "null"}}
FIRST = [{"id": 1, "email": "ann@example.com"}, {"id": 2}]


def follow(cli, error, start):
    command = next(text for text in re.findall("`([^`]*)`", error) if text.startswith(start))
    cli.run(*shlex.split(command)[1:])


@pytest.mark.core
@pytest.mark.parametrize("value", [2, True, "Oslo"])
def test_a_new_field_without_an_address_is_no_renamed_address(cli, value):
    cli.create(MASKED)
    cli.apply("t", FIRST)
    cli.apply("t", [{"id": 3, "other": value}])
    assert [row["other"] for row in cli.rows("t")] == [None, None, value]


def test_all_doubtful_fields_are_named_at_once(cli):
    cli.create(MASKED)
    cli.apply("t", FIRST)
    file = cli.write("new.jsonl", [{"id": 3, "home": "bob@example.com", "work": "bob@example.org", "n": 1}])
    error = cli.fails("apply", "t", file, code=2)
    assert "the columns home, work are new" in error
    follow(cli, error, "tidegate table hide")
    cli.apply("t", file)
    assert cli.rows("t")[-1] == {"id": 3, "email": None, "n": 1}


def test_a_batch_may_have_any_combination_of_optional_fields(cli):
    cli.create(MASKED)
    options = [{f"option_{bit}": bit for bit in range(10) if number >> bit & 1} for number in range(1024)]
    cli.apply("t", [{"id": n, "email": f"{n}@example.com"} | own for n, own in enumerate(reversed(options))])
    assert len(cli.rows("t")) == 1024


@pytest.mark.core
def test_a_mask_without_a_column_stops_the_first_batch(cli):
    cli.create(MASKED)
    file = cli.write("first.csv", "id,email_address\n1,ann@example.com\n")
    assert "if the column has another name, put that in `mask`" in cli.fails("apply", "t", file, code=2)
    assert cli.json("table", "describe", "t")["rows"] == 0


def test_a_masked_column_that_only_later_events_have_can_be_declared(cli):
    cli.create(MASKED)
    file = cli.write("first.jsonl", [{"id": 2}])
    [(name, value)] = re.findall('add `(.*): "(.*)"` to the table', cli.fails("apply", "t", file, code=2))
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(MASKED | {"properties": {name: value}}))
    cli.apply("t", file)
    cli.apply("t", FIRST[:1])
    assert cli.rows("t") == [{"id": 1, "email": None}, {"id": 2, "email": None}]
