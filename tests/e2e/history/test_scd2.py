"""SCD type 2 tables through the command line."""

import json
import random
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest


def spec(sequence="long", **fields):
    types = {"id": "long", "seq": sequence, "op": "string", "v": "string", "note": "string"}
    return {
        "name": "t",
        "schema": [{"name": name, "type": kind} for name, kind in types.items()],
        "keys": ["id"],
        "sequence_by": "seq",
        "apply_as_deletes": "op = 'D'",
        "except_column_list": ["seq", "op"],
        "stored_as_scd_type": 2,
    } | fields


def event(seq, v=None, note=None, key=1, op="U"):
    return {"id": key, "seq": seq, "op": op, "v": v, "note": note}


def versions(cli, *args):
    return [tuple(row.values()) for row in cli.rows("t", *args)]


def counts(result):
    return result["inserted"], result["updated"], result["deleted"]


@pytest.mark.core
def test_renamed_bounds_current_flag_and_open_end(any_cli, other_readers):
    names = {"start": "valid_from", "end": "valid_to", "current": "is_current", "open_end": 999}
    any_cli.create(spec(history_columns=names, partition_by=["is_current"]))
    any_cli.apply("t", [event(10, "a"), event(30, "c")])
    any_cli.apply("t", [event(20, "b")])
    expected = [(1, "a", None, 10, 20, False), (1, "b", None, 20, 30, False), (1, "c", None, 30, 999, True)]
    assert versions(any_cli) == expected
    assert versions(any_cli, "--as-of", 9) == []
    assert versions(any_cli, "--as-of", 20) == [expected[1]]
    assert versions(any_cli, "--as-of", 5000, "--where", "v = 'a' OR v = 'c'") == [expected[2]]
    for reader, rows in other_readers(any_cli.location("t")).items():
        assert sorted(rows, key=lambda row: row["valid_from"]) == any_cli.rows("t"), reader


@pytest.mark.parametrize(
    "kind, first, between, second",
    [
        ("timestamp", "2026-01-01T10:00:00Z", "2026-01-02", "2026-01-03T12:00:00+02:00"),
        ("timestamp_ntz", "2026-01-01 10:00:00", "2026-01-02", "9000-01-03 12:00:00"),
        ("date", "2026-01-01", "2026-01-02", "2026-01-03"),
        ("decimal(30,2)", "1.5", "1234567890123456789012.01", "1234567890123456789012.02"),
        ("double", -1.5, -0.1, 0.1),
        ("string", "1", "2", "it's"),
    ],
)
def test_as_of_takes_the_type_of_the_sequence(cli, kind, first, between, second):
    cli.create(spec(kind))
    cli.apply("t", [event(first, "a"), event(second, "b")])
    assert versions(cli, "--as-of", between, "--columns", "v") == [("a",)]
    assert versions(cli, "--as-of", second, "--columns", "v") == [("b",)]


def test_as_of_a_struct_treats_omitted_members_as_greatest(cli):
    cli.create(spec(sequence_by=["seq", "note"]))
    cli.apply("t", [event(1, "a"), event(1, "b", "x"), event(2, "c", "x")])
    for value, expected in [('{"seq":1,"note":"w"}', "a"), ('{"seq":1}', "b"), ("2", "c")]:
        assert versions(cli, "--as-of", value, "--columns", "v") == [(expected,)]
    assert "expected a value of type struct" in cli.fails("read", "t", "--as-of", '{"nope":1}', code=2)


@pytest.mark.parametrize(
    "fields, message",
    [
        ({"history_columns": {"start": "V"}}, "RESERVED_COLUMN"),
        ({"history_columns": {"start": "x", "end": "X"}}, "used twice"),
        ({"history_columns": {"open_end": "never"}}, "expected a value of type long"),
        ({"history_columns": {"start_time": "a", "end_time": "b"}}, "require a CDC format"),
    ],
)
def test_invalid_history_columns_are_rejected(cli, fields, message):
    assert message in cli.fails("table", "create", "-f", "-", stdin=json.dumps(spec(**fields)), code=2)


def test_hidden_events_survive_maintenance_a_lost_index_and_adopt(cli):
    cli.create(spec(track_history_column_list=["v"], deleted_file_retention="0s"))
    for seq in (10, 20, 30, 40):
        cli.apply("t", [event(seq, "a", f"n{seq}"), event(seq, key=2, op="D")])
    cli.run("optimize", "t")
    cli.run("vacuum", "t")
    location = cli.location("t")
    shutil.rmtree(Path(location) / "_tidegate" / "index")
    shutil.rmtree(cli.cwd / "data" / "raft")
    cli.run("table", "adopt", location)
    cli.apply("t", [event(25, "b"), event(25, "x", key=2)])
    assert versions(cli) == [
        (1, "a", "n20", 10, 25),
        (1, "b", None, 25, 30),
        (1, "a", "n40", 30, None),
        (2, "x", None, 25, 30),
    ]
    cli.run("verify", "t", "--index")


