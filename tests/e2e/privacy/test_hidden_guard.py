"""Batches store only what is known to be safe."""

import json
from pathlib import Path

import pyarrow.parquet
import pytest
from hidden_rig import HIDDEN, MARKER, SECRET, debezium, hashed, leaks, person, renamed, stored

FLAT = {"name": "t", "keys": ["id"], "sequence_by": "seq"} | HIDDEN
DEBEZIUM = {"name": "t", "keys": ["id"], "source": {"format": "debezium"}} | HIDDEN
QUARANTINE = {"expectations": [{"name": "low", "expect": "id < 9", "on_violation": "quarantine"}]}
LENIENT = {"properties": {"hiddenColumns.strict": "false"}}
TIME = "2026-01-01T00:00:00Z"
MYSQL = {"database": "d", "table": "t", "type": "insert"}
DMS = {"record-type": "data", "operation": "insert", "timestamp": TIME, "transaction-id": 1, "user": MARKER}
FORMATS = {
    "debezium": lambda row: {
        "topic": "t",
        "offset": row["id"],
        "key": MARKER,
        "headers": {"user": MARKER},
        "value": json.dumps(debezium(row, row["id"]) | {"audit": MARKER}),
    },
    "debezium-flat": lambda row: row | {"__op": "c", "__lsn": row["id"], "__source_query": MARKER},
    "maxwell": lambda row: MYSQL | {"ts": 1, "xid": row["id"], "commit": True, "data": row, "query": MARKER},
    "canal": lambda row: MYSQL | {"type": "INSERT", "es": 1, "id": row["id"], "data": [row], "sql": MARKER},
    "goldengate": lambda row: {"table": "d.t", "op_type": "I", "pos": "1", "after": row, "tokens": {"u": MARKER}},
    "envelope": lambda row: {"operation": "insert", "timestamp": TIME, "after": row, "by": MARKER},
    "dms": lambda row: {"data": row, "metadata": DMS},
}


@pytest.fixture(autouse=True)
def secret(cli) -> None:
    cli.env["MASK"] = SECRET


def optional(*names: str) -> dict:
    return {"properties": {f"column.{name}.optional": "true" for name in names}}


def codes(cli, table: str = "t") -> list[str]:
    return [warning["code"] for warning in cli.json("table", "describe", table)["warnings"]]


def stops(cli, events: list[dict] | str | bytes, column: str) -> None:
    error = cli.fails("apply", "t", cli.write("stopped", events), code=2)
    assert f"--allow-column {column}`" in error
    assert MARKER not in error
    assert leaks(cli) == []


@pytest.mark.parametrize("format_name", FORMATS)
def test_a_reject_keeps_only_safe_fields_and_is_replayed(cli, format_name: str) -> None:
    spec = DEBEZIUM | {"source": {"format": format_name}}
    cli.create(spec | QUARANTINE)
    cli.apply("t", [FORMATS[format_name](person(key)) for key in (1, 9)])
    assert len(cli.json("rejects", "t")) == 1
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec))
    cli.run("rejects", "replay", "t")
    assert cli.rows("t") == [stored(person(1)), stored(person(9))]
    assert leaks(cli) == []


@pytest.mark.core
def test_a_reject_lacks_the_columns_that_a_column_list_omits(cli) -> None:
    cli.create(FLAT | {"except_column_list": None, "column_list": ["id", "email", "n"], "on_invalid": "quarantine"})
    cli.apply("t", [person(1)])
    cli.apply("t", [person(2, n="many", extra=MARKER)])
    assert len(cli.json("rejects", "t")) == 1
    assert leaks(cli) == []


@pytest.mark.parametrize("entry", [HIDDEN, {}], ids=["file", "table"])
def test_the_rejects_of_another_table_of_the_stream_are_safe(cli, entry: dict) -> None:
    if not entry:
        cli.create(DEBEZIUM)
    order = debezium({"id": None}, 3, "orders")
    order["source"]["query"] = MARKER
    lines = [json.dumps(event) for event in (debezium(person(1)), debezium({"id": 1}, 2, "orders"), order)]
    cli.write("landing/a.jsonl", "\n".join([lines[0][:110], *lines, ""]))
    pipeline = {
        "name": "p",
        "source": {"path": "landing", "format": "debezium", "settle": "0s"},
        "defaults": {"keys": ["id"], "on_invalid": "quarantine"},
        "tables": [{"match": "orders"}, {"match": "t"} | entry],
    }
    cli.run("pipeline", "run", "-f", "-", "--once", stdin=json.dumps(pipeline))
    assert len(cli.json("rejects", "orders")) == 2
    assert leaks(cli) == []


