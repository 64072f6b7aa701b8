"""Sources that gain, lose or rename fields."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest


def spec(types=None, **more):
    schema = [{"name": name, "type": kind} for name, kind in ({"id": "long", "seq": "long"} | (types or {})).items()]
    return {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq"} | more


def codes(result):
    return [warning["code"] for warning in result["warnings"]]


@pytest.mark.parametrize("evolution", ["add_columns", "none"])
@pytest.mark.parametrize(
    ("column", "kind", "condition", "renamed"),
    [
        ("op", "string", "op = 'D'", {"action": "D"}),
        ("op", "long", "op = 3", {"kind": 3}),
        ("gone", "boolean", "gone", {"is_deleted": True}),
        ("ended", "timestamp", "ended IS NOT NULL", {"deleted_at": "2026-05-01T10:00:00Z"}),
    ],
)
def test_a_renamed_operation_column_fails_and_a_missing_one_warns(cli, evolution, column, kind, condition, renamed):
    cli.create(spec({column: kind}, apply_as_deletes=condition, schema_evolution=evolution))
    load = cli.write("load.csv", "id,seq,grade,active\n1,1,A,true\n2,1,D,false\n")
    assert codes(cli.apply("t", load)) == ["MISSING_OPERATION_COLUMN"]
    error = cli.fails("apply", "t", cli.write("changes.jsonl", [{"id": 1, "seq": 2} | renamed]))
    assert f"column {column}, which apply_as_deletes reads" in error
    assert [row["seq"] for row in cli.rows("t")] == [1, 1]


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("kind", "options", "added"),
    [
        ("jsonl", {}, None),
        ("jsonl", {"absent_fields": "keep"}, "x"),
        ("jsonl", {"ignore_null_updates": True}, "x"),
        ("csv", {}, "x"),
    ],
)
def test_an_added_column_does_not_depend_on_arrival_order(cli, order, kind, options, added):
    cli.create(spec(**options))
    new = cli.write(f"new.{kind}", "id,seq,v\n1,2,new\n" if kind == "csv" else [{"id": 1, "seq": 2, "v": "new"}])
    for source in [new, [{"id": 1, "seq": 1, "v": "old", "added": "x"}]][::order]:
        cli.apply("t", source)
    assert cli.rows("t") == [{"id": 1, "seq": 2, "v": "new", "added": added}]


@pytest.mark.parametrize("kind", ["jsonl", "parquet"])
@pytest.mark.core
def test_structs_gain_fields_at_any_depth(cli, other_readers, kind):
    declared = spec({"v": "struct<a:long,items:array<struct<x:long>>>"})
    cli.create(declared)
    cli.apply("t", [{"id": n, "seq": 1, "v": {"a": 1, "items": [{"x": 1}]}} for n in (1, 2)])
    new = {"id": 2, "seq": 2, "v": {"a": 2, "items": [{"x": 2, "y": "z"}], "b": True}}
    pq.write_table(pa.Table.from_pylist([new]), cli.cwd / "in.parquet")
    cli.apply("t", [new] if kind == "jsonl" else "in.parquet")
    expected = [{"id": 1, "seq": 1, "v": {"a": 1, "items": [{"x": 1, "y": None}], "b": None}}, new]
    for reader, rows in other_readers(cli.location("t")).items():
        assert sorted(rows, key=lambda row: row["id"]) == expected, reader
    assert cli.json("changes", "t", "--from", "1")[-1]["v"] == new["v"]
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(declared | {"on_invalid": "quarantine"}))
    cli.run("optimize", "t")
    assert cli.rows("t") == expected


@pytest.mark.parametrize("order", [1, -1])
def test_a_late_partial_update_fills_a_new_struct_field(cli, order):
    cli.create(spec(ignore_null_updates=True))
    for event in [{"id": 1, "seq": 2, "v": {"a": 2}}, {"id": 1, "seq": 1, "v": {"a": 1, "b": 1}}][::order]:
        cli.apply("t", [event])
    assert cli.rows("t")[0]["v"] == {"a": 2, "b": 1}


def test_a_batch_does_not_lock_out_readers(cli, other_readers):
    cli.create(spec({"n": "integer"}, schema_evolution="widen_types"))
    assert not codes(cli.apply("t", [{"id": 1, "seq": 1, "n": 2**40}]))
    row = {"id": 1, "seq": 2, "n": 2**40, "Price (net)": 5, "items": [{"a b": 1}, {"a b": 2}]}
    assert set(codes(cli.apply("t", [row | {"items": [{"a b": 1}, {"A B": 2}]}]))) == {"NEW_COLUMN"}
    for reader, rows in other_readers(cli.location("t")).items():
        assert rows == [row], reader


def test_widening_stored_rows_reports_the_affected_readers(cli):
    cli.create(spec({"n": "integer"}, schema_evolution="widen_types"))
    cli.apply("t", [{"id": 1, "seq": 1, "n": 1}])
    [warning] = cli.apply("t", [{"id": 2, "seq": 1, "n": 2**40}])["warnings"]
    assert warning["code"] == "READER_FEATURE"
    assert "delta-rs" in warning["message"]


def test_a_field_with_almost_the_declared_name_is_reported_and_can_be_mapped(cli):
    cli.create(spec({"full_name": "string"}))
    error = cli.fails("apply", "t", cli.write("first.jsonl", [{"id": 1, "seq": 1, "Full Name": "a"}]))
    assert '`source.columns: {"Full Name": "full_name"}`' in error
    mapped = spec({"full_name": "string"}, source={"columns": {"Full Name": "full_name"}})
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(mapped))
    cli.apply("t", [{"id": 1, "seq": 2, "Full Name": "b"}])
    assert cli.rows("t")[0]["full_name"] == "b"


def test_the_old_name_of_a_mapped_operation_column_is_not_ignored(cli):
    cli.create(spec({"op": "string"}, apply_as_deletes="op = 'D'", source={"columns": {"operation": "op"}}))
    assert "column op" in cli.fails("apply", "t", cli.write("in.csv", "id,seq,op\n1,1,D\n"))
