"""Protobuf from Confluent's Python producer and from Debezium, with a real Apicurio registry."""

import base64
import datetime
import importlib
import json
import os
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import deltalake
import pytest
import requests
from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.type import date_pb2
from kafka_servers import record_capture, start_connector, start_postgres
from pipeline_events import once, pipeline, rows

COMMON = """syntax = "proto3"; package shop;
message Address { string city = 1; repeated int32 floors = 2; }
enum State { NEW = 0; PAID = 1; }
"""
ORDERS = """syntax = "proto3"; package shop.vVERSION;
import "common.proto"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto"; import "google/type/date.proto";
message Key { int64 id = 1; }
message Outer {
  map<string, int32> unused = 1;
  message Order {
    message Part { string name = 1; repeated Part parts = 2; }
    int64 id = 1; int32 quantity = 2; optional int32 discount = 3; uint64 serial = 4; shop.State state = 5;
    shop.Address address = 6; google.protobuf.Timestamp at = 7; google.protobuf.StringValue note = 8;
    map<string, double> prices = 9; bytes blob = 10; Part part = 11; google.protobuf.Struct extra = 12;
    google.type.Date day = 13; oneof payment { string card = 14; int64 account = 15; } ADDED
  }
}
"""


@pytest.fixture(scope="module")
def registry(free_port, eventually, tmp_path_factory):
    port, (jar,) = free_port(), Path(os.environ["APICURIO"]).rglob("quarkus-run.jar")
    options = {"http.host": "127.0.0.1", "http.port": port, "management.host": "127.0.0.1"}
    options |= {"management.port": free_port(), "otel.sdk.disabled": "true"}
    java = [f"{os.environ['APICURIO_JAVA']}/bin/java", "-Xmx700m", "-XX:TieredStopAtLevel=1"]
    command = [*java, *(f"-Dquarkus.{name}={value}" for name, value in options.items()), "-jar", jar]
    url = f"http://127.0.0.1:{port}/apis/ccompat/v7"

    def answers():
        try:
            return requests.get(f"{url}/subjects", timeout=30).ok
        except requests.ConnectionError:
            return False

    with subprocess.Popen(command, cwd=tmp_path_factory.mktemp("apicurio"), stdout=subprocess.DEVNULL) as process:
        try:
            eventually(answers, 300)
            yield url
        finally:
            process.kill()


def compile_versions(cli, monkeypatch):
    cli.write("proto/common.proto", COMMON)
    for version, added in [(1, ""), (2, "optional string coupon = 16;")]:
        cli.write(f"proto/orders{version}.proto", ORDERS.replace("VERSION", str(version)).replace("ADDED", added))
    directory, imports = cli.cwd / "proto", Path(date_pb2.__file__).parents[2]
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{directory}", f"-I{imports}", f"--python_out={directory}"]
    subprocess.run([*command, *directory.iterdir()], check=True)
    monkeypatch.syspath_prepend(directory)
    return [importlib.import_module(f"orders{version}_pb2") for version in (1, 2)]


def test_a_python_producer(cli, broker, registry, monkeypatch):
    client, producer = SchemaRegistryClient({"url": registry}), Producer(broker.settings)
    old, new = compile_versions(cli, monkeypatch)

    def send(module, **fields):
        def encode(message, part):
            return ProtobufSerializer(type(message), client)(message, SerializationContext("orders", part))

        key = encode(module.Key(id=fields.get("id", 0)), MessageField.KEY)
        producer.produce("orders", encode(module.Outer.Order(**fields), MessageField.VALUE), key, 0)
        assert producer.flush(60) == 0

    at = datetime.datetime(2026, 5, 1, 10, 0, 2, 123456, datetime.UTC)
    full = dict(quantity=3, discount=0, serial=2**64 - 1, state=1, blob=b"\0\xff", at=at, account=0)
    full |= dict(address={"city": "Linz", "floors": [1, -2]}, note={"value": ""}, prices={"b": 1.5, "a": -0.25})
    full |= dict(
        part={"name": "a", "parts": [{"name": "b"}]}, extra={"n": [1, None]}, day=dict(year=2026, month=2, day=3)
    )
    send(old, id=1, **full)
    send(old, id=2, **full)
    send(old)
    file = pipeline(cli, broker.source("orders", schema_registry=registry) | {"format": "flat"}, [FLAT])
    assert cli.json("pipeline", "validate", "-f", file, "--connect")["valid"]
    once(cli, file)
    # An absent field does not keep its earlier value.
    send(new, id=2, state=7, coupon="x")
    once(cli, file)

    found = sorted(
        deltalake.DeltaTable(cli.location("orders")).scan().read_all().to_struct_array().to_pylist(),
        key=lambda row: row["id"],
    )
    found = [{name: value for name, value in row.items() if not name.startswith("_")} for row in found]
    empty = dict.fromkeys([*full, "card", "coupon"]) | dict(quantity=0, serial=0, state="NEW", prices=[], blob=b"")
    first = full | dict(id=1, state="PAID", note="", prices=[("a", -0.25), ("b", 1.5)], day=datetime.date(2026, 2, 3))
    first |= dict(serial=Decimal(2**64 - 1), extra='{"n":[1.0,null]}', card=None, coupon=None)
    first["part"] = {"name": "a", "parts": ['{"name":"b","parts":[]}']}
    assert found == [empty | {"id": 0}, first, empty | dict(id=2, state="7", coupon="x")]


