"""Order where a position is not enough: open transactions, shared positions, restarts and second snapshots."""

import json
import re
import tarfile
from pathlib import Path

import pytest
from change_events import DAY, event, mysql, pg, records, snapshot, spec, values, warnings

OPEN = {
    "initial": (snapshot({1: "old", 2: "old"}, 500), None),
    "incremental": ([pg("r", key, "old", 500, 500, snapshot="incremental") for key in (1, 2)], 500),
    "blocking": ([pg("r", key, "old", 390, 500) for key in (1, 2)], 390),
}


@pytest.mark.parametrize("kind", OPEN)
@pytest.mark.parametrize("order", ["together", "snapshot first", "changes first"])
def test_a_transaction_open_during_a_snapshot_wins(cli, kind, order):
    rows, commit = OPEN[kind]
    changes = [pg("u", 1, "z", commit, 400), pg("u", 1, "new", commit, 410), pg("d", 2, None, commit, 420)]
    batches = {"together": [changes + rows], "snapshot first": [rows, changes], "changes first": [changes, rows]}
    cli.create(spec())
    for batch in batches[order]:
        cli.apply("t", batch)
    assert values(cli) == {1: "new"}
    assert cli.apply("t", rows + changes)["updated"] == 0


@pytest.mark.core
def test_a_snapshot_row_beats_changes_committed_before_it(cli):
    cli.create(spec())
    cli.apply("t", [pg("r", 1, "a", 500, 500, snapshot="incremental")])
    assert cli.apply("t", [pg("u", 1, "z", 300, 400)])["watermark"] == dict(lsn=500, rank=0)
    assert values(cli) == {1: "a"}


def transaction(**source):
    steps = [("c", 1, "z", None), ("u", 1, "a", "z"), ("u", 1, "z", "a"), ("u", 1, "a", "z")]
    return [event(op, key, v, old=old, **source) for op, key, v, old in steps + [(op, 2, "x", None) for op in "cd"]]


MYSQL = dict(connector="mysql", file="bin.000001", pos=4, row=0)
ORACLE = dict(connector="oracle", scn="5", commit_scn="6")
SQLSERVER = dict(connector="sqlserver", commit_lsn="00000001:00000002:0003", change_lsn="00000001:00000002:0001")


@pytest.mark.parametrize("source", [MYSQL, ORACLE, SQLSERVER], ids=lambda source: source["connector"])
def test_the_last_change_at_one_position_wins_and_a_redelivery_changes_nothing(cli, source):
    cli.create(spec())
    events = transaction(**source)
    cli.apply("t", records(events)[::-1])
    for offset, again in [(100, events), (200, events[:1])]:
        result = cli.apply("t", records(again, offset))
        assert (result["inserted"], result["updated"], values(cli)) == (0, 0, {1: "a"})


@pytest.mark.parametrize("name", ["part-{}.jsonl", "same-name.jsonl"])
def test_a_transaction_spans_batches(cli, name):
    cli.create(spec())
    for number, change in enumerate(transaction(**MYSQL), 7):
        cli.apply("t", cli.write(name.format(number), [change]), "--force")
    assert values(cli) == {1: "a"}


def test_offsets_order_a_transaction_across_reversed_batches(cli):
    cli.create(spec())
    for record in records(transaction(**MYSQL)[:2])[::-1]:
        cli.apply("t", [record])
    assert values(cli) == {1: "a"}


def test_row_numbers_restart_after_a_large_statement(cli):
    cli.create(spec())
    cli.apply("t", [mysql("u", key, "z", 4, row=key) for key in range(400)])
    cli.apply("t", [mysql("u", 100, "a", 4)])
    assert values(cli)[100] == "a"


def test_distinct_positions_do_not_depend_on_the_stream(cli):
    cli.create(spec())
    events = [mysql("u", 0, "a", 4, row=1), mysql("u", 0, "z", 4)] + [mysql("c", n, "x", 9 + n) for n in range(1, 400)]
    cli.apply("t", events)
    assert cli.apply("t", records(events[2:]))["duplicates"] == 399
    assert values(cli)[0] == "a"


def test_oracle_orders_by_rs_id_then_ssn(cli):
    cli.create(spec())
    steps = [("a", 2, 1), ("y", 2, 0), ("z", 1, 9)]
    cli.apply("t", [event("u", 1, v, rs_id=f"0x00001f.0000000{n}.0010", ssn=ssn, **ORACLE) for v, n, ssn in steps])
    assert values(cli) == {1: "a"}


CHANGE_AT = {
    "postgresql": lambda key, v, n, at: pg("u", key, v, n * 100, n * 100 + 8, at=at),
    "mysql": lambda key, v, n, at: mysql("u", key, v, 4, file=n, at=at),
    "oracle": lambda key, v, n, at: event("u", key, v, at, connector="oracle", scn=str(n)),
    "sqlserver": lambda key, v, n, at: event(
        "u", key, v, at, connector="sqlserver", commit_lsn=f"{n:08x}:00000001:0001"
    ),
}


@pytest.mark.parametrize("connector", CHANGE_AT)
def test_a_restarted_log_fails_until_a_new_epoch(cli, connector):
    change = CHANGE_AT[connector]
    cli.create(spec())
    old = [change(1, "z", 80, 0), change(2, "z", 90, 60)]
    cli.apply("t", old)
    batch = cli.write("failover.jsonl", [change(1, "tail", 95, 90), change(1, "new", 2, DAY)])
    error = cli.fails("apply", "t", batch)
    assert "error[SOURCE_RESET]" in error and values(cli) == {1: "z", 2: "z"}
    cli.run(*re.search("`tidegate (.*?)`", error)[1].split())
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec()))
    assert cli.apply("t", batch)["watermark"]["epoch"] == 1
    cli.apply("t", [*old, change(1, "delayed", 99, 120), change(2, "new", 3, DAY + 1)])
    assert values(cli) == {1: "new", 2: "new"}


