"""Protobuf records, and the schema registry of AWS Glue."""

import base64
import io
import json
import uuid
import zlib
from pathlib import Path

import fastavro
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from pipeline_events import once, pipeline, rows, status
from werkzeug import Response

TEXT = 'syntax = "proto3"; message Row { int64 id = 1; optional int32 n = 2; string email = 3; } message Other {}'
DESCRIPTOR = text_format.Parse(
    """name: "row.proto" syntax: "proto3" message_type { name: "Row" oneof_decl { name: "_n" }
    field { name: "id" number: 1 type: TYPE_INT64 label: LABEL_OPTIONAL }
    field { name: "n" number: 2 type: TYPE_INT32 label: LABEL_OPTIONAL oneof_index: 0 proto3_optional: true }
    field { name: "email" number: 3 type: TYPE_STRING label: LABEL_OPTIONAL } }""",
    descriptor_pb2.FileDescriptorProto(),
)
FILE = descriptor_pool.DescriptorPool().AddSerializedFile(DESCRIPTOR.SerializeToString())
Row = message_factory.GetMessageClass(FILE.message_types_by_name["Row"])
PREFIX = b"\0\0\0\0\1\0"


def row(**fields):
    return Row(**fields).SerializeToString()


def columns(cli):
    return cli.rows("a", "--columns", "id,n,email")


def flat(cli, kafka, schema_registry, **settings):
    table = {"keys": ["id"], "sequence_by": "_source_offset"} | settings
    return pipeline(cli, kafka.source("flat", schema_registry=schema_registry), [table])


@pytest.fixture
def registry(registry):
    registry.schemas["/schemas/ids/1"] = {"schema": TEXT, "schemaType": "PROTOBUF"}
    return registry


@pytest.mark.core
def test_a_capture_of_debezium_gives_the_rows_of_its_database(cli, kafka, registry):
    capture = json.loads(Path(__file__).with_name("captures").joinpath("debezium-protobuf.json").read_text())
    registry.schemas = {f"/schemas/ids/{number}": schema for number, schema in capture["schemas"].items()}
    kafka.send("shop.items", [[part and base64.b64decode(part) for part in record] for record in capture["records"]])
    once(cli, pipeline(cli, kafka.source(schema_registry=registry.url), capture["tables"]))
    assert cli.rows("items") == capture["rows"]


def test_a_debezium_schema_without_nulls_stops_its_table(cli, kafka, registry):
    capture = json.loads(Path(__file__).with_name("captures").joinpath("debezium-protobuf.json").read_text())
    for number, schema in capture["schemas"].items():
        registry.schemas[f"/schemas/ids/{number}"] = schema | {"schema": schema["schema"].replace("optional ", "")}
    kafka.send("shop.items", [[part and base64.b64decode(part) for part in record] for record in capture["records"]])
    file = pipeline(cli, kafka.source(schema_registry=registry.url))
    assert "optional.for.nullables=true" in cli.fails("pipeline", "run", "-f", file, "--once")
    cli.run("table", "acknowledge", "items", "--code", "NULLS_LOST")
    once(cli, file)
    assert len(cli.rows("items")) == len(capture["rows"])


@pytest.mark.parametrize("schema", [TEXT, base64.b64encode(DESCRIPTOR.SerializeToString()).decode()])
def test_an_absent_field_is_null_or_its_default(cli, kafka, registry, schema):
    registry.schemas["/schemas/ids/1"]["schema"] = schema
    values = [row(id=1, n=5, email="ann"), row(id=2, n=0), row(id=1), row()]
    kafka.send("shop.a", [(None, PREFIX + value) for value in values], 0)
    once(cli, flat(cli, kafka, registry.url))
    assert columns(cli) == [{"id": key, "n": n, "email": ""} for key, n in [(0, None), (1, None), (2, 0)]]


