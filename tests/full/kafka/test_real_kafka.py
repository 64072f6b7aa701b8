"""What a mock cannot show: a real broker, and real PostgreSQL and Debezium in front of it."""

import contextlib
import json
import random
import subprocess
import time

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    NewPartitions,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from kafka_servers import spawn, start_connector, start_postgres
from pipeline_events import Database, events_applied, once, pipeline, rows, status
from support.guide_shop import SHOP_SCHEMA, TABLES, connector_settings, rapid_changes, rows_query

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}


def test_aborted_and_open_transactions_are_not_read_and_markers_are_passed(cli, broker, eventually):
    db, file = Database(), pipeline(cli, broker.source("tx"))
    producer = Producer(broker.settings | {"transactional.id": "t", "transaction.timeout.ms": 600_000})
    producer.init_transactions()
    for key, end in enumerate([producer.commit_transaction, producer.abort_transaction] * 2 + [lambda: None]):
        producer.begin_transaction()
        broker.send("tx", [db.change("a", key, 1)], producer=producer)
        end()
    assert once(cli, file)["a"]["offsets"] == {"tx/0": 8}
    assert [row["id"] for row in cli.rows("a")] == [0, 2]
    producer.commit_transaction()
    eventually(lambda: once(cli, file)["a"]["offsets"] == {"tx/0": 10})
    assert (events_applied(cli, "a"), status(cli)["tables"][0]["lag_events"]) == (3, 0)


def test_a_topic_without_read_permission_stops_only_its_table(cli, broker, eventually):
    def allow(operation):
        topic = (ResourceType.TOPIC, "acl.a", ResourcePatternType.LITERAL)
        binding = AclBinding(*topic, "User:*", "*", operation, AclPermissionType.ALLOW)
        broker.admin.create_acls([binding])[binding].result()

    def errors():
        for table in "ab":
            broker.send(f"acl.{table}", [db.change(table, db.lsn, 1)])
        return {table: own["error"] and own["error"]["code"] for table, own in once(cli, file, code=None).items()}

    db, file = Database(), pipeline(cli, broker.source("acl.*"))
    assert errors() == {"a": None, "b": None}
    allow(AclOperation.WRITE)
    eventually(lambda: errors() == {"a": "PERMISSION_DENIED", "b": None})
    assert cli.rows("b") == db.rows("b")
    allow(AclOperation.READ)
    eventually(lambda: errors() == {"a": None, "b": None})
    assert cli.rows("a") == db.rows("a")


def test_tls_scram_and_every_compression(cli, broker):
    db = Database()
    for codec in ["gzip", "snappy", "lz4", "zstd"]:
        broker.send("tls", db.workload(["a"], 9), producer=Producer(broker.settings | {"compression.type": codec}))
    properties = {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(broker.directory / "cert.pem"),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "test",
        "sasl.password": "env:PASSWORD",
    }
    file = pipeline(cli, broker.source("tls", brokers=[f"127.0.0.1:{broker.ports[1]}"], properties=properties))
    error = cli.fails("pipeline", "run", "--once", "-f", file, env={"PASSWORD": "barley"}, code=4)
    assert "Authentication failed" in error and "barley" not in error
    assert once(cli, file, env={"PASSWORD": "sesame"})["a"]["events"] == 40
    assert cli.rows("a") == db.rows("a")


def test_start_time_new_partition_retention_and_recreation(cli, serve, broker, eventually):
    db, node, now = Database(), serve(), int(time.time())
    for key, partition, age in [(1, 0, 60), (2, 0, 0), (3, 1, 60)]:
        broker.send("life", [db.change("a", key, 1)], partition, timestamp=(now - age) * 1000)
    start = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now - 30))
    node.run("pipeline", "create", "-f", pipeline(cli, broker.source("life", start=start)))
    eventually(lambda: rows(node, "a"))
    broker.admin.create_partitions([NewPartitions("life", 3)])["life"].result()
    eventually(lambda: len(broker.admin.list_topics().topics["life"].partitions) == 3)
    broker.send("life", [db.change("a", 4, 1)], 2)
    eventually(lambda: [row["id"] for row in node.rows("a")] == [2, 4])

    node.run("pipeline", "pause", "p")
    broker.send("life", db.workload(["a"], 3))
    for deletion in broker.admin.delete_records([TopicPartition("life", 0, 4)]).values():
        deletion.result()
    node.run("pipeline", "resume", "p")
    eventually(lambda: "offsets 2 to 3 were lost" in str(status(node)["tables"][0]["error"]))
    broker.admin.delete_topics(["life"])["life"].result()
    eventually(lambda: "life" not in broker.admin.list_topics().topics)
    broker.send("life", db.workload(["a"], 9))
    eventually(lambda: "was recreated" in str(status(node)["tables"][0]["error"]))
    assert events_applied(node, "a") == 2
    node.run("pipeline", "seek", "p", "--to", "earliest")
    eventually(lambda: events_applied(node, "a") == 12)


