"""Changes of the source that would give wrong rows either become events, or stop the table before its commit."""

import json

import duckdb
import pytest
from change_events import START_MS, mysql, pg, spec, values, warnings
from test_column_changes import DEBEZIUM, FLAT, accept, alter, change, ddl, source, statement, stopped


def row(pos, table="t", **values):
    return change(pos, **values)["payload"] | dict(source=source(pos, table))


def ids(cli):
    return [own["id"] for own in cli.rows("t") if own.get("__END_AT") is None]


@pytest.mark.core
def test_only_its_own_code_lets_a_stopped_table_continue(cli):
    cli.create(DEBEZIUM | dict(on_invalid="quarantine"))
    cli.apply("t", [row(1, id=1)])
    events = cli.write("events.jsonl", [ddl(2, "DROP PARTITION p0"), row(3, id=2)])
    assert "error[TABLE_WOULD_DIFFER]" in stopped(cli, events, "ROWS_REMAIN")
    cli.run("table", "acknowledge", "t")
    accept(cli, "KEY_EXTENDED")
    stopped(cli, events, "ROWS_REMAIN")
    assert "ROWS_REMAIN is accepted" in cli.run("table", "acknowledge", "t", "--code", "rows_remain").stderr
    assert (warnings(cli.apply("t", events)), ids(cli)) == (["ROWS_REMAIN"], [1, 2])


def test_a_node_stops_a_table_and_accepts_the_cause(serve):
    node = serve()
    node.create(DEBEZIUM)
    events = node.write("events.jsonl", [row(1, id=1), ddl(2, "TRUNCATE PARTITION p0")])
    stopped(node, events, "ROWS_REMAIN")
    accept(node, "ROWS_REMAIN")
    assert (warnings(node.apply("t", events)), ids(node)) == (["ROWS_REMAIN"], [1])


@pytest.mark.parametrize(
    "options, expected",
    [
        (dict(on_truncate="ignore"), [1, 2]),
        (dict(stored_as_scd_type=2, on_truncate="apply"), [2]),
        (dict(source=dict(format="debezium")), [2]),
        (dict(on_truncate="fail"), "TRUNCATE_REFUSED"),
        (dict(mode="append", keys=[]), "TRUNCATE_REFUSED"),
        (dict(sequence_by="id"), "ROWS_REMAIN"),
        (dict(source=dict(format="debezium", table="shop.*")), "ROWS_REMAIN"),
    ],
)
def test_a_truncate_in_ddl_follows_on_truncate(cli, options, expected):
    cli.create(DEBEZIUM | options)
    cli.apply("t", [row(1, id=1)])
    events = cli.write("events.jsonl", [statement(2, "truncate T"), row(3, id=2)])
    if isinstance(expected, str):
        assert expected in cli.fails("apply", "t", events)
    else:
        assert (warnings(cli.apply("t", events)), ids(cli)) == ([], expected)


@pytest.mark.parametrize("table", [None, "t"])
def test_ddl_about_other_tables_and_an_online_migration_remove_nothing(cli, table):
    cli.create(DEBEZIUM | dict(source=dict(format="debezium", table=table)))
    cli.apply("t", [row(1, id=1)])
    for pos, sql in enumerate(
        [
            "TRUNCATE archive.t",
            "RENAME TABLE t TO _t_old, _t_new TO t",
            "CREATE TABLE IF NOT EXISTS t (id int)",
            "DROP TABLE t",
            "ALTER TABLE _t_new RENAME TO t",
            "CREATE TABLE IF NOT EXISTS t (id int)",
        ],
        2,
    ):
        cli.apply("t", [statement(pos, sql)])
    assert ids(cli) == [1]


def test_a_truncate_in_ddl_removes_only_the_rows_of_its_tenant(cli):
    tenants = dict(format="debezium", table="shop.*", metadata_columns=dict(source_table="_source_table"))
    cli.create(DEBEZIUM | dict(keys=["_source_table", "id"], source=tenants))
    cli.apply("t", [row(1, "a", id=1), row(2, "b", id=2)])
    cli.apply("t", [statement(3, "CREATE OR REPLACE TABLE a (id int)", "a")])
    assert ids(cli) == [2]