def test_a_new_column_arrives_and_stops_the_table_when_it_is_filled_with_a_hidden_text(cli) -> None:
    cli.create(FLAT | {"on_invalid": "quarantine"})
    cli.apply("t", [person(1)])
    cli.apply("t", [person(2, contact="none")])
    assert "NEW_CLEAR_COLUMN" in codes(cli)
    cli.run("table", "alter", "t", "--rename-column", "contact", "reach")
    cli.apply("t", [person(3, reach=f"{MARKER}-3", n="invalid")])
    copied = [person(3, reach=f"mailto:{MARKER}@3")]
    stops(cli, copied, "reach")
    cli.run("table", "alter", "t", "--allow-column", "reach")
    cli.apply("t", copied)
    assert cli.rows("t")[-1] == stored(copied[0])


@pytest.mark.core
def test_a_copy_within_the_first_batch_is_stopped_and_can_be_masked(cli) -> None:
    cli.create(DEBEZIUM)
    events = [debezium(person(1)), debezium(person(2, copy=f"{MARKER}@2"), 2)]
    stops(cli, events, "copy")
    cli.run("table", "hide", "t", "--mask", "copy=hash")
    cli.apply("t", events)
    assert [row["copy"] for row in cli.rows("t")] == [None, hashed(f"{MARKER}@2")]


def test_a_renamed_excluded_column_stops_csv_and_json(cli) -> None:
    cli.create(FLAT | {"on_invalid": "quarantine"})
    cli.apply("t", [person(1)])
    stops(cli, f"id,seq,email,tax_id,n,note\n2,1,a,{MARKER},1,x\n", "tax_id")
    stops(cli, [renamed(person(2, seq="invalid"), ssn="tax_id")], "tax_id")
    cli.run("table", "alter", "t", "--rename-column", "ssn", "tax_id")
    cli.apply("t", [renamed(person(2), ssn="tax_id"), person(3)])
    assert cli.rows("t") == [stored(person(key)) for key in (1, 2, 3)]


def test_debezium_events_reveal_renames_by_their_names_and_order(cli) -> None:
    cli.create(DEBEZIUM | {"mask": {"email": "hash", "phone": "null"}} | optional("phone"))
    cli.apply("t", [debezium(person(1, ssn=None))])
    without_note = {name: value for name, value in person(2).items() if name != "note"}
    for row, column in [
        (renamed(person(2), ssn="tax_id"), "tax_id"),
        (renamed(person(2, phone="1"), email="mail"), "mail"),
        (renamed(person(2), email="note", note="email"), "note"),
        (renamed(without_note, email="note"), "note"),
        (renamed(person(2), email="old") | {"email": None}, "old"),
    ]:
        stops(cli, [debezium(row, 2)], column)
    cli.run("table", "acknowledge", "t", "--code", "COLUMN_SPLIT", "--always")
    cli.apply("t", [debezium(without_note | {"city": "Oslo"}, 2)])


def test_a_rename_within_the_first_batch_stops_the_table(cli) -> None:
    events = [person(1), renamed(person(2), ssn="tax_id")]
    cli.create(FLAT)
    stops(cli, events, "tax_id")
    cli.create(FLAT | LENIENT | {"name": "lenient"})
    cli.apply("lenient", events)
    assert "NEW_CLEAR_COLUMN" in codes(cli, "lenient")


@pytest.mark.core
def test_a_new_field_stops_the_table_unless_an_event_also_has_the_optional_hidden_one(cli) -> None:
    cli.create(FLAT | {"mask": {"diagnosis": "null"}})
    cli.apply("t", [{"id": 1, "seq": 1, "diagnosis": "flu"}, {"id": 2, "seq": 1}])
    cli.apply("t", [{"id": 3, "seq": 1, "diagnosis": "flu", "age": 30}, {"id": 4, "seq": 1, "age": 40}])
    events = [{"id": 5, "seq": 1, "finding": MARKER}]
    stops(cli, events, "finding")
    cli.run("table", "hide", "t", "--exclude", "finding")
    cli.apply("t", events)
    assert [row["age"] for row in cli.rows("t")] == [None, None, 30, 40, None]
    assert leaks(cli) == []


def test_a_hidden_field_that_changes_its_name_and_type_stops_the_table(cli) -> None:
    cli.create(FLAT)
    cli.apply("t", [person(1)])
    stops(cli, [renamed(person(2, ssn=123456789), ssn="tax_id")], "tax_id")


