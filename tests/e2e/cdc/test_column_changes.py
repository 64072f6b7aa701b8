"""Columns that the source or an operator renames, drops or adds with a default."""

import json
import re
import shlex

import polars
import pytest
from change_events import START_MS, warnings

DEBEZIUM = dict(name="t", keys=["id"], source=dict(format="debezium", table="shop.t"))
FLAT = dict(name="t", keys=["id"], sequence_by="seq")
CONNECT_TYPES = {int: "int32", str: "string", bool: "boolean", type(None): "string"}


def source(pos, table="t"):
    return dict(
        connector="mysql", db="shop", table=table, file="bin.000001", pos=pos, row=0, ts_ms=START_MS + pos * 1000
    )


def change(pos, op="c", fields=None, **row):
    """A MySQL event with its schema. `fields` adds attributes to the schema's fields."""
    fields = [
        dict(field=n, type=CONNECT_TYPES[type(v)], optional=True) | (fields or {}).get(n, {}) for n, v in row.items()
    ]
    schema = dict(
        type="struct", fields=[dict(field=image, type="struct", fields=fields) for image in ("before", "after")]
    )
    images = dict(before=row, after=None) if op == "d" else dict(before=None, after=row)
    return dict(schema=schema, payload=dict(op=op, source=source(pos), **images))


def ddl(pos, statement, table="t"):
    return dict(source=source(pos, table), databaseName="shop", ddl=f"ALTER TABLE {table} {statement}", tableChanges=[])


def alter(cli, *arguments):
    return cli.json("table", "alter", "t", *arguments)["version"]


def column(cli, name, *arguments):
    return [row[name] for row in cli.rows("t", *arguments)]


def run_suggested(cli, result, code):
    (message,) = [warning["message"] for warning in result["warnings"] if warning["code"] == code]
    cli.run(*shlex.split(re.search("`tidegate (.*?)`", message)[1]))


def stopped(cli, events, code):
    """The error of a batch that stops the table for this cause, and leaves it as it is."""
    before = cli.json("table", "describe", "t")
    error = cli.fails("apply", "t", cli.write("stopped.jsonl", events) if isinstance(events, list) else events)
    assert f"`tidegate table acknowledge t --code {code}`" in error
    after = cli.json("table", "describe", "t")
    assert all(after[field] == before[field] for field in ["rows", "files", "bytes", "watermark", "spec"])
    assert after["stops"][-1]["remedy"]["code"] == code
    return error


def accept(cli, code, *options):
    cli.run("table", "acknowledge", "t", "--code", code, *options)


def check_table(cli):
    """The index is sound, Polars reads the same rows, and the feed replays to them."""
    cli.run("verify", "t")
    names = [name for name in cli.rows("t")[0] if not name.startswith("__")]

    def plain(rows):
        return sorted(json.dumps([row[name] for name in names]) for row in rows)

    expected = plain(cli.rows("t"))
    assert plain(polars.read_delta(cli.location("t")).to_dicts()) == expected
    feed = cli.json("changes", "t", "--from", 0)
    replayed = plain(row for row in feed if row["_change_type"] in ("insert", "update_postimage"))
    for row in plain(row for row in feed if row["_change_type"] in ("delete", "update_preimage")):
        replayed.remove(row)
    assert replayed == expected


@pytest.mark.parametrize(
    "options", [{}, dict(change_data_feed=True), dict(partition_by=["city"]), dict(stored_as_scd_type=2)]
)
def test_values_move_with_a_rename_and_late_events_apply(cli, options):
    cli.create(DEBEZIUM | options)
    cli.apply("t", [change(10, id=1, city="a"), change(11, id=2, city="b"), change(12, id=3, city="c")])
    before = cli.apply("t", [change(20, "d", id=3, city="c")])["version"]
    cli.run("sql", "ALTER TABLE t RENAME COLUMN CITY TO town")
    alter(cli, "--rename-column", "id", "key")
    late = [change(15, "u", id=2, city="late"), change(15, "u", id=3, city="deleted"), change(30, key=4, town="d")]
    assert warnings(cli.apply("t", late)) == []
    current = [(row["key"], row["town"]) for row in cli.rows("t") if row.get("__END_AT") is None]
    assert current == [(1, "a"), (2, "late"), (4, "d")]
    assert column(cli, "city", "--version", before)[:2] == ["a", "b"]
    check_table(cli)


