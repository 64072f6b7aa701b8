"""A JSON field without a name cannot become a column, which makes only its own event invalid."""

import pytest

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"}


def row(key, fields=None):
    return {"id": key, "seq": 1, **(fields or {})}


@pytest.mark.parametrize("source_format", ["flat", "debezium"])
@pytest.mark.core
def test_the_event_is_quarantined_in_the_first_batch_and_later(cli, source_format):
    cli.create(SPEC | {"source": {"format": source_format}})
    cli.run("table", "acknowledge", "t", "--code", "COLUMN_SPLIT", "--always")
    shapes = [{"": None, "s": {"a": 1}}, {"": 1}, {" ": 1}, {"s": {"a": 1, "": 2}}, {"list": [{"a": 1, "": 2}]}]
    for first in (10, 20):
        events = [row(key, fields) for key, fields in enumerate(shapes, first)]
        if source_format == "debezium":
            source = {"connector": "postgresql", "schema": "s", "table": "t"}
            # Debezium lists every column in every row.
            events = [{"s": None, "list": None} | own for own in events]
            events = [{"op": "c", "after": own, "source": source | {"lsn": own["id"]}} for own in events]
        assert cli.apply("t", events)["quarantined"] == 4
    assert [(own["id"], own["s"]) for own in cli.rows("t")] == [(10, {"a": 1}), (20, {"a": 1})]
    assert ["empty name" in str(reject) for reject in cli.json("rejects", "t")] == [True] * 8


def test_without_quarantine_the_error_names_the_line(cli):
    cli.create(SPEC | {"on_invalid": "fail"})
    error = cli.fails("apply", "t", cli.write("a.jsonl", [row(1), row(2, {"": 1})]))
    assert "INVALID_RECORD" in error and "a.jsonl line 2" in error and "source.columns" in error


def test_the_event_is_replayed_once_the_field_has_a_name(cli):
    cli.create(SPEC)
    cli.apply("t", [row(1), row(2, {"": 7})])
    spec = "{name: t, keys: [id], sequence_by: seq, source: {columns: {'': extra}}}"
    cli.run("table", "alter", "t", "-f", "-", stdin=spec)
    cli.run("rejects", "replay", "t")
    assert cli.rows("t") == [row(1, {"extra": None}), row(2, {"extra": 7})]


@pytest.mark.parametrize(
    "settings", [{"schema_evolution": "none"}, {"column_list": ["id", "seq"]}, {"except_column_list": [""]}], ids=str
)
def test_a_table_that_would_not_store_the_field_ignores_it(cli, settings):
    cli.create(SPEC | settings)
    cli.apply("t", [row(1, {"": 7})])
    assert cli.rows("t") == [row(1)]