@pytest.mark.parametrize(
    ("mistake", "column"), [({"mask": {"emial": "hash"}}, "email"), ({"except_column_list": ["snn"]}, "ssn")]
)
def test_a_misspelled_name_stops_the_table(cli, mistake: dict, column: str) -> None:
    cli.create(FLAT | mistake)
    stops(cli, [person(1)], column)
    cli.run("table", "hide", "t", "--exclude", column)
    cli.apply("t", [person(1)])
    assert len(cli.rows("t")) == 1
    assert leaks(cli) == []


@pytest.mark.parametrize("selection", [{"except_column_list": ["ssn"]}, {"column_list": ["id", "n"]}])
def test_a_reject_omits_excluded_columns_without_a_mask(cli, selection: dict) -> None:
    spec = {"name": "t", "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"} | selection
    cli.create(spec | QUARANTINE)
    rows = [json.dumps({"id": key, "seq": 1, "ssn": MARKER, "n": key}) for key in (1, 9)]
    cli.run("apply", "t", cli.write("a.jsonl", "\n".join([*rows, rows[0].replace('"n"', "n"), ""])))
    assert len(cli.json("rejects", "t")) == 2
    assert leaks(cli) == []
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec))
    cli.run("rejects", "replay", "t")
    assert [row["n"] for row in cli.rows("t")] == [1, 9]


@pytest.mark.parametrize("answer", [("hide", "t", "--exclude"), ("alter", "t", "--allow-column")])
def test_a_table_that_stores_a_column_which_defaults_exclude_stops_alone(cli, answer: tuple) -> None:
    def run(excluded: list[str], key: int, code: int | None) -> str:
        for table in ("t", "other"):
            cli.write(f"landing/{table}/{key}.jsonl", [person(key)])
        pipeline = {
            "name": "p",
            "source": {"path": "landing", "settle": "0s"},
            "defaults": {"keys": ["id"], "sequence_by": "seq", "except_column_list": excluded},
            "tables": [{"match": "t", "except_column_list": ["note"]}, {"match": "other", "except_column_list": []}],
        }
        return cli.run("pipeline", "run", "-f", "-", "--once", stdin=json.dumps(pipeline), code=code).stderr

    run(["email"], 1, 0)
    assert set(cli.rows("t")[0]) == {"id", "seq", "ssn", "n"}
    assert "--allow-column ssn`" in run(["email", "ssn"], 2, None)
    assert (len(cli.rows("t")), cli.rows("other")) == (1, [person(1), person(2)])
    cli.run("table", *answer, "ssn")
    run(["email", "ssn"], 3, 0)
    assert ["ssn" in row for row in cli.rows("t")] == [answer[0] == "alter"] * 3


def test_an_announced_swap_stops_the_table(cli) -> None:
    cli.create(DEBEZIUM | {"source": {"format": "canal", "table": "d.t"}})
    cli.apply("t", [FORMATS["canal"](person(1))])
    swap = "ALTER TABLE t RENAME COLUMN email TO note, RENAME COLUMN note TO email"
    stops(cli, [MYSQL | {"type": "ALTER", "isDdl": True, "es": 2, "id": 2, "sql": swap}], "note")


def test_a_clear_column_that_takes_a_masked_name_is_masked(cli) -> None:
    cli.create(FLAT | {"column_mapping": "name"})
    cli.apply("t", [person(key, note=MARKER) for key in (1, 2, 3)])
    cli.run("table", "alter", "t", "--drop-column", "email")
    cli.run("table", "alter", "t", "--rename-column", "note", "email")
    assert cli.rows("t")[0]["email"] == hashed(MARKER)
    assert "HIDDEN_VALUES_STORED" in codes(cli)
    cli.run("table", "hide", "t")
    assert cli.rows("t")[0]["email"] == hashed(MARKER)
    assert "HIDDEN_VALUES_STORED" not in codes(cli)
    assert leaks(cli) == []


def row_ids(root: Path) -> list[bytes]:
    [file] = root.glob("*.parquet")
    return pyarrow.parquet.read_table(file)["__tidegate_position"].to_pylist()


def event_digests(root: Path) -> dict:
    actions = map(json.loads, max(root.glob("_delta_log/*.json")).read_text().splitlines())
    domains = [action["domainMetadata"] for action in actions if "domainMetadata" in action]
    [progress] = [json.loads(own["configuration"]) for own in domains if own["domain"] == "tidegate.progress"]
    return progress["source"]["recent"][0]["delivery"]["digests"]