FLAT = {"sequence_by": "_source_offset"}
SHOP = """
CREATE TABLE items (id int PRIMARY KEY, n smallint, ok boolean, name text DEFAULT 'none', price numeric(9,2),
    ratio numeric, weight float8, day date, seen timestamp(3), paid timestamptz, tags text[], blob bytea, doc jsonb);
INSERT INTO items VALUES (0, 0, false, '', 0, 0, 0, '1970-01-01', '1970-01-01', '1970-01-01Z', '{a}', '', '{}'),
    (1, -5, true, 'lämp', -12.5, 1.125, 0.5, '2026-02-03', '2026-02-03 04:05:06.789', '2026-02-03 04:05:06.789012Z',
    '{a,b}', '\\x00ff', '{"a": 1}'), (2, 2, true, 'x', 2, 2, 2, NULL, NULL, NULL, '{c}', NULL, NULL);
CREATE PUBLICATION dbz_publication FOR ALL TABLES;
"""
CHANGES = """
INSERT INTO items (id, tags) VALUES (3, '{d}'), (4, '{e}');
UPDATE items SET n = NULL, ok = NULL, price = NULL, ratio = NULL, weight = NULL WHERE id = 2;
DELETE FROM items WHERE id = 3;
UPDATE items SET id = 5 WHERE id = 4;
ALTER TABLE items ADD COLUMN stock bigint;
UPDATE items SET stock = 0 WHERE id = 5;
"""
# The columns as `tidegate read -o json` prints them.
DUMP = """SELECT json_agg(r ORDER BY id) FROM (SELECT id, n, ok, name, price::text, ratio::text, weight, day,
    to_char(seen, 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"') AS seen,
    to_char(paid AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"') AS paid,
    tags, encode(blob, 'base64') AS blob, doc::text, stock FROM items) r"""


@pytest.mark.parametrize("nulls", ["optional", "wrapper", "plain"])
def test_debezium(cli, serve, broker, registry, stack, free_port, eventually, nulls):
    port, node, topic = free_port(), serve(), f"{nulls}.public.items"
    database = start_postgres(stack, port)

    def sql(text):
        return subprocess.check_output(["psql", "-XqAt", "-c", text, database], text=True)

    sql(SHOP)
    settings = (
        f"converter.schema.registry.url={registry} converter.{nulls}.for.nullables=true time.precision.mode=connect"
    )
    start_connector(stack, broker, nulls, port, cli.cwd, settings)
    eventually(lambda: topic in broker.admin.list_topics().topics, 180)
    tables = [{"schema": [{"name": "paid", "type": "timestamp"}, {"name": "id", "type": "integer"}]}]
    # Without NULLs, `paid` has empty strings.
    file = pipeline(cli, broker.source(topic, schema_registry=registry), [{}] if nulls == "plain" else tables)
    node.run("pipeline", "create", "-f", file)
    sql(CHANGES)
    if nulls == "plain":
        eventually(lambda: "--code NULLS_LOST" in node.run("pipeline", "status", "p", "-o", "json", code=None).stdout)
        node.run("table", "acknowledge", "items", "--code", "NULLS_LOST")
    eventually(lambda: (rows(node, "items") or [{}])[-1].get("stock") == 0)

    warnings = [warning["code"] for warning in node.json("table", "describe", "items")["warnings"]]
    assert ("NULLS_LOST" in warnings) == (nulls == "plain")
    if nulls != "plain":
        assert node.rows("items") == json.loads(sql(DUMP))
    if nulls == "optional":
        records = [(record.key(), record.value()) for record in broker.read(topic, 2)]
        ids = {int.from_bytes(part[1:5]) for record in records for part in record if part}
        schemas = {number: requests.get(f"{registry}/schemas/ids/{number}", timeout=30).json() for number in ids}
        encoded = [[part and base64.b64encode(part).decode() for part in record] for record in records]
        capture = {"schemas": schemas, "records": encoded, "tables": tables, "rows": json.loads(sql(DUMP))}
        record_capture("debezium-protobuf", capture)
