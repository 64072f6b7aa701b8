"""How schemas are found in Confluent's registry, and what a JSON Schema says about its records."""

import io
import json
import uuid

import fastavro
import pytest
from pipeline_events import once, pipeline

TABLE = {"keys": ["id"], "sequence_by": "_source_offset"}


def run(cli, kafka, registry, table=TABLE, **options):
    return once(cli, pipeline(cli, kafka.source("flat", schema_registry=registry.url), [table]), **options)


def avro_schema(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


def avro(number, schema, datum):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, datum)
    return number.to_bytes(5) + out.getvalue()


@pytest.mark.core
def test_an_id_and_its_references_are_found_in_the_context_of_their_topic(cli, kafka, registry):
    outer = json.dumps(avro_schema("Row", id="long", part="Part"))
    references = [{"name": "Part", "subject": "part", "version": 1}]
    parts = {"a": avro_schema("Part", x="long", y="long"), "b": avro_schema("Part", y="long", x="long")}
    registry.schemas = {
        "/schemas/ids/1": {"schema": outer, "references": references},
        "/subjects/part/versions/1": {"schema": json.dumps(parts["a"])},
        "/schemas/ids/1?subject=shop.b-value": {
            "schema": outer,
            "references": references,
            "subject": ":.linked:shop.b-value",
        },
        "/subjects/:.linked:part/versions/1": {"schema": json.dumps(parts["b"])},
    }
    row = {"id": 1, "part": {"x": 2, "y": 3}}
    for table, part in parts.items():
        kafka.send(f"shop.{table}", [(None, avro(1, avro_schema("Row", id="long", part=part), row))], 0)
    run(cli, kafka, registry)
    assert [cli.rows(table, "--columns", "id,part") for table in "ab"] == [[row], [row]]


def test_binary_keys_that_resemble_an_id_are_ignored(cli, kafka, registry):
    # The registry has no route for a GUID or a number beyond 31 bits.
    registry.schemas, registry.missing = {"/schemas/types": ["AVRO"]}, {"error_code": 404}
    keys = [uuid.UUID("00ff0000-0000-4000-8000-000000000001").bytes, b"\1" * 32]
    kafka.send("shop.a", [(key, {"id": number}) for number, key in enumerate(keys)], 0)
    run(cli, kafka, registry)
    assert cli.rows("a", "--columns", "id") == [{"id": 0}, {"id": 1}]


def test_a_proxy_without_routes_makes_no_guid_unknown(cli, kafka, registry):
    registry.missing = {"error_code": 404}
    kafka.send("shop.a", [(None, b"\1" * 17 + b"\2")], 0)
    file = pipeline(cli, kafka.source("flat", schema_registry=registry.url), [TABLE | {"on_invalid": "quarantine"}])
    assert "HTTP 404" in cli.run("pipeline", "run", "--once", "-f", file, code=None).stderr


def connect_object(**fields):
    """As Confluent's `JsonSchemaData` writes a struct."""
    properties = {name: field | {"connect.index": index} for index, (name, field) in enumerate(fields.items())}
    return {"type": "object", "properties": properties}


def optional(schema):
    return {"oneOf": [{"type": "null"}, schema]}


CONNECT_ROW = connect_object(
    id={"type": "integer", "connect.type": "int64"},
    price=optional(
        {
            "type": "string",
            "title": "org.apache.kafka.connect.data.Decimal",
            "connect.type": "bytes",
            "connect.parameters": {"scale": "2", "connect.decimal.precision": "9"},
        }
    ),
    day=optional({"type": "integer", "title": "io.debezium.time.Date", "connect.type": "int32"}),
    either={"oneOf": [{"type": "string"}, {"type": "boolean"}]},
)
CONNECT_VALUES = {"id": 1, "price": "BNI=", "day": 20454, "either": True}


@pytest.mark.core
@pytest.mark.parametrize("format", ["flat", "debezium"])
def test_a_converters_json_schema_gives_columns_their_types(cli, kafka, db, registry, format):
    schema, value = CONNECT_ROW, CONNECT_VALUES
    if format == "debezium":
        schema = connect_object(before=optional(CONNECT_ROW), after=optional(CONNECT_ROW), op={"type": "string"})
        value = db.change("a", 1, 1)[1] | {"after": value}
    registry.schemas["/schemas/ids/1"] = {"schema": json.dumps(schema), "schemaType": "JSON"}
    kafka.send("shop.a", [({"id": 1}, (1).to_bytes(5) + json.dumps(value).encode())], 0)
    tables = [TABLE if format == "flat" else {}]
    once(cli, pipeline(cli, kafka.source(format, schema_registry=registry.url), tables))
    expected = {"id": 1, "price": "12.34", "day": "2026-01-01", "either": True}
    assert cli.rows("a", "--columns", "id,price,day,either") == [expected]


def test_a_column_that_was_created_without_the_json_schema_keeps_its_numbers(cli, kafka, registry):
    kafka.send("shop.a", [(None, {"id": 0, "day": 20453})], 0)
    run(cli, kafka, registry)
    registry.schemas["/schemas/ids/1"] = {"schema": json.dumps(CONNECT_ROW), "schemaType": "JSON"}
    kafka.send("shop.a", [(None, (1).to_bytes(5) + json.dumps(CONNECT_VALUES).encode())], 0)
    run(cli, kafka, registry)
    assert cli.rows("a", "--columns", "day") == [{"day": 20453}, {"day": 20454}]


def test_glues_protobuf_decimal(cli, kafka, registry):
    text = """syntax = "proto3"; import "additionalTypes/decimal.proto"; import "metadata/metadata.proto";
        message Row { int64 id = 1; additionalTypes.Decimal price = 2; }"""
    registry.schemas["/schemas/ids/1"] = {"schema": text, "schemaType": "PROTOBUF"}
    # 12 units and 5 billionths.
    kafka.send("shop.a", [(None, (1).to_bytes(5) + b"\0\x08\1\x12\4\x08\x0c\x10\5")], 0)
    run(cli, kafka, registry)
    assert cli.rows("a", "--columns", "price") == [{"price": "12.000000005"}]


@pytest.mark.parametrize(("marker", "codes"), [("false", ["NULLS_REPLACED"]), (None, [])])
def test_an_avro_converter_that_replaces_null_is_reported(cli, kafka, db, registry, marker, codes):
    def with_default(schema, name, default):
        schema["fields"].append({"name": name, "type": ["string", "null"], "default": default})
        return schema

    texts = dict.fromkeys(["connector", "db", "schema", "table"], "string")
    source = with_default(avro_schema("Source", **texts, lsn="long"), "snapshot", "false")
    row = with_default(avro_schema("Value", id="long"), "state", "open")
    envelope = avro_schema("Envelope", before=["null", row], after=["null", "Value"], source=source, op="string")
    registry.schemas["/schemas/ids/1"] = {"schema": json.dumps(envelope)}
    key, value = db.change("a", 1, 1)
    value |= {"after": {"id": 1, "state": "open"}, "source": value["source"] | {"snapshot": marker}}
    kafka.send("shop.a", [(key, avro(1, envelope, value))], 0)
    once(cli, pipeline(cli, kafka.source(schema_registry=registry.url)))
    assert [warning["code"] for warning in cli.json("table", "describe", "a")["warnings"]] == codes
