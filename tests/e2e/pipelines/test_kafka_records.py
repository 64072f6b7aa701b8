"""What a Kafka record can hold: Confluent's wire formats, binary keys, garbage and tombstones."""

import io
import itertools
import json
import uuid

import fastavro
import pytest
from pipeline_events import once, pipeline, rows, status


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


KEY = record("Key", id="long")
SOURCE = record("Source", **dict.fromkeys(["connector", "db", "schema", "table"], "string"), lsn="long")
ROW = record("Value", id="long", v=["null", "long"])
ENVELOPE = record("Envelope", before=["null", ROW], after=["null", "Value"], source=SOURCE, op="string")
KEY_GUID, VALUE_GUID = uuid.UUID(int=0xAB), uuid.UUID("cc0e0e0e-53c1-4a1a-8f1a-000000000001")
SCHEMAS = {
    "/schemas/ids/1": {"schema": json.dumps(KEY)},
    "/schemas/ids/2": {"schema": json.dumps(ENVELOPE)},
    "/schemas/ids/3": {"schema": '{"type":"object"}', "schemaType": "JSON"},
    "/schemas/ids/4": {"schema": "<schema/>", "schemaType": "XML"},
    f"/schemas/guids/{KEY_GUID}": {"schema": json.dumps(KEY)},
    f"/schemas/guids/{VALUE_GUID}": {"schema": json.dumps(ENVELOPE)},
}
KEYED = [{"keys": ["id"]}]


@pytest.fixture
def registry(registry):
    registry.schemas |= SCHEMAS
    return registry


def avro(schema, datum):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, datum)
    return out.getvalue()


def prefix(number):
    return number.to_bytes(5, "big")


def framed(change):
    return prefix(1) + avro(KEY, change[0]), prefix(2) + avro(ENVELOPE, change[1])


@pytest.mark.parametrize(
    "poison, has_registry, cause",
    [
        (prefix(7) + b"\x02\x04hi", False, "set source.kafka.schema_registry"),
        (prefix(7) + b"\x02\x04hi", True, "the registry has no schema 7"),
        (prefix(2) + b"\x02", True, "schema 2: invalid Avro record"),
        (prefix(4) + b"\x00\x08\x01", True, "found XML"),
    ],
)
def test_an_unreadable_value_is_an_invalid_event_of_its_topic(cli, kafka, db, registry, poison, has_registry, cause):
    kafka.send("shop.a", [db.change("a", 1, 1), (None, poison), db.change("a", 2, 2)], 0)
    kafka.send("shop.b", [db.change("b", 1, 1)], 0)
    source = kafka.source(**({"schema_registry": registry.url} if has_registry else {}))
    error = once(cli, pipeline(cli, source), code=1)["a"]["error"]
    assert error["code"] == "INVALID_RECORD" and cause in error["message"]
    assert cli.rows("b") == db.rows("b")
    assert once(cli, pipeline(cli, source, defaults={"on_invalid": "quarantine"}))["a"]["quarantined"] == 1
    assert cli.rows("a") == db.rows("a")
    (reject,) = cli.json("rejects", "a")
    assert cause in reject["detail"]


def test_an_unreadable_flat_value_is_reported(cli, kafka):
    kafka.send("shop.a", [({"id": 1}, {"id": 1}), (None, prefix(7) + b"\x02"), ({"id": 1}, None)], 0)
    once(cli, pipeline(cli, kafka.source("flat"), [{"sequence_by": "_source_offset", "on_invalid": "quarantine"}]))
    assert "schema_registry" in cli.json("rejects", "a")[0]["detail"]
    assert cli.rows("a") == []