def test_an_in_order_event_does_not_read_older_records(cli):
    cli.create(spec(maintenance="manual", track_history_column_list=["v"]))
    cli.apply("t", [event(seq, str(seq // 3)) for seq in range(30)])
    location = Path(cli.location("t"))
    older = [*location.glob("*.parquet"), *location.glob("_tidegate/state/*")]
    cli.apply("t", [event(100, "x")])
    for path in older:
        path.write_bytes(b"unreadable")
    assert len(older) == 2
    assert counts(cli.apply("t", [event(101, "y")])) == (1, 1, 0)


def test_a_late_value_flows_through_a_history_larger_than_memory(cli):
    cli.create(spec(ignore_null_updates=True, change_data_feed=True))
    small = ("--memory", "1MiB")
    assert counts(cli.apply("t", [event(2 * n, str(n)) for n in range(6000)], *small)) == (6000, 0, 0)
    assert counts(cli.apply("t", [event(7, "late")], *small)) == (1, 1, 0)
    assert counts(cli.apply("t", [event(1, note="x")], *small)) == (1, 6001, 0)
    rows = versions(cli)
    assert [row[2] for row in rows] == [None] + ["x"] * 6001
    assert [row[4] for row in rows] == [row[3] for row in rows[1:]] + [None]


def debezium(lsn, op, key=None, v=None, body=None):
    row = {"id": key, "v": v, "body": body}
    source = {"connector": "postgresql", "schema": "s", "table": "t", "lsn": lsn, "ts_ms": lsn * 1000}
    return {"op": op, "source": source, "before": row if op == "d" else None, "after": row if op == "u" else None}


def debezium_spec(**fields):
    types = {"id": "long", "v": "string", "body": "string"}
    schema = [{"name": name, "type": kind} for name, kind in types.items()]
    return {"name": "t", "schema": schema, "keys": ["id"], "source": {"format": "debezium"}} | fields


UNAVAILABLE = "__debezium_unavailable_value"


def replay(events):
    """The versions of a stream that is applied one event at a time, in order."""
    closed, current = [], {}
    for own in events:
        lsn, row = own["source"]["lsn"], own["after"]
        if row:
            old = current.get(row["id"], (None,) * 4)
            new = (row["id"], row["v"], old[2] if row["body"] == UNAVAILABLE else row["body"], lsn)
            if new[:3] == old[:3]:
                continue
        for key in list(current) if own["op"] == "t" else {(row or own["before"])["id"]} & current.keys():
            closed.append((*current.pop(key), lsn))
        if row:
            current[row["id"]] = new
    return sorted(closed + [(*row, None) for row in current.values()], key=lambda row: (row[0], row[3]))


@pytest.mark.parametrize("seed", range(3))
def test_truncates_unavailable_values_and_commit_times_in_any_order(cli, seed):
    dice = random.Random(seed)
    operations = dice.choices("udt", [40, 6, 1], k=300)
    bodies = ["x", "y"] + [UNAVAILABLE] * 6
    events = [
        debezium(lsn, op, dice.randrange(20), dice.choice("aab"), dice.choice(bodies))
        for lsn, op in enumerate(operations, 1)
    ]
    names = {"start_time": "valid_from", "end_time": "valid_to", "open_end": "9999-12-31"}
    cli.create(debezium_spec(stored_as_scd_type=2, on_truncate="apply", history_columns=names))
    shuffled = events + dice.sample(events, 30)
    dice.shuffle(shuffled)
    for part in range(11):
        cli.apply("t", shuffled[part::11])

    def time(lsn):
        moment = datetime.fromtimestamp(lsn, UTC) if lsn else datetime(9999, 12, 31)
        return moment.strftime("%Y-%m-%dT%H:%M:%S.000000Z")

    expected = [(*row[:3], time(row[3]), time(row[4])) for row in replay(events)]
    columns = ("--columns", "id,v,body,valid_from,valid_to")
    assert versions(cli, *columns) == expected
    for moment in (time(150), '{"lsn":150}'):
        assert versions(cli, "--as-of", moment, *columns) == [row for row in expected if row[3] <= time(150) < row[4]]
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("scd", [1, 2])
def test_a_debezium_table_is_resynced_from_a_csv_dump(cli, scd):
    cli.create(debezium_spec(stored_as_scd_type=scd))
    cli.apply("t", [debezium(10, "u", 1, "a"), debezium(11, "u", 2, "b"), debezium(12, "u", 3, "c")])
    cli.apply("t", cli.write("dump.csv", "id,v,body\n1,a,\n3,z,\n"), "--snapshot-position", '{"lsn":50}')
    cli.apply("t", [debezium(40, "u", 2, "late"), debezium(50, "u", 3, "d")])
    assert [row[:2] for row in versions(cli) if scd == 1 or row[4] is None] == [(1, "a"), (3, "d")]


@pytest.mark.parametrize("scd", [1, 2])
def test_an_old_partial_update_does_not_return_after_a_purge(cli, scd):
    cli.create(spec(stored_as_scd_type=scd, ignore_null_updates=True, tombstone_retention="1h"))
    later = {"TIDEGATE_CLOCK": "4000100000"}
    cli.apply("t", [event(20, op="D")], env={"TIDEGATE_CLOCK": "4000000000"})
    cli.apply("t", [event(30, "new")], env=later)
    cli.apply("t", [event(10, "old", "deleted long ago")], env=later)
    assert versions(cli, "--columns", "v,note") == [("new", None)]


@pytest.mark.parametrize("scd", [1, 2])
def test_chains_of_key_changes_carry_values_across_windows(cli, scd):
    cli.create(debezium_spec(stored_as_scd_type=scd))
    cli.apply("t", [debezium(1 + key, "u", key, "v", f"{key:01000}") for key in range(200)])
    moves = [(key + step, key + step + 1) for step in range(2) for key in reversed(range(200))]
    events = [
        debezium(lsn, "u", new, "v", UNAVAILABLE) | {"before": {"id": old}} for lsn, (old, new) in enumerate(moves, 500)
    ]
    assert cli.apply("t", events, "--memory", "1MiB")["unresolved"] == 0
    current = [(row[0], int(row[2])) for row in versions(cli) if scd == 1 or row[4] is None]
    assert current == [(key + 2, key) for key in range(200)]


@pytest.mark.core
def test_the_demo_shows_history_and_a_point_in_time(cli):
    history, rest = cli.run("demo").stdout.split("SCD type 2")[1].split("The customers as of")
    assert "Mumbai" in history and "Platinum" in history
    assert "Bangalore" in rest and "C104" in rest and "Platinum" not in rest


def test_hidden_events_follow_schema_changes_and_a_restore(cli):
    table = spec(track_history_column_list=["v"], schema_evolution="widen_types")
    table["schema"][-1]["type"] = "struct<a:long>"
    table["schema"].append({"name": "n", "type": "integer"})
    cli.create(table)
    cli.apply("t", [event(seq, "a", {"a": seq}) | {"n": seq} for seq in (10, 30)])
    cli.apply("t", [event(15, "wrong"), event(40, op="D")])
    cli.run("restore", "t", "--version", 1)
    cli.apply("t", [event(20, "b", {"a": 20, "b": "x"}) | {"n": 2**40, "added": "y"}])
    assert versions(cli) == [
        (1, "a", {"a": 10, "b": None}, 10, None, 10, 20),
        (1, "b", {"a": 20, "b": "x"}, 2**40, "y", 20, 30),
        (1, "a", {"a": 30, "b": None}, 30, None, 30, None),
    ]
    assert cli.json("explain", "t", "--key", 1)["sequence"] == 30
    cli.run("verify", "t", "--index")


def test_a_second_connector_snapshot_closes_only_the_missing_keys(cli):
    def snapshot(lsn, keys):
        for key in keys:
            row = debezium(lsn, "u", key, "a") | {"op": "r"}
            row["source"] |= {"snapshot": "last" if key == keys[-1] else "true", "sequence": f'[null,"{lsn}"]'}
            cli.apply("t", [row])

    source = {"format": "debezium", "on_resnapshot": "sync"}
    cli.create(debezium_spec(stored_as_scd_type=2, source=source, history_columns={"start_time": "s", "end_time": "e"}))
    snapshot(10, [1, 2, 3])
    snapshot(50, [1, 3])
    start, end = "1970-01-01T00:00:10.000000Z", "1970-01-01T00:00:50.000000Z"
    assert versions(cli, "--columns", "id,s,e") == [(1, start, None), (2, start, end), (3, start, None)]


def test_a_tracked_column_that_never_arrives_is_reported(cli):
    cli.create(debezium_spec(stored_as_scd_type=2, track_history_column_list=["vv"]))
    warnings = cli.apply("t", [debezium(1, "u", 1, "a")])["warnings"]
    assert [(own["code"], own["column"]) for own in warnings] == [("UNKNOWN_TRACKED_COLUMN", "vv")]
