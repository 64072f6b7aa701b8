"""Kafka topics as files: compacted topics, Avro printed as JSON, and the S3 sink's layout."""

import base64
import io
import json
import random
from decimal import Decimal

import fastavro
import pytest
from change_events import event, mysql, pg, spec, values, warnings


def record(offset, key, value=None, topic="shop.public.t", partition=0):
    return dict(topic=topic, partition=partition, offset=offset, key=dict(id=key), value=value)


def postgres(op, key, v, n):
    return pg(op, key, v, n * 100, n * 100 + 50)


def long_transaction(op, key, v, n):
    """All changes are ordered at the previous commit."""
    return pg(op, key, v, 9000, n * 100)


def sqlserver(op, key, v, n):
    return event(op, key, v, connector="sqlserver", commit_lsn="0027:0ac0", change_lsn=f"0027:{n:04x}")


CONNECTORS = [postgres, long_transaction, sqlserver, lambda op, key, v, n: mysql(op, key, v, n * 100)]


@pytest.mark.parametrize("change", CONNECTORS)
@pytest.mark.core
def test_a_tombstone_deletes_and_survives_replays(cli, change):
    cli.create(spec())
    first = [record(0, 2, change("c", 2, "b", 1)), record(1, 1, change("c", 1, "a", 2))]
    cli.apply("t", first)
    result = cli.apply("t", [record(3, 1)])
    assert (result["deleted"], warnings(result), values(cli)) == (1, [], {2: "b"})
    cli.apply("t", first, "--force")
    assert values(cli) == {2: "b"}
    cli.apply("t", [record(4, 1, change("c", 1, "again", 4))])
    cli.apply("t", [record(3, 1)], "--force")
    assert values(cli) == {1: "again", 2: "b"}


def test_a_tombstone_after_its_delete_is_not_an_event(cli):
    cli.create(spec(stored_as_scd_type=2))
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1)), record(1, 1, postgres("d", 1, None, 2))])
    result = cli.apply("t", [record(2, 1), record(3, 2, postgres("c", 2, "b", 3))])
    assert (result["events"], result["other"], warnings(result)) == (1, {"null": 1}, [])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed, by", [(1, None), (2, None), (3, None), (4, "_source_offset")])
def test_a_lagging_reader_of_compacted_partitions_gets_the_source_rows(cli, seed, by):
    pick, rows, logs, read = random.Random(seed), {}, [[], [], []], [0, 0, 0]
    cli.create(spec(sequence_by=by))

    def consume(partition):
        log = logs[partition]
        # The cleaner keeps the last record of each key, and does not reach the active segment.
        cleaned = pick.randint(0, len(log))
        last = {own["key"]["id"]: own["offset"] for own in log[:cleaned]}
        kept = [own for own in log[read[partition] :] if own["offset"] >= last.get(own["key"]["id"], 0)]
        read[partition] = len(log)
        cut = pick.randint(0, len(kept))
        for batch in filter(None, [kept[:cut], kept[cut:]]):
            assert "TOMBSTONE_SKIPPED" not in warnings(cli.apply("t", batch))

    for n in range(1, 301):
        key = pick.randrange(45)
        op = "c" if key not in rows else pick.choice("udd")
        rows[key] = str(n)
        log = logs[key % 3]
        log.append(record(len(log), key, postgres(op, key, str(n), n), partition=key % 3))
        if op == "d":
            del rows[key]
            log.append(record(len(log), key, partition=key % 3))
        if n % 30 == 0:
            consume(pick.randrange(3))
    for partition in range(3):
        consume(partition)
    assert values(cli) == rows


def test_a_tombstone_of_another_topic_or_table_deletes_nothing(cli):
    cli.create(spec(source=dict(table="public.t")))
    rerouted = record(5, 1) | dict(key={"id": 1, "__dbz__physicalTableIdentifier": "shop.public.other"})
    result = cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1)), record(7, 1, topic="shop.public.other"), rerouted])
    assert (warnings(result), values(cli)) == ([], {1: "a"})


@pytest.mark.parametrize("cause", ["key", "sequence", "shared", "untracked"])
def test_a_tombstone_that_cannot_be_applied_stops_the_table(cli, cause):
    options = dict(sequence_by="v", ties="greatest_value") if cause == "sequence" else {}
    cli.create(spec(source=dict(table="public.t"), **options))
    insert = postgres("c", 1, "a", 1)
    first = [insert if cause == "untracked" else record(0, 1, insert)]
    if cause == "shared":
        first.append(record(1, 1, pg("c", 1, "x", 200, 250, table="other")))
    cli.apply("t", first)
    file = cli.write("tombstone.jsonl", [record(3, 1) | (dict(key=dict(code=1)) if cause == "key" else {})])
    assert "--code TOMBSTONE_SKIPPED" in cli.fails("apply", "t", file)
    cli.run("table", "acknowledge", "t", "--code", "TOMBSTONE_SKIPPED")
    assert "TOMBSTONE_SKIPPED" in warnings(cli.apply("t", file))
    assert values(cli) == {1: "a"}


