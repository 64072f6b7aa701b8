"""Earlier versions of a row reveal that a hidden column has taken the name of a similar, stored one."""

from collections.abc import Iterable

import pytest
from erasure_rig import files_below, holders
from hidden_rig import MARKER, SECRET, debezium, hashed

TABLE = {"name": "t", "keys": ["id"], "mask": {"phone": "hash"}, "mask_secret": "env:MASK"}
FLAT = TABLE | {"sequence_by": "seq"}
LENIENT = {"properties": {"hiddenColumns.strict": "false"}}


@pytest.fixture(autouse=True)
def secret(cli) -> None:
    cli.env["MASK"] = SECRET


def people(keys: Iterable[int], seq: int = 1) -> list[dict]:
    return [{"id": key, "seq": seq, "phone": f"{MARKER}-{key}", "fax": f"office-{key}"} for key in keys]


def swapped(keys: Iterable[int], seq: int = 2) -> list[dict]:
    return [row | {"phone": row["fax"], "fax": row["phone"]} for row in people(keys, seq)]


def warns(cli, events: list[dict]) -> bool:
    warnings = cli.apply("t", events).get("warnings", [])
    assert MARKER not in str(warnings)
    return any(warning["code"] == "NEW_CLEAR_COLUMN" for warning in warnings)


def stops(cli, events: list[dict] | str, *options: str) -> None:
    error = cli.fails("apply", "t", cli.write("stopped", events), *options, code=2)
    assert "--allow-column fax`" in error
    assert MARKER not in error
    assert holders([MARKER], files_below(cli.cwd / "data", cli.cwd / "lake")) == []


@pytest.mark.parametrize("settings", [{}, {"stored_as_scd_type": 2}], ids=["current", "history"])
@pytest.mark.core
def test_a_swap_stops_the_table(cli, settings: dict) -> None:
    cli.create(FLAT | settings)
    cli.apply("t", people(range(400)))
    stops(cli, people(range(3, 400), 2) + swapped(range(3)))
    stops(cli, "id,seq,phone,fax\n" + "".join(f"{key},1,office-{key},{MARKER}-{key}\n" for key in range(600)))
    cli.run("table", "hide", "t", "--mask", "fax=hash")
    assert not warns(cli, swapped(range(3)))
    assert hashed(f"{MARKER}-0") in [row["fax"] for row in cli.rows("t")]


def test_a_few_updates_among_many_inserts_reveal_a_swap(cli) -> None:
    cli.create(TABLE | {"source": {"format": "debezium"}})
    cli.apply("t", [debezium(row) for row in people(range(3))])
    stops(cli, [debezium(row, 2, op="u" if row["id"] < 3 else "c") for row in swapped(range(1000))])


def test_workers_sample_the_events_for_the_coordinator(start_cluster) -> None:
    env = {"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1KiB", "MASK": SECRET}
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env)
    for name in ("first", "second"):
        cluster.start_worker(name, env=env)
    cluster.wait(workers=2)
    cli = cluster.nodes[0]
    cli.create(FLAT)
    cli.apply("t", people(range(400)))
    stops(cli, swapped(range(400)))
    assert not warns(cli, people(range(400), 2))


def test_an_optional_field_that_takes_a_stored_name_is_reported(cli) -> None:
    cli.create(FLAT | LENIENT)
    cli.apply("t", [*people(range(3), 2), {"id": 3, "seq": 1, "fax": "office-3"}])
    moved = [{"id": key, "seq": 3, "fax": f"{MARKER}-{key}"} for key in range(3)]
    assert not warns(cli, [row | {"seq": 1} for row in moved])
    assert warns(cli, moved)


def test_late_events_are_checked_if_the_history_stores_them(cli) -> None:
    cli.create(FLAT | LENIENT | {"stored_as_scd_type": 2})
    cli.apply("t", people(range(3), 3))
    assert warns(cli, swapped(range(3)))


@pytest.mark.parametrize("is_optional", [False, True])
def test_a_required_field_that_empties_as_another_changes_is_reported(cli, is_optional: bool) -> None:
    cli.create(FLAT | LENIENT | {"mask": {"phone": "null"}})
    cli.apply("t", [*people(range(3)), people([3])[0] | ({"phone": None} if is_optional else {})])
    assert warns(cli, [row | {"phone": None} for row in swapped(range(3))]) != is_optional


def test_without_a_stored_hash_only_the_batch_itself_proves_a_swap(cli) -> None:
    cli.create(FLAT | LENIENT | {"mask": {"phone": "null"}})
    stops(cli, people(range(400)) + swapped(range(3)))
    cli.apply("t", people(range(3)))
    assert warns(cli, swapped(range(3)))


@pytest.mark.parametrize("is_strict", [False, True])
def test_one_person_may_exchange_their_numbers(cli, is_strict: bool) -> None:
    cli.create(FLAT | ({} if is_strict else LENIENT))
    cli.apply("t", people(range(5)))
    assert not warns(cli, [row | {"phone": "new-1", "fax": "new-2"} for row in people(range(2, 5), 2)])
    if is_strict:
        stops(cli, swapped([0]))
    else:
        assert warns(cli, swapped([0]))
    cli.run("table", "alter", "t", "--allow-column", "fax")
    assert not warns(cli, swapped([0]))
    assert not warns(cli, swapped([1]))


def test_an_earlier_answer_does_not_cover_a_swap(cli) -> None:
    cli.create(FLAT)
    cli.run("table", "alter", "t", "--allow-column", "fax")
    cli.apply("t", people(range(3)))
    stops(cli, swapped(range(3)))


@pytest.mark.parametrize("place", ["first", "last"])
def test_a_misfiled_record_warns_and_does_not_conceal_a_later_swap(cli, place: str) -> None:
    cli.create(FLAT | LENIENT)
    rows = [row | {"fax": "none"} for row in people(range(100))]
    misfiled = [{"id": -1, "seq": 1, "phone": "none", "fax": "office-1"}]
    assert warns(cli, misfiled + rows if place == "first" else rows + misfiled)
    assert len(cli.rows("t")) == 101
    assert warns(cli, misfiled)
    stops(cli, [row | {"phone": "none"} for row in swapped(range(100, 103))])
