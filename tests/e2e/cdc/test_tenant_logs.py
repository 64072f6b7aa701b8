"""Each source table of a merged table has its own snapshots, positions and columns."""

import json

import pytest
from change_events import DAY, mysql, pg, snapshot
from test_column_changes import accept, change, ddl, stopped

SOURCE = {"format": "debezium", "table": "*.t", "metadata_columns": {"source_table": "_source_table"}}
MERGED = {"name": "t", "keys": ["_source_table", "id"], "source": SOURCE}
MODES = {
    "current": MERGED,
    "history": MERGED | {"stored_as_scd_type": 2},
    "append": MERGED | {"keys": [], "mode": "append"},
}


def of(tenant, *events):
    """The events, as those of a tenant's database."""
    for event in events:
        event.get("payload", event)["source"]["db"] = tenant
        if "ddl" in event:
            event["databaseName"] = tenant
    return list(events)


def current(cli, column="v"):
    rows = [row for row in cli.json("read", "t") if not row.get("__END_AT")]
    return sorted((row["_source_table"].partition(".")[0], row["id"], row[column]) for row in rows)


def alter(cli, spec, **source):
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec | {"source": SOURCE | source}))


@pytest.mark.parametrize("mode", [pytest.param("current", marks=pytest.mark.core), "history", "append"])
def test_a_snapshot_replaces_only_the_rows_of_its_tenant(any_cli, mode):
    cli = any_cli
    cli.create(MODES[mode])
    cli.apply("t", of("a", *snapshot({1: "a", 2: "a"}, 9000), pg("c", 3, "a", 9000, 9100, at=5)))
    cli.apply("t", of("b", *snapshot({1: "b", 2: "b"}, 100, at=DAY)))
    first = [("a", 1, "a"), ("a", 2, "a"), ("a", 3, "a")]
    assert current(cli) == [*first, ("b", 1, "b"), ("b", 2, "b")]

    for lsn, rows in (200, {2: "again"}), (300, {4: "third"}):
        file = cli.write(f"{lsn}.jsonl", of("b", *snapshot(rows, lsn, at=DAY + lsn)))
        if lsn == 200:
            assert "`source.on_resnapshot: sync` to delete the rows of b.public.t that" in cli.fails("apply", "t", file)
            alter(cli, MODES[mode], on_resnapshot="sync")
        for options in (), ("--force",):
            cli.apply("t", file, *options)
            assert current(cli) == [*first, *(("b", key, value) for key, value in rows.items())]
    cli.run("verify", "t")