@pytest.mark.parametrize(("settings", "read"), [({}, event_digests), ({"keys": [], "mode": "append"}, row_ids)])
def test_stored_digests_depend_on_hidden_values_only_through_the_secret(cli, settings: dict, read) -> None:
    def digests(table: str, row: dict, secret: str = SECRET) -> object:
        cli.create(DEBEZIUM | {"name": table} | settings)
        source = {"connector": "mysql", "table": "t", "file": "b.000001", "pos": 1, "row": 0, "ts_ms": 1}
        cli.apply(table, [debezium(row) | {"source": source}], env={"MASK": secret})
        return read(Path(cli.location(table)))

    first = digests("a", person(1))
    assert digests("b", person(1, ssn="other")) == first
    assert digests("c", person(1), SECRET[::-1]) != first


@pytest.mark.parametrize("settings", [{}, {"schema_evolution": "none"}], ids=["followed", "stopped"])
def test_a_delta_source_cannot_rename_a_hidden_column_into_a_clear_one(cli, settings: dict) -> None:
    cli.create({"name": "raw", "keys": ["id"], "sequence_by": "seq"})
    cli.apply("raw", [person(1)])
    pipeline = {"name": "p", "source": {"delta": "raw"}, "tables": [{"name": "t"} | HIDDEN | settings]}
    run = ["pipeline", "run", "-f", cli.write("p.json", json.dumps(pipeline)), "--once"]
    cli.run(*run)
    cli.run("sql", "ALTER TABLE raw DROP COLUMN note; ALTER TABLE raw RENAME COLUMN ssn TO note")
    cli.run("table", "alter", "raw", "--add-column", "ssn", "string")
    cli.apply("raw", [person(2, note=MARKER)])
    done = cli.run(*run, code=None)
    assert ("column note may hold hidden values" in done.stderr) == bool(settings), done.stderr
    assert len(cli.rows("t")) == (1 if settings else 2)
    assert [path for path in leaks(cli) if "/raw/" not in path] == []


def test_a_large_new_value_stops_the_table_if_the_event_omits_a_hidden_one(cli) -> None:
    cli.create(DEBEZIUM)
    cli.apply("t", [debezium(person(1))])
    update = person(1, email="__debezium_unavailable_value")
    cli.apply("t", [debezium(update | {"copy": "small"}, 2, op="u")])
    stops(cli, [debezium(update | {"copy": MARKER * 1000}, 3, op="u")], "copy")


def as_input(kind: str, row: dict) -> list[dict] | str | bytes:
    if kind == "csv":
        return f"{','.join(row)}\n{','.join(map(str, row.values()))}\n"
    if kind == "parquet":
        output = pyarrow.BufferOutputStream()
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist([row]), output)
        return output.getvalue().to_pybytes()
    return [FORMATS.get(kind, dict)(dict(sorted(row.items())) if kind == "sorted" else row)]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", ["json", "sorted", "csv", "parquet", *FORMATS])
def test_a_rename_onto_a_stored_name_stops_the_table_and_a_drop_does_not(cli, kind: str) -> None:
    cli.create((DEBEZIUM | {"source": {"format": kind}} if kind in FORMATS else FLAT) | {"on_invalid": "quarantine"})
    cli.run("apply", "t", cli.write("first", as_input(kind, person(1))))
    without_n = {name: value for name, value in person(2).items() if name != "n"}
    swapped = as_input(kind, renamed(person(2), email="note", note="email"))
    # If the fields keep their order, a single record may be misfiled.
    stops(cli, swapped * 3 if kind == "sorted" else swapped, "note")
    stops(cli, as_input(kind, renamed(without_n, ssn="n")), "n")
    fields = person(2, note="call 7").items()
    harmless = {name: value for name, value in (fields if kind in FORMATS else reversed(fields)) if name != "ssn"}
    cli.run("apply", "t", cli.write("second", as_input(kind, harmless)))
    assert [row["note"] for row in cli.rows("t")] == ["x", "call 7"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("absent_fields", ["null", "keep"])
def test_the_default_in_a_ddl_record_is_hidden(cli, absent_fields: str) -> None:
    hidden = {"mask": {"email": "hash", "a": "hash"}, "except_column_list": ["ssn", "b"]}
    cli.create(DEBEZIUM | hidden | {"source": {"format": "canal", "table": "d.t"}, "absent_fields": absent_fields})
    statement = f"ALTER TABLE t ADD a text DEFAULT '{MARKER}', ADD b text DEFAULT '{MARKER}'"
    cli.apply("t", [MYSQL | {"type": "ALTER", "isDdl": True, "es": 2, "id": 2, "sql": statement}])
    cli.apply("t", [FORMATS["canal"](person(1))])
    assert cli.rows("t") == [stored(person(1, a=hashed(MARKER)))]
    assert leaks(cli) == []


def test_the_default_in_a_schema_is_hidden(cli) -> None:
    cli.create(DEBEZIUM | {"mask": {"email": "hash", "a": "hash"}} | optional("email", "a"))
    cli.apply("t", [debezium({"id": 1})])
    fields = [{"field": "id", "type": "int64"}]
    fields += [{"field": name, "type": "string", "default": MARKER} for name in ("a", "ssn")]
    schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]}
    cli.apply("t", [{"schema": schema, "payload": debezium({"id": 2, "a": "x", "ssn": "y"}, 2)}])
    assert cli.rows("t") == [{"id": 1, "a": hashed(MARKER)}, {"id": 2, "a": hashed("x")}]
    assert leaks(cli) == []