def test_an_empty_message_beside_a_header_is_no_tombstone(cli, kafka, registry):
    guid = uuid.UUID(int=7)
    registry.schemas[f"/schemas/guids/{guid}"] = registry.schemas["/schemas/ids/1"]
    kafka.send("shop.a", [(None, row())], 0, headers={"__value_schema_id": b"\1" + guid.bytes + b"\0"})
    once(cli, flat(cli, kafka, registry.url))
    assert columns(cli) == [{"id": 0, "n": None, "email": ""}]


def test_a_broken_record_is_quarantined_without_its_hidden_values(cli, kafka, registry):
    broken = row(id=2, email="bob@example.com") + b"\x10"
    kafka.send("shop.a", [(None, PREFIX + row(id=1, email="ann@example.com")), (None, PREFIX + broken)], 0)
    file = flat(cli, kafka, registry.url, mask={"email": "null"}, on_invalid="quarantine")
    assert once(cli, file)["a"]["quarantined"] == 1
    assert columns(cli) == [{"id": 1, "n": None, "email": None}]
    (reject,) = cli.json("rejects", "a")
    assert "example" not in str(reject) and "base64" not in str(reject)


def test_validate_decodes_the_latest_records_on_request(cli, kafka, registry):
    kafka.send("shop.a", [(None, PREFIX + row(id=1))], 0)
    file = flat(cli, kafka, registry.url)
    assert cli.json("pipeline", "validate", "-f", file, "--connect")["plan"][0]["action"] == "create"
    registry.schemas["/schemas/ids/1"]["schema"] = 'syntax = "proto3"; message Row { Missing id = 1; }'
    assert cli.json("pipeline", "validate", "-f", file)["valid"]
    assert "Missing" in cli.run("pipeline", "validate", "-f", file, "--connect", code=None).stderr


def glue_record(aws, data_format, is_compressed=False):
    """Registers a schema, and returns a record of it."""
    fields = [{"name": "id", "type": "long"}, {"name": "n", "type": "int"}, {"name": "email", "type": "string"}]
    avro, out, datum = {"type": "record", "name": "Row", "fields": fields}, io.BytesIO(), dict(id=1, n=2, email="ann")
    fastavro.schemaless_writer(out, avro, datum)
    schema, body = {
        "AVRO": (json.dumps(avro), out.getvalue()),
        "JSON": ('{"type": "object"}', json.dumps(datum).encode()),
        # Glue numbers the types by name, so `Row` follows `Other`.
        "PROTOBUF": (TEXT, b"\1" + row(**datum)),
    }[data_format]
    aws.glue.create_registry(RegistryName="shop")
    settings = dict(SchemaName="row", DataFormat=data_format, Compatibility="NONE", SchemaDefinition=schema)
    version = uuid.UUID(aws.glue.create_schema(RegistryId={"RegistryName": "shop"}, **settings)["SchemaVersionId"])
    return None, (b"\3\5" + version.bytes + zlib.compress(body) if is_compressed else b"\3\0" + version.bytes + body)


@pytest.mark.parametrize(
    ("data_format", "is_compressed"),
    [("AVRO", False), ("JSON", True), pytest.param("PROTOBUF", True, marks=pytest.mark.core)],
)
def test_glue(cli, kafka, aws, data_format, is_compressed):
    kafka.send("shop.a", [glue_record(aws, data_format, is_compressed)], 0)
    once(cli, flat(cli, kafka, {"glue": {}}))
    assert columns(cli) == [{"id": 1, "n": 2, "email": "ann"}]


def test_glue_names_a_wrong_region_or_permission(cli, kafka, aws, registry):
    def error(schema_registry):
        file = flat(cli, kafka, schema_registry)
        return cli.run("pipeline", "validate", "-f", file, "--connect", code=None).stderr

    kafka.send("shop.a", [glue_record(aws, "AVRO")], 0)
    assert "in region eu-west-1 has no schema" in error({"glue": {"region": "eu-west-1"}})
    assert "set source.kafka.schema_registry.glue" in error(registry.url)
    assert "expected an AWS region" in error({"glue": {"region": "example.com/"}})
    aws.intercept = lambda request, forward: Response('{"__type": "AccessDeniedException"}', 400)
    assert "glue:GetSchemaVersion" in error({"glue": {}})