def stop_of(cli, file):
    """The hint of the error with which table `a` stops."""
    error = once(cli, file, code=1)["a"]["error"]
    assert error["code"] == "TABLE_WOULD_DIFFER", error
    return error["hint"]


def test_an_empty_table_stops_if_the_beginning_of_its_topic_is_gone(cli, broker):
    db = Database()
    broker.send("expired", [db.change("a", key, 1) for key in (1, 2)])
    for deletion in broker.admin.delete_records([TopicPartition("expired", 0, 1)]).values():
        deletion.result()
    assert "INCOMPLETE_HISTORY" in stop_of(cli, pipeline(cli, broker.source("expired")))
    assert cli.rows("a") == []
    once(cli, pipeline(cli, broker.source("expired", start="earliest")))
    assert cli.rows("a") == db.rows("a")[1:]


def test_added_partitions_stop_a_table_that_is_ordered_by_offset(cli, broker, eventually):
    db, file = Database(), pipeline(cli, broker.source("grown"), [{"sequence_by": "_source_offset"}])
    broker.send("grown", [db.change("a", 1, value) for value in (1, 2)])
    once(cli, file)
    broker.admin.create_partitions([NewPartitions("grown", 3)])["grown"].result()
    eventually(lambda: len(broker.admin.list_topics().topics["grown"].partitions) == 3)
    broker.send("grown", [db.change("a", 1, 3), db.change("a", 2, 1)], 2)
    for _ in range(2):
        assert "OFFSET_ORDER" in stop_of(cli, file)
    cli.run("table", "acknowledge", "a", "--code", "OFFSET_ORDER")
    once(cli, file)
    assert [row["id"] for row in cli.rows("a")] == [1, 2]


def test_a_table_that_was_behind_the_retention_of_deletes_stops_until_a_seek(cli, broker, eventually):
    config = COMPACTED | {"delete.retention.ms": "100"}
    broker.admin.create_topics([NewTopic("brief", 1, config=config)])["brief"].result()
    db, file = Database(), pipeline(cli, broker.source("brief"))
    broker.send("brief", [db.change("a", 1, 1)])
    once(cli, file)
    broker.send("brief", [db.change("a", 1, None), ({"id": 1}, None)])

    def is_compacted():
        broker.send("brief", [db.change("a", 2, 2)])
        return broker.read("brief", 1)[0].offset() > 2

    eventually(is_compacted, 300)
    for _ in range(2):
        assert "COMPACTED_DELETES" in stop_of(cli, file)
    assert cli.rows("a") == [{"id": 1, "v": 1}]
    cli.run("pipeline", "seek", "-f", file, "--table", "a", "--to", "earliest")
    once(cli, file)
    assert cli.rows("a")[-1] == {"id": 2, "v": 2}
    assert "COMPACTED_DELETES" in [warning["code"] for warning in cli.json("table", "describe", "a")["warnings"]]


