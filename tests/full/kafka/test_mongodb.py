"""A real MongoDB replica set behind Debezium."""

import datetime
import json
import random
import threading
import uuid

import pymongo
import pytest
from bson import Binary, Decimal128, Int64, MinKey, ObjectId, Regex, Timestamp, json_util
from kafka_servers import record_capture, run_connector, spawn
from mongodb_documents import documents
from pipeline_events import pipeline, rows

IDS = [1, "1", 0.1, Decimal128("0.1"), 2**53 + 1, float(2**53), True, None, float("nan"), "2026-02-03", MinKey()]
IDS += [ObjectId("0123456789abcdef01234567"), "0123456789abcdef01234567", {"a": 1, "b": 2}, {"b": 2, "a": 1}]
IDS += [Binary.from_uuid(uuid.UUID(int=5)), Binary(b"a", 0x8A), datetime.datetime(1960, 1, 1), Timestamp(1, 2)]
VALUES = {"long": Int64(2**60), "inf": float("inf"), "big": 1e21, "at": datetime.datetime(2026, 2, 3, 4, 5, 6, 7000)}
VALUES |= {"bytes": b"\0\xff", "regex": Regex("a", "i"), "text": 'ü\n"\U0001f600', "nested": [{"total": 1.5}, None]}


@pytest.fixture
def mongo(stack, free_port, tmp_path_factory):
    port, directory = free_port(), tmp_path_factory.mktemp("mongodb")
    options = f"--replSet rs0 --bind_ip 127.0.0.1 --port {port} --nounixsocket --wiredTigerCacheSizeGB 0.25"
    spawn(stack, "mongod", "--dbpath", directory, "--logpath", directory / "log", *options.split())
    with pymongo.MongoClient("127.0.0.1", port, directConnection=True) as client:
        client.admin.command("replSetInitiate", {"_id": "rs0", "members": [{"_id": 0, "host": f"127.0.0.1:{port}"}]})
    return stack.enter_context(pymongo.MongoClient("127.0.0.1", port, replicaSet="rs0"))


def collection(mongo, name):
    return mongo.shop.create_collection(name, changeStreamPreAndPostImages={"enabled": True})


def start(stack, broker, mongo, name, directory, extra=""):
    settings = (
        "connector.class=io.debezium.connector.mongodb.MongoDbConnector capture.mode.full.update.type=post_image "
        f"mongodb.connection.string=mongodb://127.0.0.1:{mongo.address[1]}/?replicaSet=rs0 {extra}"
    )
    return run_connector(stack, broker, name, directory, settings)


def relaxed(source):
    return [json.loads(json_util.dumps(document)) for document in source.find()]


def converges(node, source, eventually):
    """Waits for a last write, and then expects the collection's documents."""
    marker = str(uuid.uuid4())
    source.insert_one({"_id": marker})
    eventually(lambda: marker in [row["_id"] for row in rows(node, source.name) or []], 180)
    # Other partitions can be a batch behind.
    eventually(
        lambda: documents(json.loads(row["doc"]) for row in node.rows(source.name)) == documents(relaxed(source))
    )


def test_every_kind_of_id_and_value(cli, serve, broker, mongo, stack, eventually):
    source, node, topic = collection(mongo, "things"), serve(), "kinds.shop.things"
    source.insert_many([{"_id": key} for key in IDS] + [{"_id": "values"} | VALUES])
    start(stack, broker, mongo, "kinds", cli.cwd, "converter.schemas.enable=false")
    eventually(lambda: topic in broker.admin.list_topics().topics, 180)
    node.run("pipeline", "create", "-f", pipeline(cli, broker.source(topic)))

    def in_one_transaction(session):
        for count in range(3):
            source.update_one({"_id": "1"}, {"$set": {"n": -count}}, session=session)
        source.delete_one({"_id": True}, session=session)
        source.insert_one({"_id": True, "again": True}, session=session)
        source.insert_one({"_id": "brief"}, session=session)
        source.delete_one({"_id": "brief"}, session=session)

    with mongo.start_session() as session:
        session.with_transaction(in_one_transaction)
    for key in [1.0, Decimal128("1.00"), Int64(1), Decimal128("1.0")]:
        source.delete_one({"_id": 1})
        # The spellings are in different partitions, which only the connector's milliseconds order.
        converges(node, source, eventually)
        source.insert_one({"_id": key})
        converges(node, source, eventually)
    source.replace_one({"_id": {"a": 1, "b": 2}}, {"_id": {"a": 1.0, "b": Int64(2)}, "replaced": True})
    source.delete_many({"_id": {"$in": [0.1, IDS[11], IDS[15]]}})
    converges(node, source, eventually)
    assert node.json("table", "describe", "things")["warnings"] == []

    def parts(record):
        return [record.partition(), *(part and part.decode() for part in (record.key(), record.value()))]

    record_capture("debezium-mongodb", {"records": [*map(parts, broker.read(topic, 2))], "documents": relaxed(source)})


def test_a_snapshot_under_writes_and_a_restart(cli, serve, broker, mongo, stack, eventually):
    source, node, stop = collection(mongo, "orders"), serve(), threading.Event()
    source.insert_many({"_id": key, "n": 0} for key in range(5000))

    def write():
        rng = random.Random(1)

        def change(session):
            for key in [rng.randrange(5000), *[rng.randrange(20)] * 3]:
                if rng.random() < 0.3:
                    source.delete_one({"_id": key}, session=session)
                else:
                    source.update_one({"_id": key}, {"$inc": {"n": 1}}, upsert=True, session=session)

        with mongo.start_session() as session:
            while not stop.wait(0.03):
                session.with_transaction(change)

    def progress():
        target = node.json("table", "describe", "orders")["version"] + 10
        eventually(lambda: node.json("table", "describe", "orders")["version"] > target, 180)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        connector = start(stack, broker, mongo, "load", cli.cwd)
        eventually(lambda: "load.shop.orders" in broker.admin.list_topics().topics, 180)
        node.run("pipeline", "create", "-f", pipeline(cli, broker.source("load.shop.*"), trigger={"interval": "500ms"}))
        eventually(lambda: rows(node, "orders"))
        # When it is sent again, a transaction that inserted and deleted an id looks like a move to another shard.
        node.run("table", "acknowledge", "orders", "--code", "DOCUMENT_MOVED")
        progress()
        # Until the connector has saved the position of a change, it would start with another snapshot.
        source.insert_one({"_id": "streamed"})
        eventually(lambda: "streamed" in [row["_id"] for row in rows(node, "orders")], 180)
        offsets = cli.cwd / "load-offsets"
        eventually(lambda: offsets.exists() and b"initsync" not in offsets.read_bytes(), 180)
        connector.kill()
        connector.wait()
        start(stack, broker, mongo, "load", cli.cwd)
        progress()
    finally:
        stop.set()
        writer.join()
    converges(node, source, eventually)
    node.run("verify", "orders", "--index")
    assert node.json("table", "describe", "orders")["warnings"] == []
