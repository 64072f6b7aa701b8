"""Primary key changes of rows with an unchanged TOAST value, in any order and batching."""

import itertools
import json
import random
from pathlib import Path

import pytest
from change_events import DAY, START_MS, spec, warnings

UNAVAILABLE = "__debezium_unavailable_value"
COLUMNS = dict(id="long", v="string", body="string")
KINDS = {"scd1": {}, "scd2": dict(stored_as_scd_type=2), "soft": dict(delete_mode="soft")}
kinds = pytest.mark.parametrize("kind", KINDS)
headers = pytest.mark.parametrize("has_headers", [True, False])


def record(lsn, op, key, body=UNAVAILABLE, header=None):
    """A record as the PostgreSQL connector sends it with the default replica identity."""
    source = dict(connector="postgresql", schema="public", table="t", lsn=lsn, txId=lsn, ts_ms=START_MS + lsn)
    before = dict(id=key, v=None, body=None) if op == "d" else None
    after = None if op == "d" else dict(id=key, v=f"v{lsn}", body=body)
    return dict(key=dict(id=key), value=dict(op=op, before=before, after=after, source=source)) | (header or {})


def move(lsn, old, new, has_headers=True):
    def header(name, key):
        return has_headers and dict(headers={f"__debezium.{name}": dict(id=key)})

    return [record(lsn, "d", old, header=header("newkey", new)), record(lsn, "c", new, header=header("oldkey", old))]


def bodies(cli, table="t", column="body"):
    current = [row for row in cli.rows(table) if row.get("__END_AT") is None and not row.get("is_deleted")]
    return {row["id"]: row[column] for row in current}


def lasting(cli):
    return [warning["code"] for warning in cli.json("table", "describe", "t")["warnings"]]


def journal(cli):
    """The files of the key change journal in the latest commit that changed it."""
    commits = sorted(Path(cli.location("t"), "_delta_log").glob("*.json"))
    domains = [json.loads(line).get("domainMetadata", {}) for commit in commits for line in commit.open()]
    latest = [domain for domain in domains if domain.get("domain") == "tidegate.state.3"][-1]
    return [Path(cli.location("t"), file["path"]) for file in json.loads(latest["configuration"])["files"]]


def check_against_one_batch(cli, kind, batches):
    """All rows, with history, equal those of the same events applied at once."""
    cli.create(spec("once", COLUMNS, **KINDS[kind]))
    cli.apply("once", sorted(itertools.chain(*batches), key=lambda own: own["value"]["source"]["lsn"]))
    assert cli.rows("t") == cli.rows("once")


@pytest.mark.sampled(3)
@kinds
@headers
def test_every_distribution_of_a_chain_over_batches_gives_the_same_rows(cli, kind, has_headers):
    cli.create(spec(columns=COLUMNS, **KINDS[kind]))
    batches, expected = [[] for _ in range(4)], {}
    for case, places in enumerate(itertools.product(range(4), repeat=6)):
        at = 10 * case + 10
        # The later value is the smaller one in half of the cases, so that it cannot win as a tie.
        first, last = ("a", "z") if case % 7 % 2 else ("z", "a")
        events = [record(at, "c", at, first), record(at + 1, "u", at, f"{last}{case}")]
        events += move(at + 2, at, at + 1, has_headers) + move(at + 3, at + 1, at + 2, has_headers)
        expected[at + 2] = f"{last}{case}"
        for place, own in zip(places, events, strict=True):
            batches[place].append(own)
    for batch in batches:
        random.Random(1).shuffle(batch)
        assert cli.apply("t", batch)["ties"] == 0
    assert bodies(cli) == expected
    assert "KEY_CHANGE_PENDING" not in lasting(cli)
    check_against_one_batch(cli, kind, batches)


def workload(rng, has_headers):
    """The final rows and the three partitions of a database that reuses a few keys."""
    rows, partitions = {}, [[], [], []]
    for lsn in range(1, 600):
        key, other, choice = rng.randrange(25), rng.randrange(25), rng.random()
        if key not in rows or choice < 0.2:
            events = [record(lsn, "u" if key in rows else "c", key, body := str(rng.random()))]
            rows[key] = body
        elif choice < 0.35:
            events = [record(lsn, "u", key)]
        elif choice < 0.55 or other in rows:
            events = [record(lsn, "d", key)]
            del rows[key]
        else:
            events = move(lsn, key, other, has_headers)
            rows[other] = rows.pop(key)
        for own in events:
            partitions[own["key"]["id"] % 3].append(own)
    return rows, partitions


@pytest.mark.sampled(3)
@kinds
@pytest.mark.parametrize("seed, has_headers, memory", [(1, True, "1GiB"), (2, False, "1GiB"), (3, True, "1MiB")])
def test_lagging_partitions_with_redelivery_equal_the_database_without_a_warning(cli, kind, seed, has_headers, memory):
    rng = random.Random(seed)
    rows, partitions = workload(rng, has_headers)
    cli.create(spec(columns=COLUMNS, **KINDS[kind]))
    batches, positions = [], [0, 0, 0]
    while any(position < len(own) for position, own in zip(positions, partitions, strict=True)):
        batch = []
        for number in rng.sample(range(3), rng.randint(1, 2)):
            start = max(0, positions[number] - rng.choice([0, 0, 10]))
            positions[number] += rng.randint(1, 40)
            batch += partitions[number][start : positions[number]]
        if batch:
            batches.append(batch)
            result = cli.apply("t", batch, "--memory", memory)
            assert (result["unresolved"], result["ties"]) == (0, 0)
    assert bodies(cli) == rows
    assert set(lasting(cli)) <= {"ALL_LATE"}
    check_against_one_batch(cli, kind, batches)