def test_pgbench_tables_equal_the_database_after_owner_kills_and_a_broker_restart(
    cli, serve, broker, stack, free_port, eventually
):
    database_port, *ports = (free_port() for _ in range(4))
    database = start_postgres(stack, database_port)

    def sql(text):
        return subprocess.check_output(["psql", "-XqAt", "-c", text, database], text=True)

    def start(port):
        peers = ",".join(f"http://127.0.0.1:{peer}" for peer in ports)
        return serve("--peers", peers, "--lake", cli.cwd / "lake", data=f"node-{port}", port=port)

    def voters():
        nodes = json.loads(client.run("cluster", "status", "-o", "json", code=None).stdout or "{}").get("nodes", [])
        return {node["node_id"]: node["endpoint"] for node in nodes if "voter" in node["roles"]}

    def progress():
        before = len(rows(client, "pgbench_history") or [])
        eventually(lambda: len(rows(client, "pgbench_history") or []) > before + 50, 300)

    def equals_database(table):
        time_text = """, to_char(mtime, 'YYYY-MM-DD"T"HH24:MI:SS.US') AS mtime""" if table.endswith("history") else ""
        expected = json.loads(sql(f"SELECT json_agg(r) FROM (SELECT * {time_text} FROM {table}) r"))
        found = client.json("read", table)
        return sorted(map(json.dumps, expected)) == sorted(map(json.dumps, found))

    subprocess.run(["pgbench", "-iq", database], check=True)
    sql("DELETE FROM pgbench_accounts WHERE aid % 10 > 0; CREATE PUBLICATION dbz_publication FOR ALL TABLES")
    load = spawn(stack, "pgbench", "-n", "-c2", "-R40", "-T900", database)
    start_connector(stack, broker, "bank", database_port, cli.cwd)
    nodes = {node.endpoint: node for node in map(start, ports)}
    client = type(cli)(cli.binary, cli.cwd, TIDEGATE_ENDPOINT=",".join(nodes))
    eventually(lambda: len(voters()) == 3)
    tables = [{"match": "public.*"}, {"match": "pgbench_history", "mode": "append"}]
    client.run("pipeline", "create", "-f", pipeline(cli, broker.source("bank.*"), tables, trigger={"interval": "1s"}))
    progress()
    for round_number in range(2):
        owner = nodes[voters()[status(client)["owner"]]]
        owner.process.kill()
        owner.process.wait()
        sql(f"DELETE FROM pgbench_accounts WHERE aid % 1000 = {round_number * 10}")
        progress()
        nodes[owner.endpoint] = start(owner.port)
        if round_number == 0:
            broker.kill()
            broker.start()
        progress()
    load.terminate()
    load.wait()
    for table in ["history", "branches", "tellers", "accounts"]:
        eventually(lambda table=table: equals_database(f"pgbench_{table}"), 120)
        client.run("verify", f"pgbench_{table}", "--index")
    assert events_applied(client, "pgbench_history") == int(sql("SELECT count(*) FROM pgbench_history"))
    eventually(lambda: [(line["lag_events"], line["error"]) for line in status(client)["tables"]] == [(0, None)] * 4)


SHOP = """
CREATE SEQUENCE numbers START 1000;
CREATE TABLE documents (id bigint PRIMARY KEY, n bigint, body text);
ALTER TABLE documents ALTER body SET STORAGE EXTERNAL;
INSERT INTO documents SELECT i, 0, repeat(md5(i::text), 100) FROM generate_series(1, 100) i;
CREATE TABLE items (id bigint PRIMARY KEY, n bigint);
INSERT INTO items SELECT i, 0 FROM generate_series(1, 200) i;
CREATE TABLE notes (id bigint PRIMARY KEY, n bigint);
INSERT INTO notes SELECT i, 0 FROM generate_series(1, 20) i;
CREATE PUBLICATION dbz_publication FOR ALL TABLES;
"""
# Items above 100 are never updated, so only the default can fill a column that is added to them.
SHOP_LOAD = """
UPDATE documents SET body = repeat(md5(random()::text), 100)
    WHERE id = (SELECT id FROM documents ORDER BY random() LIMIT 1) AND random() < 0.3;
UPDATE documents SET n = n + 1 WHERE id = (SELECT id FROM documents ORDER BY random() LIMIT 1);
UPDATE documents SET id = nextval('numbers') WHERE id = (SELECT id FROM documents ORDER BY random() LIMIT 1);
UPDATE items SET n = n + 1 WHERE id = (SELECT 1 + floor(random() * 100));
UPDATE notes SET n = n + 1 WHERE id = (SELECT 1 + floor(random() * 20));
"""


def create_compacted_topics(broker):
    # Only one record holds each TOAST value, so it must outlast the pipeline's lag.
    delayed = COMPACTED | {"min.compaction.lag.ms": "3600000"}
    configs = {"documents": delayed, "items": COMPACTED, "notes": delayed}
    topics = [NewTopic(f"shop.public.{table}", 3, config=config) for table, config in configs.items()]
    for creation in broker.admin.create_topics(topics).values():
        creation.result()
    return list(configs)


