"""The source's order breaks ties (R-T7 to R-T10), and corrects the dates of changes that waited for a lock."""

import json
import random

import pytest
from change_events import mysql, pg, records, spec, values, warnings

COLUMNS = dict(id="long", at="long", op="string", v="string")
FLAT = dict(
    name="t",
    schema=[dict(name=name, type=kind) for name, kind in COLUMNS.items()],
    keys=["id"],
    sequence_by="at",
    apply_as_deletes="op = 'D'",
)
KINDS = [{}, dict(delete_mode="soft"), dict(stored_as_scd_type=2)]


def row(key, op, v, at=5):
    return dict(id=key, at=at, op=op, v=v)


def current(cli, table="t"):
    rows = cli.rows(table)
    return {own["id"]: own["v"] for own in rows if not own.get("is_deleted") and own.get("__END_AT") is None}


def with_time(event, at):
    return event | {image: event[image] | dict(at=at) for image in ("before", "after") if event[image]}


def of_topic(events, first=0):
    """Whole records of one partition. An integer is a tombstone of that key."""
    keys = [own if isinstance(own, int) else (own["before"] or own["after"])["id"] for own in events]
    found = records([None if isinstance(own, int) else own for own in events], first)
    return [own | dict(key=dict(id=key)) for own, key in zip(found, keys, strict=True)]


@pytest.mark.core
@pytest.mark.parametrize("kind", KINDS)
def test_every_split_gives_the_last_state_of_the_source(cli, kind):
    histories = ["Upaid Uclosed", "Ua Da", "Ua D", "Unew Dold", "Ua Da Ub", "Da Ua", "Ua Ub Da", "Ua Ub Ua"]
    steps = [[(event[0], event[1:] or None) for event in history.split()] for history in histories]
    parts = [[row(key, *own[step]) for key, own in enumerate(steps) if step < len(own)] for step in range(3)]
    for table, batches in dict(whole=[sum(parts, [])], split=parts).items():
        cli.create(FLAT | kind | dict(name=table, tied_deletes="old_image"))
        codes = {code for batch in batches for code in warnings(cli.apply(table, batch))}
        assert (current(cli, table), codes) == ({0: "closed", 3: "new", 4: "b", 5: "a", 6: "b", 7: "a"}, {"TIES"})
    assert cli.rows("whole") == cli.rows("split")


@pytest.mark.parametrize("kind", KINDS)
def test_a_key_that_exceeds_memory_keeps_its_order(cli, kind):
    pick = random.Random(1)
    events = [row(1, pick.choice("UUUD"), pick.choice("ab") * 2000) for _ in range(6000)]
    events += [row(1, "U", "kept"), row(1, "D", "old image")]
    cli.create(FLAT | kind)
    cli.apply("t", events, env=dict(TIDEGATE_MEMORY="16MiB"))
    assert current(cli) == {1: "kept"}
    cli.apply("t", [*events, row(1, "D", "kept")], env=dict(TIDEGATE_MEMORY="16MiB"))
    assert current(cli) == {}


def test_a_default_or_a_directory_does_not_make_a_delete_an_old_image(cli):
    schema = [*FLAT["schema"][:-1], dict(name="v", type="string", default="new"), dict(name="day", type="long")]
    cli.create(FLAT | dict(schema=schema))
    cli.write("in/day=7/a.jsonl", [row(1, "U", "paid"), row(2, "U", "paid")])
    cli.write("in/day=8/a.jsonl", [dict(id=1, at=5, op="D")])
    assert (warnings(cli.json("apply", "t", "in")), current(cli)) == ([], {2: "paid"})


@pytest.mark.parametrize("kind", KINDS)
def test_a_replayed_reject_loses_its_ties(cli, kind):
    table = FLAT | kind | dict(on_invalid="quarantine")
    cli.create(table | dict(expectations=[dict(name="known", expect="v <> 'bad'", on_violation="quarantine")]))
    cli.apply("t", [row(key, "U", "bad") for key in (1, 2, 3)] + [row(1, "U", "good"), row(2, "D", None)])
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(table))
    assert (cli.json("rejects", "replay", "t")["ties"], current(cli)) == (2, {1: "good", 3: "bad"})


def test_log_positions_and_offsets_precede_the_order_of_records(cli):
    cli.create(spec(columns=dict(id="long", at="long", v="string"), sequence_by="at"))
    cli.apply("t", [with_time(mysql("u", 1, v, pos), 5) for v, pos in (("later", 20), ("z", 10))])
    cli.apply("t", of_topic([with_time(mysql("u", 2, v, 30), 5) for v in ("z", "later")])[::-1])
    assert values(cli) == {1: "later", 2: "later"}


def test_a_filler_sequence_deletes_in_a_partition_and_is_invalid_in_a_file(cli):
    cli.create(spec(columns=dict(id="long", at="long", v="string"), sequence_by="at"))
    inserts = [with_time(pg("c", key, "a", 10, 20 + key), 5) for key in (1, 2, 3, 4)]
    cli.apply("t", of_topic(inserts))
    delete = with_time(pg("d", 1, "", 30, 40), 0)
    assert "REPLICA IDENTITY FULL" in cli.fails("apply", "t", cli.write("delete.jsonl", [delete]))
    # Compaction has left only the tombstone of key 2.
    cli.apply("t", of_topic([delete, 1, 2, with_time(pg("d", 3, "other", 40, 50), 5)], first=4))
    assert values(cli) == {4: "a"}


# The value beside the zero is either the row's own, or the default of its column.
@pytest.mark.parametrize("stored", [0, 5])
def test_a_delete_with_a_zero_sequence_and_other_values_deletes_in_a_file(cli, stored):
    cli.create(spec(columns=dict(id="long", at="long", v="string"), sequence_by="at"))
    inserts = [with_time(pg("c", key, "a", 10, 20 + key), stored) for key in (1, 2, 3)]
    deletes = [with_time(pg("d", key, "a", 30, 40 + key), 0) for key in (1, 2)]
    cli.apply("t", [*inserts, deletes[0]])
    cli.apply("t", deletes[1:])
    assert values(cli) == {3: "a"}


@pytest.mark.parametrize("name", ["maxwell", "canal"])
@pytest.mark.parametrize("cut", [1, 2, 3, 4, 7])
def test_a_partition_orders_a_change_that_waited_for_a_lock(cli, name, cut):
    def change(time, v):
        if name == "canal":
            return dict(table="t", type="INSERT", es=time, id=1, data=[dict(id=1, v=v)])
        return dict(database="d", table="t", type="insert", ts=time, xid=time, commit=True, data=dict(id=1, v=v))

    cli.create(spec(source=dict(format=name)))
    changes = [change(1, "a"), change(3, "b"), change(2, "c")]
    # The producer then restarts and resends everything.
    stream = records([*changes, *changes, change(4, "d")])
    for batch in filter(None, [stream[:cut], stream[cut:6]]):
        assert "MISORDERED" not in warnings(cli.apply("t", batch))
        if (last := batch[-1]["offset"]) in (2, 5, 6):
            assert values(cli) == {1: "d" if last == 6 else "c"}