@pytest.mark.core
def test_a_rename_keeps_the_sequence_of_each_value(cli):
    cli.create(FLAT | dict(absent_fields="keep"))
    cli.apply("t", [dict(id=1, seq=1, a="old", b="x"), dict(id=1, seq=5, b="y")])
    alter(cli, "--rename-column", "a", "c")
    cli.apply("t", [dict(id=1, seq=3, a="newer", b="late")])
    assert cli.rows("t") == [dict(id=1, seq=5, c="newer", b="y")]


@pytest.mark.parametrize("options", [{}, dict(stored_as_scd_type=2)])
def test_the_warning_of_an_accepted_split_has_the_command_that_merges_the_columns(cli, options):
    cli.create(DEBEZIUM | options)
    default = dict(city=dict(default="nowhere"), town=dict(default="nowhere"))
    cli.apply("t", [change(n, fields=default, id=n, city=f"c{n}") for n in (1, 2, 3)])
    accept(cli, "COLUMN_SPLIT", "--always")
    result = cli.apply("t", [change(10, "u", default, id=2, town="new"), change(11, "u", default, id=3, town=None)])
    assert warnings(result) == ["COLUMN_SPLIT", "NEW_COLUMN"]
    run_suggested(cli, result, "COLUMN_SPLIT")
    assert [row["town"] for row in cli.rows("t") if row.get("__END_AT") is None] == ["c1", "new", None]
    assert "city" not in cli.rows("t")[0]
    check_table(cli)


def test_a_rename_within_the_first_batch_stops_and_two_added_columns_do_not(cli):
    cli.create(DEBEZIUM)
    events = [change(1, id=1, city="a"), change(2, id=2, town="b")]
    assert "`tidegate table alter t --rename-column city town`" in stopped(cli, events, "COLUMN_SPLIT")
    alter(cli, "--rename-column", "city", "town")
    cli.apply("t", events)
    assert cli.rows("t") == [dict(id=1, town="a"), dict(id=2, town="b")]
    cli.create(DEBEZIUM | dict(name="u"))
    assert warnings(cli.apply("u", [change(1, id=1), change(2, id=2, a="x", b="y")])) == []


def test_a_renamed_key_is_found_in_a_csv_file_with_the_old_header(cli):
    cli.create(FLAT | dict(schema=[dict(name="id", type="long"), dict(name="seq", type="long")]))
    cli.apply("t", [dict(id=1, seq=1)])
    alter(cli, "--rename-column", "id", "key")
    cli.apply("t", cli.write("old.csv", "id,seq\n1,2\n"))
    assert cli.rows("t") == [dict(key=1, seq=2)]


def test_a_redelivered_record_is_appended_once_across_a_rename(cli):
    cli.create(dict(name="t", mode="append", source=DEBEZIUM["source"]))
    cli.apply("t", [change(1, id=1, a="x")])
    alter(cli, "--rename-column", "a", "z")
    cli.apply("t", [change(1, id=1, a="x"), change(2, id=2, z="y")])
    assert sorted(column(cli, "z")) == ["x", "y"]


@pytest.mark.core
def test_a_dropped_name_returns_without_its_values(cli):
    cli.create(DEBEZIUM)
    before = cli.apply("t", [change(1, id=1, phone="555", v="a"), change(2, id=2, phone="556", v="b")])["version"]
    cli.run("sql", "ALTER TABLE t DROP COLUMN IF EXISTS (phone, unknown)")
    assert warnings(cli.apply("t", [change(3, id=3, phone="557", v="c")])) == ["DROPPED_COLUMN"]
    assert cli.rows("t")[2] == dict(id=3, v="c")
    alter(cli, "--add-column", "phone", "integer")
    cli.apply("t", [change(4, "u", id=2, phone=7, v="b")])
    assert column(cli, "phone") == [None, 7, None]
    assert column(cli, "phone", "--version", before) == ["555", "556"]
    check_table(cli)