@pytest.mark.parametrize("by", ["at", ["at", "_source_offset"]])
def test_a_flat_tombstone_deletes_its_key_at_its_latest_sequence(cli, kafka, by):
    def send(*changes):
        kafka.send("shop.a", [({"id": key}, at and {"id": key, "at": at}) for key, at in changes], 0)
        once(cli, pipeline(cli, kafka.source("flat"), [{"sequence_by": by}]))
        return {row["id"]: row["at"] for row in cli.rows("a")}

    assert send((1, 5), (2, 5), (3, 5), (3, None), (4, None)) == {1: 5, 2: 5}
    assert send((1, None), (2, 9), (2, None), (2, 9), (3, 4), (4, 1)) == {2: 9, 4: 1}
    assert send((2, None), (2, 9), (2, None)) == {4: 1}
    kafka.send("shop.a", [(b"4", None)], 0)
    error = once(cli, pipeline(cli, kafka.source("flat"), [{"sequence_by": by}]), code=1)["a"]["error"]
    assert error["code"] == "TABLE_WOULD_DIFFER" and "tombstone's key" in error["message"]


def test_a_registry_outage_is_retried(cli, kafka, db, registry, background, eventually):
    registry.is_down = True
    kafka.send("shop.a", [framed(db.change("a", 1, 1))], 0)
    background(pipeline(cli, kafka.source(schema_registry=registry.url), defaults={"on_invalid": "quarantine"}))
    eventually(lambda: "503" in json.dumps(status(cli)))
    registry.is_down = False
    eventually(lambda: rows(cli, "a") == db.rows("a"))


@pytest.mark.parametrize("first", [5, 1 << 24 | 0x818101, 1 << 40])
def test_binary_integer_keys_name_no_schema(cli, kafka, db, registry, first):
    # The second key is also a valid record of schema 1.
    keys = [first, 1 << 24 | 0x828201, *range(9 << 24, 30 << 24, 1 << 24)]
    changes = [*(db.change("a", key, 1) for key in keys[:2]), db.change("a", keys[1], None)]
    changes += [db.change("a", key, 1) for key in keys[2:]]
    kafka.send("shop.a", [(key["id"].to_bytes(8, "big"), framed((key, value))[1]) for key, value in changes], 0)
    once(cli, pipeline(cli, kafka.source(schema_registry=registry.url), KEYED))
    assert cli.rows("a") == db.rows("a")
    assert len({path.partition("?")[0] for path in registry.requests}) <= 3


def test_an_avro_key_of_eight_bytes_is_a_key(cli, kafka, db, registry):
    key, value = framed(db.change("a", 100_000, 1))
    assert len(key) == 8
    kafka.send("shop.a", [(key, value), framed(db.change("a", 100_001, 1)), (key, None)], 0)
    once(cli, pipeline(cli, kafka.source(schema_registry=registry.url)))
    assert cli.rows("a") == [{"id": 100_001, "v": 1}]


def test_schema_guids_in_headers(cli, kafka, db, registry):
    headers = {"__key_schema_id": b"\x01" + KEY_GUID.bytes, "__value_schema_id": b"\x01" + VALUE_GUID.bytes}
    changes = [(avro(KEY, key), avro(ENVELOPE, value)) for key, value in db.workload(["a"], 30)]
    kafka.send("shop.a", changes, 0, headers=headers)
    once(cli, pipeline(cli, kafka.source(schema_registry=registry.url)))
    assert cli.rows("a") == db.rows("a")


@pytest.mark.parametrize("has_registry", [False, True])
def test_json_schema_framing(cli, kafka, db, registry, has_registry):
    changes = [[prefix(3) + json.dumps(part).encode() for part in change] for change in db.workload(["a"], 30)]
    kafka.send("shop.a", changes, 0)
    once(cli, pipeline(cli, kafka.source(**({"schema_registry": registry.url} if has_registry else {}))))
    assert cli.rows("a") == db.rows("a")