def test_a_new_server_with_a_snapshot(any_cli):
    any_cli.create(spec(source=dict(on_resnapshot="sync")))
    old = snapshot({1: "z", 2: "z"}, 9000)
    any_cli.apply("t", old)
    batch = any_cli.write("new.jsonl", snapshot({1: "a"}, 100, at=5))
    assert "SOURCE_RESET" in any_cli.fails("apply", "t", batch)
    any_cli.run("table", "new-epoch", "t")
    any_cli.apply("t", batch)
    any_cli.apply("t", old, "--force")
    assert values(any_cli) == {1: "a"}


@pytest.mark.parametrize(
    "first, second",
    [
        (pg("u", 1, "a", 800, 900), pg("u", 2, "b", 800, 100, at=DAY)),
        (
            event("u", 1, "a", connector="postgresql", lsn=900),
            event("u", 2, "b", 3600, connector="postgresql", lsn=100),
        ),
        (mysql("u", 1, "a", 100, at=DAY), mysql("u", 2, "b", 900)),
    ],
)
def test_a_long_transaction_is_not_a_restart(cli, first, second):
    cli.create(spec())
    for batch in [first], [second], [first, second]:
        cli.apply("t", batch)
    assert values(cli) == {1: "a", 2: "b"}


FIRST = [*snapshot({1: "a", 2: "b"}, 100), pg("c", 3, "z", None, 150, at=1)]
SECOND = snapshot({1: "a", 3: "c"}, 500, at=60)


def test_a_second_snapshot_needs_a_policy(cli):
    cli.create(spec())
    cli.apply("t", FIRST)
    assert re.search(r"RESNAPSHOT.*\n.*sync.*upsert", cli.fails("apply", "t", cli.write("second.jsonl", SECOND)))
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec(source=dict(on_resnapshot="upsert"))))
    cli.apply("t", SECOND + FIRST)
    assert values(cli) == {1: "a", 2: "b", 3: "c"}


@pytest.mark.core
def test_sync_deletes_once_the_snapshot_is_complete(cli):
    cli.create(spec(source=dict(on_resnapshot="sync"), on_truncate="ignore"))
    cli.apply("t", FIRST)
    assert warnings(cli.apply("t", SECOND[:1])) == ["RESNAPSHOT"]
    assert cli.apply("t", SECOND[1:])["deleted"] == 1
    cli.apply("t", [pg("c", 4, "open", None, 490, at=61), *FIRST])
    assert values(cli) == {1: "a", 3: "c", 4: "open"}


def test_sync_does_not_depend_on_the_order_of_snapshots(cli):
    cli.create(spec(source=dict(on_resnapshot="sync")))
    cli.apply("t", SECOND)
    cli.apply("t", FIRST)
    assert values(cli) == {1: "a", 3: "c"}


def test_sync_does_not_double_an_append_table(cli):
    cli.create(spec(source=dict(on_resnapshot="sync"), mode="append"))
    for batch in FIRST, SECOND, FIRST, SECOND:
        cli.apply("t", cli.write("events.jsonl", batch), "--force")
    assert sorted(row["v"] for row in cli.rows("t")) == ["a", "c"]


def test_sync_closes_only_changed_versions(cli):
    cli.create(spec(source=dict(on_resnapshot="sync"), stored_as_scd_type=2))
    for batch in FIRST, SECOND[:1], SECOND[1:]:
        cli.apply("t", batch)
    versions = [(row["v"], row["__END_AT"] and row["__END_AT"]["lsn"]) for row in cli.rows("t")]
    assert versions == [("a", None), ("b", 500), ("z", 500), ("c", None)]


def test_a_second_mysql_snapshot_warns(cli):
    cli.create(spec())
    assert warnings(cli.apply("t", [mysql("r", 1, "z", 4), mysql("r", 2, "z", 4)])) == []
    assert warnings(cli.apply("t", [mysql("r", 1, "a", 90, at=60, snapshot="last")])) == ["RESNAPSHOT"]
    assert values(cli) == {1: "a", 2: "z"}


@pytest.fixture
def released(cli):
    """Adopts a table that make_released_tables.py wrote."""
    with tarfile.open(Path(__file__).with_name("released-tables.tar.xz")) as archive:
        archive.extractall(cli.cwd / "data")
    return lambda table: cli.run("table", "adopt", cli.cwd / "data/lake" / table)


@pytest.mark.parametrize("table", ["hard", "soft"])
def test_a_released_postgres_table_gets_the_corrected_order(cli, released, other_readers, table):
    released(table)
    cli.apply(table, [pg("u", 1, "open", None, 400), pg("u", 2, "open", 510, 410), pg("u", 3, "late", 520, 530)])
    for rows in cli.rows(table), *other_readers(cli.location(table)).values():
        assert {row["id"]: row["v"] for row in rows if not row.get("is_deleted")} == {1: "open", 2: "open"}
    assert "RESNAPSHOT" in cli.fails("apply", table, cli.write("second.jsonl", snapshot({1: "a"}, 900, at=60)))
    assert cli.json("changes", table, "--from", 0)
    cli.run("optimize", table, "--full")
    cli.run("verify", table, "--index")


def test_a_released_append_table_keeps_its_row_identities(cli, released):
    released("appended")
    assert cli.apply("appended", [pg("c", 1, "a", 500, 400), pg("c", 2, "b", 500, 410)])["inserted"] == 1


def test_a_released_mysql_table_gets_the_corrected_order(cli, released):
    released("binlog")
    cli.apply("binlog", transaction(**MYSQL)[1:])
    assert values(cli, "binlog") == {1: "a"}