def test_a_spec_with_a_rename_and_a_default_can_be_applied_twice(cli):
    columns = [dict(name="id", type="long"), dict(name="seq", type="long")]
    cli.create(FLAT | dict(schema=[*columns, dict(name="a", type="string"), dict(name="gone", type="string")]))
    cli.apply("t", [dict(id=1, seq=5, a="x", gone="y")])
    columns += [dict(name="b", type="string"), dict(name="channel", type="string", default="web")]
    spec = cli.write(
        "t.json", json.dumps(FLAT | dict(schema=columns, renamed_columns=dict(a="b"), dropped_columns=["gone"]))
    )
    assert alter(cli, "-f", spec) == alter(cli, "-f", spec)
    cli.apply("t", [dict(id=1, seq=4, a="late", channel="late")])
    assert cli.rows("t") == [dict(id=1, seq=5, b="x", channel="web")]
    check_table(cli)


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["--drop-column", "id"], "INVALID_ALTER"),
        (["--drop-column", "seq"], "INVALID_ALTER"),
        (["--rename-column", "op", "kind"], "INVALID_ALTER"),
        (["--rename-column", "v", "id"], "INVALID_ALTER"),
        (["--rename-column", "v", "_change_type"], "RESERVED_COLUMN"),
        (["--rename-column", "missing", "v"], "UNKNOWN_COLUMN"),
    ],
)
def test_a_column_that_the_spec_depends_on_stays(cli, arguments, code):
    cli.create(FLAT | dict(apply_as_deletes="op = 'D'"))
    rows = [dict(id=1, seq=1, op="I", v="a")]
    cli.apply("t", rows)
    assert code in cli.run("table", "alter", "t", *arguments, code=None).stderr
    assert cli.rows("t") == rows


@pytest.mark.parametrize("batches", [[3], [1, 2], [2, 1]])
def test_a_default_in_the_schema_fills_earlier_rows_in_any_batching(cli, batches):
    cli.create(DEBEZIUM)
    fields = dict(
        vip=dict(default=False), at=dict(name="io.debezium.time.ZonedTimestamp", default="1970-01-01T00:00:00Z")
    )
    events = [change(1, id=1, v=1), change(2, id=2, v=2), change(3, "c", fields, id=3, v=3, vip=True, at=None)]
    for size in batches:
        result = cli.apply("t", events[:size])
        del events[:size]
    assert column(cli, "vip") == [False, False, True]
    assert column(cli, "at") == [None] * 3, "the epoch stands for a computed default"
    assert warnings(result) == ["NEW_COLUMN"] * 2 * (len(batches) - 1)
    assert [warning["count"] for warning in cli.json("table", "describe", "t")["warnings"]] == [1] * len(
        warnings(result)
    )
    check_table(cli)


def test_a_default_set_later_fills_only_the_rows_that_predate_the_column(cli):
    cli.create(DEBEZIUM)
    cli.apply("t", [change(1, id=1), change(2, id=2)])
    assert warnings(cli.apply("t", [change(3, "u", id=2, channel=None), change(4, id=3, channel="app")])) == [
        "NEW_COLUMN"
    ]
    alter(cli, "--set-default", "channel", "web")
    assert column(cli, "channel") == ["web", None, "app"]
    check_table(cli)


RENAMING = [change(1, id=1, a="x", b="gone"), ddl(2, "CHANGE a c varchar(9), DROP COLUMN b"), change(3, id=2, c="y")]


@pytest.mark.parametrize("batches", [[3], [1, 2], [2, 1], [1, 1, 1]])
def test_schema_change_records_are_followed_in_any_batching(cli, batches):
    cli.create(DEBEZIUM)
    events = list(RENAMING)
    for size in batches:
        assert set(warnings(cli.apply("t", events[:size]))) <= {"COLUMN_CHANGED", "ALL_FILTERED", "STREAMS_INTERRUPTED"}
        del events[:size]
    assert cli.rows("t") == [dict(id=1, c="x"), dict(id=2, c="y")]
    cli.apply("t", [ddl(4, "ADD b int"), change(5, "u", id=2, c="y", b=7), ddl(6, "DROP c", table="other")])
    cli.apply("t", [RENAMING[1]])
    assert cli.rows("t") == [dict(id=1, c="x", b=None), dict(id=2, c="y", b=7)], "a redelivered record has no effect"
    check_table(cli)


