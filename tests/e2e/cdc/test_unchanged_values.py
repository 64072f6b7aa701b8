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
@pytest.mark.core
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


def lasting(cli):
    return [warning["code"] for warning in cli.json("table", "describe", "t")["warnings"]]


@pytest.mark.parametrize("options", [{}, {"stored_as_scd_type": 2}])
def test_an_unchanged_value_of_an_unknown_row_warns_until_the_row_arrives(cli, options):
    cli.create({"name": "t", "keys": ["id"], "schema": SCHEMA, "source": {"format": "debezium"}} | options)
    cli.apply("t", [debezium(200, {"id": 1, "note": "b"})])
    assert lasting(cli) == ["UNRESOLVED_VALUES"]
    cli.apply("t", [debezium(100, {"id": 1, "note": "a", "doc": "large"})])
    assert ({row["doc"] for row in cli.rows("t")}, lasting(cli)) == ({"large"}, [])


@pytest.mark.parametrize("op", ["c", "u"])
def test_a_key_change_whose_delete_was_compacted_warns(cli, op):
    """Compaction leaves the old key's tombstone, and the new key's insert or a later update."""
    cli.create({"name": "t", "keys": ["id"], "schema": SCHEMA, "source": {"format": "debezium"}})
    changes = [(1, debezium(100, {"id": 1, "note": "a", "doc": "large"})), (1, None)]
    changes.append((2, debezium(200, {"id": 2, "note": "a"}) | {"op": op}))
    records = [dict(topic="t", partition=0, offset=2 * n, key={"id": k}, value=v) for n, (k, v) in enumerate(changes)]
    records[2]["headers"] = {"__debezium.oldkey": {"id": 1}} if op == "c" else {}
    cli.apply("t", records[:1])
    cli.apply("t", records[1:])
    assert lasting(cli) == ["KEY_CHANGE_PENDING" if op == "c" else "UNRESOLVED_VALUES"]


@pytest.mark.parametrize("options", [{}, {"stored_as_scd_type": 2}, {"schema": SCHEMA}])
def test_an_unchanged_value_survives_a_rename_without_schemas(cli, options):
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "debezium"}} | options)
    cli.apply("t", [debezium(100, {"id": 1, "note": "a", "doc": "large"})])
    update = debezium(200, {"id": 1, "note": "b"})
    update["after"]["body"] = update["after"].pop("doc")
    assert "--rename-column doc body" in cli.fails("apply", "t", cli.write("update.jsonl", [update]))
    cli.run("table", "alter", "t", "--rename-column", "doc", "body")
    cli.apply("t", [update])
    assert {row["body"] for row in cli.rows("t")} == {"large"}


@pytest.mark.parametrize("options", [{}, {"stored_as_scd_type": 2}, {"change_data_feed": True}])
def test_a_default_fills_only_what_absent_fields_cannot_keep(cli, options):
    schema = [*SCHEMA, {"name": "seq", "type": "long"}]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": schema, "absent_fields": "keep"} | options)
    cli.apply("t", [dict(id=1, seq=1, doc="set"), dict(id=2, seq=1), dict(id=3, seq=1, doc=None), dict(id=4, seq=2)])
    cli.apply("t", [dict(id=key, seq=3, note="b") for key in (1, 2, 3)] + [dict(id=4, seq=1, doc="late")])
    cli.apply("t", cli.write("more.csv", "id,seq,note\n1,4,c\n5,4,c\n"))
    docs = [row["doc"] for row in cli.rows("t") if row.get("__END_AT") is None]
    assert docs == ["set", "none", None, "late", "none"]


def test_every_plain_row_with_avro_wrappers_is_invalid(cli):
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "id", "on_invalid": "quarantine"})
    rows = [{"id": key, "note": "a", "at": {"lat": 1, "long": 2}} for key in range(70)]
    cli.apply("t", rows)
    result = cli.apply("t", [*rows, {"id": 70, "note": {"string": "a"}}, {"id": 71, "at": {"long": 2}}])
    assert (result["quarantined"], cli.rows("t")[-1]["id"]) == (1, 71)
    cli.create({"name": "u", "keys": ["id"], "sequence_by": "id"})
    assert "Avro's JSON" in cli.fails("apply", "u", cli.write("wrapped.jsonl", [{"id": 1, "n": {"long": 5}}]))