@pytest.mark.core
def test_a_tombstone_without_its_delete_deletes_the_row(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    for key in range(4):
        kafka.send("shop.a", [db.change("a", key, 1)], key % 2)
    once(cli, file)
    kafka.send("shop.a", [(db.change("a", 0, None)[0], None)], 0)
    kafka.send("shop.a", [db.change("a", 5, 1), (db.change("a", 1, None)[0], None)], 1)
    assert once(cli, file)["a"]["deleted"] == 2
    assert cli.rows("a") == db.rows("a")


def test_a_table_that_catches_up_applies_its_tombstones(cli, kafka, db):
    kafka.send("shop.a", [db.change("a", 1, 1), db.change("a", 2, 2)], 0)
    once(cli, pipeline(cli, kafka.source()))
    kafka.send("shop.a", [(db.change("a", 1, None)[0], None), (None, b"garbage")], 0)
    once(cli, pipeline(cli, kafka.source()), code=1)
    once(cli, pipeline(cli, kafka.source(), defaults={"on_invalid": "quarantine"}))
    assert cli.rows("a") == db.rows("a")


@pytest.mark.parametrize("is_named", [False, True])
def test_a_tombstone_in_a_shared_topic_needs_the_name_of_its_table(cli, kafka, db, is_named):
    key = {"id": 1} | ({"__dbz__physicalTableIdentifier": "shop.public.a"} if is_named else {})
    kafka.send("shop.all", [db.change("a", 1, 1), db.change("b", 1, 1), db.change("b", 2, 1), (key, None)], 0)
    if not is_named:
        assert once(cli, pipeline(cli, kafka.source()), code=1)["a"]["error"]["code"] == "TABLE_WOULD_DIFFER"
        for table in "ab":
            cli.run("table", "acknowledge", table, "--code", "TOMBSTONE_SKIPPED")
    once(cli, pipeline(cli, kafka.source()))
    codes = [warning["code"] for warning in cli.json("table", "describe", "a")["warnings"]]
    assert (len(cli.rows("a")), "TOMBSTONE_SKIPPED" in codes) == ((0, False) if is_named else (1, True))
    assert cli.rows("b") == db.rows("b")


def test_tombstones_in_a_dump_of_several_topics(cli, db):
    def land(name, *records):
        lines = [dict(topic=f"shop.{t}", partition=0, offset=n, key=key, value=value) for t, n, (key, value) in records]
        cli.write(f"landing/{name}.jsonl", lines)
        once(cli, pipeline(cli, {"format": "debezium", "path": "landing"}))

    land("1", *((table, n, db.change(table, n, 1)) for n in range(3) for table in "ab"))
    gone = [(db.change(table, key, None)[0], None) for table, key in [("a", 0), ("b", 1)]]
    land("2", ("a", 5, gone[0]), ("b", 3, db.change("b", 7, 1)), ("a", 6, db.change("a", 7, 1)), ("b", 9, gone[1]))
    assert (cli.rows("a"), cli.rows("b")) == (db.rows("a"), db.rows("b"))


def test_a_schema_change_reaches_its_table_and_creates_none(cli, kafka, db):
    def rename(table):
        source = db.change(table, 9, None)[1]["source"]
        return {"databaseName": "shop"}, {"source": source, "ddl": f"ALTER TABLE {table} RENAME COLUMN v TO w"}

    file = pipeline(cli, kafka.source())
    kafka.send("shop.a", [db.change("a", 1, 7)], 0)
    once(cli, file)
    kafka.send("shop.schema", [rename("a"), rename("unseen")], 0)
    assert list(once(cli, file)) == ["a"]
    assert cli.rows("a") == [{"id": 1, "w": 7}]


def codes(cli, table):
    return [warning["code"] for warning in cli.json("table", "describe", table)["warnings"]]


@pytest.fixture(params=["kafka", "files"])
def feed(request, cli, kafka):
    """Sends records to partition 0 of a topic, or lands them as its dump, and runs the pipeline."""
    offsets = itertools.count()

    def send(topic, *records, code=0):
        if request.param == "kafka":
            kafka.send(topic, records, 0)
            return once(cli, pipeline(cli, kafka.source()), code=code)
        lines = [dict(topic=topic, partition=0, offset=next(offsets), key=k, value=v) for k, v in records]
        cli.write(f"landing/{lines[0]['offset']:03}.jsonl", lines)
        return once(cli, pipeline(cli, {"format": "debezium", "path": "landing", "settle": "0s"}), code=code)

    return send


def test_a_stopped_table_loses_nothing_and_the_others_continue(cli, db, feed):
    feed("shop.all", db.change("a", 1, 1), db.change("b", 1, 1))
    cli.run("sql", "ALTER TABLE a SET TBLPROPERTIES (tidegate.on_invalid = quarantine)")
    for key in 2, 3:
        renamed = db.change("a", key, key)
        renamed[1]["after"]["w"] = renamed[1]["after"].pop("v")
        report = feed("shop.all", renamed, db.change("b", key, key), code=1)
        assert report["a"]["error"]["code"] == "TABLE_WOULD_DIFFER"
    assert (cli.rows("a"), cli.rows("b")) == ([{"id": 1, "v": 1}], db.rows("b"))
    cli.run("table", "alter", "a", "--rename-column", "v", "w")
    feed("shop.all", db.change("b", 4, 4))
    assert cli.rows("a") == [{"id": key, "w": key} for key in (1, 2, 3)]


def test_a_tombstone_waits_for_the_table_of_its_topic(cli, db, feed):
    cli.create({"name": "a", "keys": ["id"], "source": {"format": "debezium"}})
    cli.apply("a", [db.change("a", key, 1)[1] for key in range(3)])
    feed("shop.a", (db.change("a", 0, None)[0], None))
    assert codes(cli, "a") == ["TOMBSTONE_SKIPPED"]
    cli.run("table", "acknowledge", "a")
    feed("shop.a", db.change("a", 7, 1))
    assert cli.rows("a") == db.rows("a")
    feed("shop.a", (db.change("a", 1, None)[0], None))
    assert (cli.rows("a"), codes(cli, "a")) == (db.rows("a"), [])


def test_a_tombstone_that_may_be_of_an_unseen_table_stops_unless_it_names_that_table(cli, db, feed):
    named = {"id": 1, "__dbz__physicalTableIdentifier": "shop.public.unseen"}
    feed("shop.all", db.change("a", 1, 1), (named, None))
    assert (cli.rows("a"), codes(cli, "a")) == (db.rows("a"), [])
    assert feed("shop.all", ({"id": 1}, None), code=1)["a"]["error"]["code"] == "TABLE_WOULD_DIFFER"
    assert cli.rows("a") == db.rows("a")


def test_every_statement_reaches_each_table_that_it_names(cli, db, feed):
    feed("shop.a", db.change("a", 1, 1))
    feed("shop.b", db.change("b", 1, 1))
    for names, sql, tables in [
        ("a,b", "DROP TABLE a, b", "ab"),
        ("new", "RENAME TABLE b TO new", "b"),
        ("", "DROP DATABASE shop", "ab"),
    ]:
        source = db.change(names, 9, None)[1]["source"]
        report = feed("shop.schema", (None, {"source": source, "ddl": sql}))
        assert {table: own["batches"] for table, own in report.items()} == {t: int(t in tables) for t in "ab"}


def test_schema_changes_wait_for_the_first_rows_of_their_table(cli, db, feed):
    def ddl(table, sql):
        return {"databaseName": "shop"}, {"source": db.change(table, 9, None)[1]["source"], "ddl": sql}

    old_rows = [db.change(table, 1, 7) for table in "ab"]
    changes = [ddl("a", "ALTER TABLE a ADD n int DEFAULT 5"), *(ddl(name, f"TRUNCATE TABLE {name}") for name in "bc")]
    assert feed("shop.schema", *changes) == {}
    for table, record in zip("abc", [*old_rows, db.change("c", 1, 7)], strict=True):
        feed(f"shop.{table}", record)
    assert cli.rows("a") == [{"id": 1, "v": 7, "n": 5}]
    assert [cli.rows(table) for table in "bc"] == [[], [{"id": 1, "v": 7}]]
    assert [codes(cli, table) for table in "abc"] == [[], [], []]