def test_tables_equal_the_database_behind_compacted_topics(cli, serve, broker, stack, free_port, eventually):
    database_port = free_port()
    database = start_postgres(stack, database_port)

    def sql(text):
        return subprocess.check_output(["psql", "-XqAt", "-c", text, database], text=True)

    def last_key():
        return max((row["id"] for row in rows(node, "documents") or []), default=0)

    def progress():
        target = int(sql("SELECT last_value FROM numbers")) + 20
        eventually(lambda: last_key() > target, 300)

    def errors():
        return {line["table"]: line["error"] for line in status(node)["tables"] if line["error"]}

    def values_of_deleted_items():
        records = broker.read("shop.public.items", 3)
        return [record.value() for record in records if json.loads(record.key())["payload"]["id"] > 190]

    def dump(table):
        return json.loads(sql(f"SELECT json_agg(r ORDER BY id) FROM {table} r"))

    def create_pipeline(entries, *options):
        settings = dict(defaults={"on_invalid": "quarantine"}, trigger={"interval": "300ms"})
        file = pipeline(cli, broker.source("shop.public.*"), entries, **settings)
        node.run("pipeline", "create", *options, "-f", file)

    sql(SHOP)
    tables = create_compacted_topics(broker)
    load = spawn(stack, "pgbench", "-n", "-R8", "-T900", "-f", cli.write("load.sql", SHOP_LOAD), database)
    connector, node = start_connector(stack, broker, "shop", database_port, cli.cwd), serve()
    create_pipeline([{"match": "public.*"}, {"match": "notes", "on_invalid": "fail"}])
    progress()

    # A poison record stops only the table that does not quarantine it.
    producer = Producer(broker.settings)
    for table in ("documents", "notes"):
        for partition, value in enumerate([b'{"op": "u", "after', b"\0\0\0", b"\xff\xfe"]):
            producer.produce(f"shop.public.{table}", value, b"poison", partition)
    assert producer.flush(120) == 0
    eventually(lambda: list(errors()) == ["notes"])
    progress()
    create_pipeline([{"match": "public.*"}, {"match": "notes", "on_invalid": "quarantine"}], "--replace")

    sql("ALTER TABLE items ADD COLUMN tier text NOT NULL DEFAULT 'basic'")
    sql("UPDATE items SET tier = 'gold' WHERE id % 50 = 0")
    for _ in range(2):
        node.process.kill()
        node.process.wait()
        node = serve(port=node.port)
        progress()
    connector.kill()
    connector.wait()
    start_connector(stack, broker, "shop", database_port, cli.cwd)
    progress()

    # While the node is down, compaction leaves only the tombstones of deleted rows.
    node.process.kill()
    node.process.wait()
    sql("DELETE FROM items WHERE id > 190")
    eventually(lambda: values_of_deleted_items() == [None] * 10, 300)
    node = serve(port=node.port)
    progress()

    load.terminate()
    load.wait()
    eventually(lambda: last_key() == dump("documents")[-1]["id"], 120)
    for table in tables:
        with contextlib.suppress(AssertionError):
            eventually(lambda table=table: rows(node, table) == dump(table), 60)
        assert node.rows(table) == dump(table), status(node)
        node.run("verify", table, "--index")
    eventually(lambda: [(line["lag_events"], line["error"]) for line in status(node)["tables"]] == [(0, None)] * 3)


def test_tables_ordered_by_whole_seconds_equal_the_database(cli, serve, broker, stack, free_port, eventually):
    database_port, pick = free_port(), random.Random(1)
    database = start_postgres(stack, database_port)
    # Another test has the guide's prefix.
    settings = " ".join(f"{name}={value}" for name, value in (connector_settings() | {"topic.prefix": "guide"}).items())

    def sql(text):
        return subprocess.check_output(["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", database], input=text, text=True)

    def stored(table):
        return [{name: row[name] for name in ("id", "state", "n")} for row in rows(node, table) or []]

    def assert_equal():
        for table in TABLES:
            expected = json.loads(sql(rows_query(table)))
            with contextlib.suppress(AssertionError):
                eventually(lambda table=table, expected=expected: stored(table) == expected, 120)
            assert stored(table) == expected, status(node)

    sql(SHOP_SCHEMA)
    connector, node = start_connector(stack, broker, "guide", database_port, cli.cwd, settings), serve()
    tables = [{"match": "public.*", "sequence_by": "updated_at"}]
    node.run("pipeline", "create", "-f", pipeline(cli, broker.source("guide.public.*"), tables))
    assert_equal()
    sql(rapid_changes(pick, 101))
    assert_equal()

    # The connector has not stored its latest position, so it sends some changes again.
    sql(rapid_changes(pick, 102))
    connector.kill()
    connector.wait()
    start_connector(stack, broker, "guide", database_port, cli.cwd, settings)
    sql(rapid_changes(pick, 103))
    assert_equal()
    for table in TABLES:
        assert "NULLS_REPLACED" not in [
            warning["code"] for warning in node.json("table", "describe", table)["warnings"]
        ]