def test_a_history_table_ends_the_version_and_warns(cli):
    cli.create(spec(stored_as_scd_type=2))
    assert warnings(cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1)), record(3, 1)])) == ["COMPACTED_HISTORY"]
    (version,) = cli.rows("t")
    assert version["__END_AT"] is not None


def test_a_flattened_tombstone_deletes_if_its_rewritten_delete_is_gone(cli):
    cli.create(spec(source=dict(format="debezium-flat")))
    rows = [record(key, key, dict(id=key, v="a", __deleted="false", __lsn=key)) for key in (1, 2)]
    assert (warnings(cli.apply("t", [*rows, record(5, 1)])), values(cli)) == ([], {2: "a"})


@pytest.mark.parametrize("read_at, value", [(5, "new"), (-5, "old")])
def test_a_change_without_sequence_follows_the_snapshot_if_it_was_read_later(cli, read_at, value):
    cli.create(spec())
    cli.apply("t", [event("r", 1, "old", connector="postgresql", lsn=500)])
    cli.apply("t", [event("u", 1, "new", at=read_at, connector="postgresql", lsn=400)])
    assert values(cli) == {1: value}


def avro_record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


def printed(cli, schema, data):
    text = io.StringIO()
    fastavro.json_writer(text, fastavro.parse_schema(schema), data)
    return cli.write("printed.jsonl", text.getvalue() + "\n")


def test_avro_printed_as_json(cli):
    text, long = ["null", "string"], ["null", "long"]
    tags = ["null", dict(type="array", items=text)]
    row = avro_record("shop.t.Value", id="long", v=text, price="bytes", blob=["null", "bytes"], tags=tags)
    source = avro_record("Source", connector="string", db="string", table=text, file="string", pos="long", row="int")
    envelope = avro_record("Envelope", before=["null", row], after=["null", "shop.t.Value"], source=source, op="string")
    envelope["fields"].append(dict(name="ts_ms", type=long))
    more = dict(price=(1234).to_bytes(2, "big"), blob=b"\x00\xff", tags=["x", None])
    changes = [mysql("c", 1, "a", 10), mysql("c", 2, None, 20), mysql("u", 1, "b", 30), mysql("d", 2, None, 40)]
    for change in changes:
        (change["after"] or change["before"]).update(more)
    table = spec(columns=dict(id="long", v="string", blob="binary", tags="array<string>"), source=dict(table="shop.t"))
    table["schema"].append(dict(name="price", type="decimal(10,2)", scale=2))
    cli.create(table)
    assert warnings(cli.apply("t", printed(cli, envelope, changes))) == []
    (row,) = cli.rows("t")
    assert Decimal(str(row.pop("price"))) == Decimal("12.34")
    assert row == dict(id=1, v="b", blob=base64.b64encode(b"\x00\xff").decode(), tags=["x", None])


def test_flattened_avro_printed_as_json(cli):
    text = ["null", "string"]
    schema = avro_record("Value", id="long", v=text, __op=text, __lsn=["null", "long"])
    cli.create(spec(source=dict(format="debezium-flat")))
    cli.apply("t", printed(cli, schema, [dict(id=1, v="b", __op="u", __lsn=2), dict(id=1, v="a", __op="c", __lsn=1)]))
    assert values(cli) == {1: "b"}


@pytest.mark.parametrize(
    "name, line, setting",
    [
        ("debezium", event("c", 1, "a", connector="postgresql"), "lsn"),
        ("debezium-flat", dict(id=1, v="a", __op="c"), "add.fields"),
    ],
)
def test_a_missing_position_names_its_remedy(cli, name, line, setting):
    cli.create(spec(source=dict(format=name)))
    error = cli.fails("apply", "t", cli.write("a.jsonl", [line]))
    assert all(word in error for word in ("NULL_SEQUENCE", setting, "sequence_by")), error