@pytest.mark.core
def test_tenants_have_separate_binlogs_and_one_fails_over(cli):
    cli.create(MERGED)
    for at in 0, DAY, 2 * DAY:
        cli.apply("t", of("a", mysql("u", 1, f"a{at}", 4 + at, file=900, at=at)))
        cli.apply("t", of("b", mysql("u", 1, f"b{at}", 4 + at, file=50, at=at + DAY // 2)))

    moved = cli.write("moved.jsonl", of("b", mysql("u", 1, "moved", 4, file=1, at=4 * DAY)))
    assert "source positions of b.t went back" in cli.fails("apply", "t", moved)
    cli.run("table", "new-epoch", "t")
    cli.apply("t", moved)
    cli.apply("t", of("a", mysql("u", 1, "stayed", 4, file=901, at=5 * DAY)))
    cli.apply("t", of("b", mysql("u", 2, "moved", 9, file=1, at=6 * DAY)))
    assert current(cli) == [("a", 1, "stayed"), ("b", 1, "moved"), ("b", 2, "moved")]


@pytest.mark.parametrize("mode", ["current", "history"])
def test_a_dump_resyncs_only_the_tenants_that_it_has(cli, mode):
    cli.create(MODES[mode])
    cli.apply("t", [*of("a", mysql("c", 1, "a", 10)), *of("b", mysql("c", 1, "b", 11), mysql("c", 2, "b", 12))])
    position = json.dumps(cli.json("table", "describe", "t")["watermark"] | {"pos": 20})
    cli.apply("t", [{"_source_table": "b.t", "id": 2, "v": "dumped"}], "--snapshot-position", position)
    cli.apply("t", [*of("a", mysql("c", 3, "late", 15)), *of("b", mysql("c", 3, "late", 15))])
    assert current(cli) == [("a", 1, "a"), ("a", 3, "late"), ("b", 2, "dumped")]


@pytest.mark.parametrize("has_statements", [False, True])
def test_tenants_add_a_column_with_one_default_at_different_times(cli, has_statements):
    def add(tenant, pos, default):
        if has_statements:
            return of(tenant, ddl(pos, f"ADD n int DEFAULT {default}"), change(pos + 1, id=2, n=1)["payload"])
        return of(tenant, change(pos + 1, id=2, n=1, fields={"n": {"default": default}}))

    cli.create(MERGED)
    cli.apply("t", [event for tenant in "abc" for event in of(tenant, change(1, id=1))])
    cli.apply("t", add("a", 10, 7))
    cli.apply("t", add("b", 20, 7))
    assert current(cli, "n")[:4] == [("a", 1, 7), ("a", 2, 1), ("b", 1, 7), ("b", 2, 1)]

    assert "c.t added it with another default" in stopped(cli, add("c", 30, 8), "STALE_VALUES")
    accept(cli, "STALE_VALUES")
    cli.apply("t", "stopped.jsonl")
    alter(cli, MERGED, on_resnapshot="sync")
    rows = [change(40, "r", id=1, n=8), change(40, "r", id=2, n=1)]
    for row, mark in zip(rows, ["true", "last"], strict=True):
        row["payload"]["source"]["snapshot"] = mark
    cli.apply("t", of("c", *rows))
    assert current(cli, "n") == [("a", 1, 7), ("a", 2, 1), ("b", 1, 7), ("b", 2, 1), ("c", 1, 8), ("c", 2, 1)]


def test_a_dump_needs_a_position_of_its_own_tenant(cli):
    cli.create(MERGED)
    cli.apply("t", [*of("a", pg("c", 1, "a", 9000, 9100)), *of("b", pg("c", 1, "b", 100, 150))])
    dump = cli.write("dump.jsonl", [{"_source_table": "b.public.t", "id": 2, "v": "dumped"}])
    watermark = json.dumps(cli.json("table", "describe", "t")["watermark"])
    assert "read the position from the database" in cli.fails(
        "apply", "t", dump, "--snapshot-position", watermark, code=2
    )
    cli.apply("t", dump, "--snapshot-position", '{"lsn": 170}')
    cli.apply("t", of("b", pg("c", 3, "later", 200, 250, at=5)))
    assert current(cli) == [("a", 1, "a"), ("b", 2, "dumped"), ("b", 3, "later")]


def test_shards_without_their_names_keep_a_column_that_only_some_have(cli):
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "debezium", "table": "*.t", "on_reset": "ignore"}})
    for key, (shard, row) in enumerate([("a", {"note": "kept"}), ("b", {}), ("a", {"note": "new"})], 1):
        [event] = of(shard, pg("c", key, None, key * 10, key * 10 + 5))
        event["after"] |= row
        cli.apply("t", [event])
    assert [row["note"] for row in cli.rows("t")] == ["kept", None, "new"]


def test_the_first_batch_has_the_snapshots_of_two_tenants(cli):
    cli.create(MERGED)
    first = [*snapshot({1: "a"}, 9000), pg("c", 2, "a", 9000, 9100, at=5)]
    cli.apply("t", [*of("a", *first), *of("b", *snapshot({1: "b"}, 9500, at=DAY))])
    assert current(cli) == [("a", 1, "a"), ("a", 2, "a"), ("b", 1, "b")]
