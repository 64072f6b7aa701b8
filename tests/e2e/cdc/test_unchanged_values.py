"""A value that an event leaves unchanged is never replaced by the column's default."""

import pytest

SCHEMA = [
    {"name": "id", "type": "long"},
    {"name": "note", "type": "string"},
    {"name": "doc", "type": "string", "default": "none"},
]


def debezium(position, row):
    source = {"connector": "postgresql", "table": "t", "lsn": position, "ts_ms": position}
    if "doc" in row:
        return {"op": "c", "after": row, "source": source}
    return {"op": "u", "after": row | {"doc": "__debezium_unavailable_value"}, "source": source}


def maxwell(position, row):
    kind = "insert" if "doc" in row else "update"
    return {"database": "d", "table": "t", "type": kind, "ts": position, "position": f"b.1:{position}", "data": row}


@pytest.mark.parametrize("event", [debezium, maxwell])
@pytest.mark.parametrize("order", [1, -1])
def test_an_update_without_the_value_keeps_it(cli, event, order):
    cli.create({"name": "t", "keys": ["id"], "schema": SCHEMA, "source": {"format": event.__name__}})
    events = [event(100, {"id": 1, "note": "a", "doc": "large"}), event(200, {"id": 1, "note": "b"})]
    for change in events[::order]:
        cli.apply("t", [change])
    assert cli.rows("t") == [{"id": 1, "note": "b", "doc": "large"}]


def test_a_missing_column_warns_but_an_unchanged_one_does_not(cli):
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "debezium"}})
    cli.apply("t", [debezium(100, {"id": 1, "note": "a", "doc": "large"})])
    assert cli.apply("t", [debezium(200, {"id": 1, "note": "b"})])["warnings"] == []
    (warning,) = cli.apply("t", [debezium(300, {"id": 2, "doc": "other"})])["warnings"]
    assert warning["code"] == "POSSIBLE_DROP"
    assert "tidegate table alter t --drop-column note" in warning["message"]


def test_a_connector_that_resends_events_leaves_no_warning(cli):
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "debezium"}})
    events = [debezium(100, {"id": 1, "note": "a", "doc": "large"}), debezium(200, {"id": 1, "note": "b", "doc": "x"})]
    cli.apply("t", events)
    assert cli.apply("t", events[:1])["late"] == 1
    assert cli.json("table", "describe", "t")["warnings"] == []