@pytest.mark.parametrize("is_listed", [False, True])
def test_the_key_and_header_files_of_the_s3_sink_are_not_values(cli, is_listed):
    cli.create(spec(source=dict(format="flat"), sequence_by=["_source_file", "_source_row"]))
    stem = "topics/t/partition=0/t+0+0000000000"
    files = [
        cli.write(f"{stem}.json", [dict(id=1, v="a")]),
        cli.write(f"{stem}.keys.json", [dict(id=1)]),
        cli.write(f"{stem}.headers.json", json.dumps([dict(key="trace", value="x")]) + "\n"),
        cli.write("topics/t/partition=0/api.keys.json", [dict(id=2, v="b")]),
    ]
    result = cli.json("apply", "t", *(files if is_listed else ["topics/t"]))
    assert (result["events"], values(cli)) == (2, {1: "a", 2: "b"})


def test_a_tombstone_of_an_unknown_topic_deletes_nothing(cli):
    cli.create(spec(sequence_by="_source_offset"))
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1)), record(7, 1, topic="shop.public.other")])
    assert values(cli) == {1: "a"}


@pytest.mark.parametrize("change", CONNECTORS)
def test_a_tombstone_follows_its_key_to_another_partition(cli, change):
    cli.create(spec())
    cli.apply("t", [record(0, 9, change("c", 9, "x", 1), partition=1)])
    cli.apply("t", [record(key, key, change("c", key, "a", 2 + key)) for key in range(4)])
    moved = [record(1, 0, partition=2), record(1, 1, partition=3), record(2, 2, partition=1)]
    moved.insert(2, record(2, 7, change("c", 7, "b", 9), partition=3))
    assert (warnings(cli.apply("t", moved)), values(cli)) == ([], {3: "a", 7: "b", 9: "x"})


@pytest.mark.parametrize("change", CONNECTORS[:2] + CONNECTORS[3:])
def test_a_key_returns_after_its_resent_delete_was_compacted(cli, change):
    cli.create(spec())
    again, update, other = change("c", 1, "again", 3), change("u", 1, "last", 4), change("c", 2, "b", 5)
    cli.apply("t", [record(3, 1, again), record(4, 1, update), record(5, 2, other)])
    for batch in [record(7, 1)], [record(8, 1, again)], [record(9, 1, update), record(10, 2, other)]:
        assert warnings(cli.apply("t", batch)) == []
    assert values(cli) == {1: "last", 2: "b"}
    cli.apply("t", [record(11, 1, change("u", 1, "new", 6))])
    assert values(cli) == {1: "new", 2: "b"}


@pytest.mark.parametrize("fault", ["resent", "late"])
def test_changes_that_tombstones_may_have_misordered_warn(cli, fault):
    cli.create(spec())
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 5))])
    cli.apply("t", [record(10 + key, key) for key in range(50)])
    change = record(99, 1, postgres("c", 1, "a", 5)) if fault == "resent" else record(3, 2, postgres("c", 2, "b", 6))
    assert "MISORDERED" in warnings(cli.apply("t", [change]))


def test_a_tombstone_deletes_a_row_of_a_resync(cli):
    cli.create(spec())
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1))])
    cli.apply("t", [dict(id=key, v="dump") for key in (1, 2, 3)], "--snapshot-position", '{"lsn": 5000}')
    result = cli.apply("t", [record(3, 1), record(4, 4, postgres("c", 4, "b", 60))])
    assert (warnings(result), values(cli)) == ([], {2: "dump", 3: "dump", 4: "b"})
    assert (warnings(cli.apply("t", [record(1, 2, partition=1)])), values(cli)) == ([], {3: "dump", 4: "b"})


def test_a_tombstone_stops_a_table_that_has_only_a_resync(cli):
    cli.create(spec(sequence_by="_source_offset"))
    cli.apply("t", [record(0, 1, postgres("r", 1, "a", 1))], "--snapshot-position", "1")
    assert "TOMBSTONE_SKIPPED" in cli.fails("apply", "t", cli.write("tombstone.jsonl", [record(3, 1)]))


def test_a_late_dump_restores_a_key_after_its_tombstone(cli):
    cli.create(spec())
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1)), record(2, 1), record(9, 2, postgres("c", 2, "b", 9))])
    assert warnings(cli.apply("t", [record(5, 1, postgres("c", 1, "again", 5))])) == []
    assert values(cli) == {1: "again", 2: "b"}


def test_a_tombstone_in_a_late_dump_warns(cli):
    cli.create(spec())
    cli.apply("t", [record(0, 1, postgres("c", 1, "a", 1))])
    cli.apply("t", [record(5, 2, postgres("c", 2, "b", 9))])
    assert "MISORDERED" in warnings(cli.apply("t", [record(3, 1)]))