def test_a_late_record_merges_a_rename_and_leaves_a_drop_to_the_operator(cli):
    cli.create(DEBEZIUM)
    accept(cli, "COLUMN_SPLIT", "--always")
    for event in (RENAMING[0], RENAMING[2], RENAMING[1]):
        result = cli.apply("t", [event])
    assert cli.rows("t") == [dict(id=1, c="x", b="gone"), dict(id=2, c="y", b=None)]
    run_suggested(cli, result, "DDL_NOT_APPLIED")
    assert cli.rows("t") == [dict(id=1, c="x"), dict(id=2, c="y")]


def test_a_dry_run_changes_no_column(cli):
    cli.create(DEBEZIUM)
    cli.apply("t", RENAMING[:1])
    assert "COLUMN_CHANGED" in warnings(cli.apply("t", RENAMING[1:], "--dry-run"))
    assert cli.rows("t") == [dict(id=1, a="x", b="gone")]


def test_restore_undoes_a_drop(cli):
    cli.create(DEBEZIUM)
    before = cli.apply("t", [change(1, id=1, v="a")])["version"]
    alter(cli, "--drop-column", "v")
    cli.run("restore", "t", "--version", before)
    cli.apply("t", [change(2, id=2, v="b")])
    assert column(cli, "v") == ["a", "b"]
    cli.run("verify", "t")


def statement(pos, sql, table="t", **more):
    return dict(source=source(pos, table) | more, databaseName="shop", ddl=sql)


def test_ddl_that_may_leave_the_rows_right_only_warns(cli):
    cli.create(DEBEZIUM)
    harmless = [statement(2, "DROP TABLE IF EXISTS `shop`.`t`", snapshot="true"), statement(3, "DROP TABLE u", "u")]
    assert warnings(cli.apply("t", [change(1, id=1), *harmless])) == []
    statements = [
        statement(6, "RENAME TABLE t TO t_old", "t_old"),
        statement(7, "DROP TABLE `t` /* generated by server */"),
    ]
    assert warnings(cli.apply("t", statements)).count("SOURCE_DDL") == 2
    assert cli.rows("t") == [dict(id=1)]


@pytest.mark.parametrize("batches", [[3], [1, 2], [1, 1, 1]])
def test_the_default_of_an_added_column_fills_earlier_rows(cli, batches):
    cli.create(DEBEZIUM)
    added = ddl(2, "ADD tier varchar(9) DEFAULT 'basic', ADD n int NOT NULL, ADD at datetime DEFAULT now()")
    events = [change(1, id=1)["payload"], added, change(3, id=2, tier=None, n=7, at=5)["payload"]]
    for size in batches:
        cli.apply("t", events[:size])
        del events[:size]
    assert cli.rows("t") == [dict(id=1, tier="basic", n=0, at=None), dict(id=2, tier=None, n=7, at=5)]
    lasting = cli.json("table", "describe", "t")["warnings"]
    assert [own["column"] for own in lasting if own["code"] == "DDL_NOT_APPLIED"] == ["at"]