def test_a_pipeline_keeps_no_hidden_default_while_it_waits_for_rows(cli) -> None:
    statement = f"ALTER TABLE t ADD email text DEFAULT '{MARKER}'"
    origin = {"connector": "mysql", "db": "d", "table": "t", "file": "b.000001", "pos": 1, "row": 0, "ts_ms": 1}
    cli.write("landing/a.jsonl", [{"source": origin | {"pos": 2, "ts_ms": 2}, "databaseName": "d", "ddl": statement}])
    source = {"path": "landing", "format": "debezium", "settle": "0s"}
    pipeline = json.dumps({"name": "p", "source": source, "tables": [{"match": "d.*", "keys": ["id"]} | HIDDEN]})
    cli.run("pipeline", "run", "-f", "-", "--once", stdin=pipeline)
    assert leaks(cli) == []
    cli.write("landing/b.jsonl", [debezium({"id": 1}) | {"source": origin}])
    assert "DDL_NOT_APPLIED" in cli.run("pipeline", "run", "-f", "-", "--once", stdin=pipeline).stderr


def test_an_answer_does_not_cover_a_later_swap(cli) -> None:
    cli.create(FLAT)
    cli.run("table", "alter", "t", "--allow-column", "note")
    cli.apply("t", [person(1), person(2), person(3, note="help@example.com")])
    swapped = [renamed(person(4), email="note", note="email")]
    stops(cli, swapped, "note")
    cli.run("table", "alter", "t", "--allow-column", "note")
    cli.apply("t", swapped)


def test_json_cannot_move_a_hidden_field_into_an_object_or_rename_an_optional_address(cli) -> None:
    cli.create(FLAT)
    cli.apply("t", [person(1)])
    stops(cli, [renamed(person(2, ssn={"number": MARKER}), ssn="tax")], "tax")
    cli.apply("t", [{"id": 2, "seq": 1, "note": "x"}])
    stops(cli, [{"id": key, "seq": 1, "note": f"{MARKER}@{key}"} for key in (3, 4)], "note")
    stops(cli, [renamed(person(3), email="address")], "address")


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("change", ["reordered", "absent"])
def test_an_ambiguous_change_warns_and_stops_only_a_strict_table(cli, change: str, is_strict: bool) -> None:
    cli.create(FLAT | ({} if is_strict else LENIENT))
    if change == "reordered":
        first = as_input("csv", person(1, note="ab-1"))
        second = f"id,seq,email,note,n,ssn\n2,1,a@b,ab-2,1,{MARKER}-2\n"
    else:
        first = [person(1, note="")]
        second = [{"id": 2, "seq": 1, "email": "a@b", "n": 1, "note": "ab-2"}]
    cli.run("apply", "t", cli.write("first", first))
    if is_strict:
        stops(cli, second, "note")
        cli.run("table", "alter", "t", "--allow-column", "note")
    cli.run("apply", "t", cli.write("second", second))
    assert cli.rows("t")[1]["note"] == "ab-2"
    assert ("NEW_CLEAR_COLUMN" in codes(cli)) != is_strict


@pytest.mark.parametrize("rows_before", [40, 500])
def test_a_swap_within_a_file_of_sorted_fields_stops_the_table(cli, rows_before: int) -> None:
    cli.create(FLAT | LENIENT)
    rows = [person(key) for key in range(rows_before)]
    rows += [renamed(person(rows_before + key), email="note", note="email") for key in range(3)]
    stops(cli, [dict(sorted(row.items())) for row in rows], "note")
    # One record with confused fields is not a migration.
    rows[-3:] = [person(rows_before, email="none", note="help@example.com")]
    cli.apply("t", rows + [person(-key) for key in (1, 2)])