@pytest.mark.parametrize("updated", ["a", None])
def test_an_insert_before_the_old_keys_update_warns_until_the_delete_corrects_it(any_cli, updated):
    any_cli.create(spec(columns=COLUMNS, change_data_feed=True))
    delete, insert = move(3, 3, 1000)
    any_cli.apply("t", [record(1, "c", 3, "stale")])
    assert warnings(any_cli.apply("t", [insert])) == lasting(any_cli) == ["KEY_CHANGE_PENDING"]
    any_cli.apply("t", [record(4, "u", 1000)])
    result = any_cli.apply("t", [record(2, "u", 3, updated), delete])
    assert (result["updated"], result["deleted"], result["late"], result["warnings"]) == (1, 1, 0, [])
    assert any_cli.rows("t") == [dict(id=1000, v="v4", body=updated)]
    assert lasting(any_cli) == []


@pytest.mark.core
def test_a_correction_never_replaces_a_newer_value(cli):
    cli.create(spec(columns=COLUMNS))
    delete, insert = move(3, 1, 2)
    for batch in [record(1, "c", 1, "old")], [insert, record(4, "u", 2, "newer")], [record(2, "u", 1, "late"), delete]:
        cli.apply("t", batch)
    assert bodies(cli) == {2: "newer"}


@headers
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_the_halves_meet_across_compaction_vacuum_and_a_rename(cli, has_headers, order):
    cli.create(spec(columns=COLUMNS, deleted_file_retention="0s"))
    halves = move(2, 1, 2, has_headers)
    cli.apply("t", [record(1, "c", 1, "toast"), record(1, "c", 7, "other")])
    cli.apply("t", [halves[order[0]]])
    cli.run("optimize", "t")
    cli.run("table", "alter", "t", "--rename-column", "body", "text")
    cli.run("vacuum", "t")
    cli.run("verify", "t")
    cli.apply("t", [halves[order[1]]])
    assert bodies(cli, column="text") == {2: "toast", 7: "other"}


@headers
@pytest.mark.core
def test_an_insert_may_be_the_first_event_of_a_table_without_a_schema(cli, has_headers):
    cli.create(spec(columns=dict(id="long")))
    delete, insert = move(2, 1, 2, has_headers)
    assert "KEY_CHANGE_PENDING" in warnings(cli.apply("t", [insert]))
    cli.apply("t", [record(1, "c", 1, "toast"), delete])
    assert bodies(cli) == {2: "toast"}


@headers
@pytest.mark.parametrize("earlier", [[], [record(1, "c", 1, "replaced"), record(3, "c", 1, "reused")]])
def test_a_value_that_the_table_never_had_or_has_replaced_is_unresolved(cli, has_headers, earlier):
    cli.create(spec(columns=COLUMNS))
    cli.apply("t", [record(1, "c", 7, "other"), *earlier])
    result = cli.apply("t", move(2, 1, 2, has_headers))
    assert (result["unresolved"], bodies(cli)[2], lasting(cli)) == (1, None, ["UNRESOLVED_VALUES"])


def on_day(day):
    return dict(env={"TIDEGATE_CLOCK": str(4_000_000_000 + day * DAY)})


@pytest.mark.parametrize("early, late", [([0], [1]), ([1], [0]), ([0, 1], [])])
def test_what_arrives_after_the_journal_has_expired_warns(cli, early, late):
    cli.create(spec(columns=COLUMNS))
    halves = move(3, 1, 2)
    cli.apply("t", [record(1, "c", 1, "toast"), *(halves[at] for at in early)], **on_day(0))
    cli.apply("t", [record(4, "c", 7, "other")], **on_day(8))
    assert journal(cli) == []
    cli.apply("t", [record(2, "u", 1, "late"), *(halves[at] for at in late)], **on_day(8))
    assert set(lasting(cli)) - {"ALL_LATE"} == {"UNRESOLVED_VALUES"}


def test_small_journal_files_are_merged_and_vacuumed_after_they_expire(cli):
    cli.create(spec(columns=COLUMNS))
    cli.apply("t", [record(1, "c", key, f"body {key}") for key in range(20)], **on_day(0))
    moves = [move(2 + key, key, 100 + key) for key in range(20)]
    for key, halves in enumerate(moves):
        cli.apply("t", [halves[key % 2]], **on_day(0))
    assert len(journal(cli)) <= 8
    cli.apply("t", [halves[1 - key % 2] for key, halves in enumerate(moves)], **on_day(6))
    assert bodies(cli) == {100 + key: f"body {key}" for key in range(20)}
    files = journal(cli)
    cli.apply("t", [record(50, "c", 50, "other")], **on_day(14))
    cli.run("vacuum", "t", **on_day(60))
    assert lasting(cli) == [] and not any(file.exists() for file in files)


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
def test_a_dms_before_image_carries_the_latest_value_in_any_order(cli, order):
    source = dict(format="dms", unavailable_value="?", change_seq_column="seq")
    cli.create(spec(columns=dict(id="long", body="string"), source=source, except_column_list=["BI_id"]))
    lines = ["I,1,1,z,", "U,2,1,a,1", "U,3,2,?,1"]
    for at in order:
        op, seq, rest = lines[at].split(",", 2)
        text = f"Op,seq,id,body,BI_id\n{op},20260101000000{int(seq):021},{rest}\n"
        cli.apply("t", cli.write(f"20260101-00000000{at}.csv", text))
    assert bodies(cli) == {2: "a"}