@pytest.mark.parametrize("has_positions", [False, True])
def test_maxwell_needs_positions_to_follow_a_table_that_is_created_again(cli, has_positions):
    def message(pos, kind, **more):
        position = dict(position=f"bin.1:{pos}") if has_positions else {}
        return dict(database="shop", table="t", type=kind, ts=START_MS // 1000, xid=pos) | position | more

    cli.create(DEBEZIUM | dict(source=dict(format="maxwell", table="shop.t")))
    cli.apply("t", [message(1, "insert", data=dict(id=1))])
    events = [
        message(2, "table-drop", ts=START_MS, sql="DROP TABLE t"),
        message(3, "table-create", ts=START_MS, sql="CREATE TABLE t (id int)"),
        message(4, "insert", data=dict(id=2)),
    ]
    if has_positions:
        assert (warnings(cli.apply("t", events)), ids(cli)) == ([], [2])
    else:
        stopped(cli, events, "ROWS_REMAIN")


def keyed(pos, key, **values):
    return dict(topic="t", partition=0, offset=pos, key={name: values[name] for name in key}, value=row(pos, **values))


def test_a_primary_key_that_gains_a_column_stops_the_table(cli):
    cli.create(DEBEZIUM)
    cli.apply("t", [keyed(1, ["id"], id=1, line=1)])
    stopped(cli, [ddl(2, "DROP PRIMARY KEY, ADD PRIMARY KEY (id, line)")], "KEY_EXTENDED")
    events = [keyed(2, ["id"], id=2, line=1), keyed(3, ["id", "line"], id=1, line=2)]
    assert "column line" in stopped(cli, events, "KEY_EXTENDED")
    cli.create(DEBEZIUM | dict(name="latest"))
    assert warnings(cli.apply("latest", events[1:])) == [], "these keys were narrower from the start"


@pytest.mark.parametrize("table", [None, "t"])
def test_a_second_source_table_stops_the_table_until_it_is_listed(cli, table):
    cli.create(spec(source=dict(table=table)))
    cli.apply("t", [mysql("c", 1, "live", 10)])
    events = [mysql("c", 1, "archived", 20, db="archive")]
    assert "archive.t: its events follow those of shop.t" in stopped(cli, events, "SECOND_SOURCE")
    alter(cli, "-f", cli.write("both.json", json.dumps(spec(source=dict(table=["shop.t", "archive.t"])))))
    assert (warnings(cli.apply("t", events)), values(cli)) == ([], {1: "archived"})


@pytest.mark.parametrize("value", ["b", None])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_field_in_the_position_of_a_column_needs_a_decision(cli, value, is_renamed):
    cli.create(spec())
    cli.apply("t", [pg("c", 1, "a", None, 10)])
    events = [pg("c", 2, None, 10, 20) | dict(after=dict(id=2, w=value))]
    assert "--rename-column v w" in stopped(cli, events, "COLUMN_SPLIT")
    alter(cli, *(["--rename-column", "v", "w"] if is_renamed else ["--add-column", "w", "string"]))
    cli.apply("t", events)
    assert [own["w"] for own in cli.rows("t")] == ["a" if is_renamed else None, value]


def test_positions_are_those_of_the_latest_header(cli):
    cli.create(FLAT)
    for seq, header in enumerate(["a,b", "x,a,b", "x,a", "x,a,c"]):
        cli.apply("t", cli.write("rows.csv", f"id,seq,{header}\n1,{seq},{header}\n"))
    assert "--rename-column x y" in stopped(cli, cli.write("rows.csv", "id,seq,y,a,c\n1,9,y,a,c\n"), "COLUMN_SPLIT")


def test_json_fields_may_come_and_go_unless_they_are_respelled(cli):
    cli.create(FLAT)
    cli.apply("t", [dict(id=1, seq=1, user_id=7)])
    cli.apply("t", [dict(id=2, seq=1, note="a")])
    assert "--rename-column user_id userId" in stopped(cli, [dict(id=3, seq=1, userId=8)], "COLUMN_SPLIT")


def test_a_snapshot_with_a_renamed_column_replaces_all_rows(cli):
    cli.create(dict(name="t", keys=["id"], mode="snapshot"))
    for version, name in enumerate("ab"):
        cli.apply("t", cli.write("rows.csv", f"id,{name}\n1,x\n"), "--snapshot-version", version)
    assert cli.rows("t") == [dict(id=1, a=None, b="x")]


@pytest.mark.parametrize("remedy", ["exclude", "accept"])
def test_a_parquet_column_of_an_unknown_type_stops_a_new_table(cli, remedy):
    path = cli.cwd / "rows.parquet"
    duckdb.sql("SELECT 1 AS id, 1 AS seq, INTERVAL 1 MONTH AS odd").write_parquet(str(path))
    cli.create(FLAT)
    assert "except_column_list" in stopped(cli, path, "COLUMN_SKIPPED")
    if remedy == "accept":
        accept(cli, "COLUMN_SKIPPED")
    else:
        alter(cli, "-f", cli.write("t.json", json.dumps(FLAT | dict(except_column_list=["odd"]))))
    assert warnings(cli.apply("t", path)) == ["COLUMN_SKIPPED"] * (remedy == "accept")
    assert cli.rows("t") == [dict(id=1, seq=1)]