def test_maxwell_ddl_is_followed(cli):
    def message(pos, kind, **more):
        return dict(database="shop", table="t", type=kind, position=f"bin.1:{pos}", ts=START_MS // 1000) | more

    cli.create(DEBEZIUM | dict(source=dict(format="maxwell", table="shop.t")))
    cli.apply("t", [message(1, "insert", data=dict(id=1, a="x", b="y"))])
    cli.apply("t", [message(2, "table-alter", ts=START_MS + 1, sql="ALTER TABLE t RENAME COLUMN a TO c, DROP b")])
    assert cli.rows("t") == [dict(id=1, c="x")]
    assert "SOURCE_DDL" in warnings(cli.apply("t", [message(3, "table-drop", ts=START_MS + 2, sql="DROP TABLE t")]))


@pytest.mark.parametrize("is_flat", [False, True])
def test_a_redelivered_record_is_appended_once_across_a_drop_a_merge_and_a_default(cli, is_flat):
    rows = [dict(id=1, a="x", gone="p"), dict(id=2, b="y", gone="q", later="set")]
    events = rows if is_flat else [change(pos, **row) for pos, row in enumerate(rows, 1)]
    cli.create(dict(name="t", mode="append") | ({} if is_flat else dict(source=DEBEZIUM["source"])))
    accept(cli, "COLUMN_SPLIT", "--always")
    path = cli.write("events.jsonl", events)
    cli.apply("t", path)
    for number, arguments in enumerate(["--drop-column gone", "--rename-column a b", "--set-default later none"]):
        alter(cli, *arguments.split())
        assert cli.apply("t", path, "--batch-id", f"again-{number}")["inserted"] == 0
    assert sorted(column(cli, "b")) == ["x", "y"]


def test_identical_rows_at_one_position_warn_in_an_append_table(cli):
    cli.create(dict(name="t", mode="append", source=DEBEZIUM["source"]))
    resent = [change(1, id=1), change(2, id=2)] * 2
    assert warnings(cli.apply("t", resent)) == []
    assert warnings(cli.apply("t", [change(3, id=3), change(3, id=4), change(3, id=3)])) == ["TIES"]


def test_a_merge_that_leaves_equal_versions_warns(cli):
    cli.create(DEBEZIUM | dict(stored_as_scd_type=2))
    accept(cli, "COLUMN_SPLIT", "--always")
    cli.apply("t", [change(1, id=1, a="x"), change(2, "u", id=1, b="x")])
    alter(cli, "--rename-column", "a", "b")
    assert "COLUMN_CHANGED" in [own["code"] for own in cli.json("table", "describe", "t")["warnings"]]


def test_a_new_primary_key_stops_and_a_converting_type_warns(cli):
    cli.create(DEBEZIUM)
    cli.apply("t", [change(1, id=1, n=5, v="a")])
    harmless = ddl(2, "DROP PRIMARY KEY, ADD PRIMARY KEY (id), MODIFY v varchar(99), MODIFY n bigint")
    assert "SOURCE_DDL" not in warnings(cli.apply("t", [harmless]))
    statements = [ddl(3, "DROP PRIMARY KEY, ADD PRIMARY KEY (n)"), ddl(4, "MODIFY n varchar(9)")]
    stopped(cli, statements, "KEY_EXTENDED")
    accept(cli, "KEY_EXTENDED")
    assert {"KEY_EXTENDED", "SOURCE_DDL"} <= set(warnings(cli.apply("t", "stopped.jsonl")))


def test_a_column_that_dms_files_no_longer_have_warns(cli):
    cli.create(DEBEZIUM | dict(source=dict(format="dms", header=True), schema=[dict(name="id", type="long")]))
    cli.apply("t", cli.write("LOAD00000001.csv", "id,v,w\n1,a,x\n"))
    assert warnings(cli.apply("t", cli.write("20260102-000000000.csv", "Op,id,v\nU,1,b\n"))) == ["POSSIBLE_DROP"]


@pytest.mark.parametrize("scd_type", [1, 2])
def test_a_widened_integer_key_finds_its_rows_and_tombstones(cli, scd_type):
    def spec(key_type):
        columns = [dict(name="id", type=key_type), dict(name="seq", type="long"), dict(name="op", type="string")]
        return FLAT | dict(schema=columns, apply_as_deletes="op = 'D'", stored_as_scd_type=scd_type)

    def apply_events(name, *events):
        lines = [json.dumps(dict(id=key, seq=seq, op=op)) for key, seq, op in events]
        cli.apply("t", cli.write(name, "\n".join(lines)))

    cli.create(spec("integer"))
    apply_events("first.jsonl", (-1, 1, "U"), (1, 1, "U"), (2, 5, "D"))
    alter(cli, "-f", cli.write("wide.json", json.dumps(spec("long"))))
    apply_events("second.jsonl", (1, 2, "U"), (2, 3, "U"), (2**40, 1, "U"))
    for _ in range(2):
        current = [(row["id"], row["seq"]) for row in cli.rows("t") if row.get("__END_AT") is None]
        assert sorted(current) == [(-1, 1), (1, 2), (2**40, 1)]
        cli.run("verify", "t", "--index")
        cli.run("optimize", "t", "--full")