def test_an_outage_of_glue_loses_no_record(cli, kafka, aws, background, eventually):
    kafka.send("shop.a", [glue_record(aws, "AVRO")], 0)
    aws.intercept = lambda request, forward: Response("", 500)
    background(flat(cli, kafka, {"glue": {}}, on_invalid="quarantine"))
    eventually(lambda: "HTTP 500" in json.dumps(status(cli)))
    aws.intercept = lambda request, forward: forward()
    eventually(lambda: rows(cli, "a"))


def register(registry, number, fields, imports="", **more):
    """Adds a schema, and returns the start of a record of it whose `id` is 1."""
    text = f'syntax = "proto3"; {imports} message Row {{ int64 id = 1; {fields} }}'
    registry.schemas[f"/schemas/ids/{number}"] = {"schema": text, "schemaType": "PROTOBUF"} | more
    return number.to_bytes(5, "big") + b"\0\x08\1"


@pytest.mark.parametrize("is_one_batch", [False, True])
def test_a_field_that_the_schema_lacks_is_null(cli, kafka, registry, is_one_batch):
    kafka.send("shop.a", [(None, PREFIX + row(id=1, n=5, email="ann"))], 0)
    if not is_one_batch:
        once(cli, flat(cli, kafka, registry.url))
    kafka.send("shop.a", [(None, register(registry, 2, "int32 n = 2;") + b"\x10\6")], 0)
    once(cli, flat(cli, kafka, registry.url))
    assert columns(cli) == [{"id": 1, "n": 6, "email": None}]


@pytest.mark.parametrize(("old", "new", "stored"), [("string", "bytes", "test"), ("bytes", "string", "dGVzdA==")])
def test_a_field_changes_between_string_and_bytes(cli, kafka, registry, old, new, stored):
    for number, kind, value in [(2, old, b"\1a"), (3, new, b"\4test")]:
        kafka.send("shop.a", [(None, register(registry, number, f"{kind} v = 2;") + b"\x12" + value)], 0)
        once(cli, flat(cli, kafka, registry.url))
    assert cli.rows("a", "--columns", "v") == [{"v": stored}]


def test_a_decimal_of_another_scale_and_a_date_without_its_day(cli, kafka, registry):
    imports = 'import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";'
    scale = '(confluent.field_meta) = {params: [{key: "precision", value: "9"}, {key: "scale", value: "2"}]}'
    start = register(registry, 2, f"confluent.type.Decimal v = 2 [{scale}]; google.type.Date day = 3;", imports)
    # The unscaled 15 at scale 1, and February 2026.
    kafka.send("shop.a", [(None, start + b"\x12\5\x0a\1\x0f\x18\1" + b"\x1a\5\x08\xea\x0f\x10\2")], 0)
    once(cli, flat(cli, kafka, registry.url))
    assert cli.rows("a", "--columns", "v,day") == [{"v": "1.50", "day": None}]
    assert [own["code"] for own in cli.json("table", "describe", "a")["warnings"]] == ["SET_TO_NULL"]


@pytest.mark.parametrize("answer", ["no route", {"error_code": 404}])
def test_a_proxys_404_loses_no_record_and_a_deleted_reference_is_found(cli, kafka, registry, answer):
    references = [{"name": "part.proto", "subject": "part", "version": 1}]
    kafka.send("shop.a", [(None, register(registry, 2, "", 'import "part.proto";', references=references))], 0)
    registry.schemas["/subjects/part/versions/1?deleted=true"] = {"schema": 'syntax = "proto3"; message Part {}'}
    file = flat(cli, kafka, registry.url, on_invalid="quarantine")

    kept = registry.schemas, registry.missing
    registry.schemas, registry.missing = {}, answer
    assert "HTTP 404" in cli.run("pipeline", "run", "--once", "-f", file, code=None).stderr
    registry.schemas, registry.missing = kept
    once(cli, file)
    assert cli.rows("a", "--columns", "id") == [{"id": 1}]
