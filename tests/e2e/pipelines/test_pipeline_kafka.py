"""Kafka as a source, against librdkafka's mock cluster."""

import io
import json
import re
import shutil
import signal
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from confluent_kafka import Consumer, TopicPartition
from pipeline_events import by_table, events_applied, events_in, once, pipeline, rows, status
from support.mock_aws import DENIED

TYPED = {"schema": [{"name": "id", "type": "long"}, {"name": "v", "type": "long"}]}


def group_offset(kafka, topic):
    consumer = Consumer({"bootstrap.servers": kafka.address, "group.id": "tidegate-p"})
    (partition,) = consumer.committed([TopicPartition(topic, 0)], timeout=30)
    consumer.close()
    return partition.offset


def test_one_mixed_topic_syncs_fifty_tables(cli, kafka, db):
    tables = [f"t{n}" for n in range(50)]
    kafka.send("shop.all", [*db.workload(tables, 1000), db.change("other", 1, 1, "audit"), (None, {"ts_ms": 1})])
    file = pipeline(cli, kafka.source(), [{"match": "public.*", "name": "shop.{table}"}])
    routes = {route["source"]: route for route in cli.json("pipeline", "discover", "-f", file)}
    assert (routes["shop.public.t7"]["table"], routes["shop.public.t7"]["keys"]) == ("shop.t7", ["id"])
    assert routes["shop.audit.other"]["table"] is None
    assert cli.json("table", "list") == []
    assert sum(line["events"] for line in once(cli, file).values()) == 1050
    for table in tables:
        assert cli.rows(f"shop.{table}") == db.rows(table)
    assert [(line["events"], line["version"]) for line in once(cli, file).values()] == [(0, 1)] * 50


def test_a_batch_of_only_null_records_moves_the_offsets(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    once(cli, file)
    kafka.send("shop.a", [({"id": 9}, None)] * 2, 0)
    # A tombstone without its delete counts as one.
    assert once(cli, file)["a"]["events"] == 2
    assert cli.json("table", "describe", "a")["offsets"] == {"shop.a/0": 3}
    assert group_offset(kafka, "shop.a") == 3


@pytest.mark.core
def test_quiet_and_new_topics_are_flushed_and_sigterm_stops_cleanly(cli, kafka, db, background, eventually):
    kafka.send("shop.a", [db.change("a", 1, 1)])
    process = background(pipeline(cli, kafka.source()))
    eventually(lambda: rows(cli, "a") == db.rows("a"))
    kafka.send("shop.b", [db.change("b", 1, 1)])
    eventually(lambda: rows(cli, "b") == db.rows("b"))
    eventually(lambda: [table["lag_events"] for table in status(cli)["tables"]] == [0, 0])
    assert status(cli)["state"] == "running"
    process.terminate()
    assert process.wait() == 0
    assert status(cli)["state"] == "stopped"


def test_a_table_that_fails_at_offset_zero_catches_up_after_the_fix(cli, kafka, db):
    records = [db.change("bad", 99, "text"), *db.workload(["good", "bad"], 30)]
    kafka.send("shop.all", records, 0, timestamp=1000)
    small = {"max_events": 10}
    result = once(cli, pipeline(cli, kafka.source(), defaults=TYPED, trigger=small), code=1)
    assert result["bad"]["error"]["code"] == "INVALID_VALUE"
    assert cli.rows("good") == db.rows("good")
    tables = by_table(status(cli)["tables"])
    assert (tables["good"]["lag_events"], tables["bad"]["lag_events"]) == (0, len(records))
    assert tables["bad"]["lag_seconds"] > 1e9 and "INVALID_VALUE" in tables["bad"]["error"]
    assert group_offset(kafka, "shop.all") == 0

    kafka.send("shop.all", db.workload(["good", "bad"], 10), 0)
    once(cli, pipeline(cli, kafka.source(), defaults=TYPED | {"on_invalid": "quarantine"}, trigger=small))
    assert cli.rows("bad") == db.rows("bad")[:-1]
    assert [reject["source_offset"] for reject in cli.json("rejects", "bad")] == [0]
    assert events_applied(cli, "good") + events_applied(cli, "bad") == len(records) + 12


def test_added_dropped_and_restored_tables_are_backfilled(cli, kafka, db):
    for _ in range(2):
        kafka.send("shop.all", db.workload(["a", "b", "c", "d"], 20))
        once(cli, pipeline(cli, kafka.source(), [{"match": "[abd]"}]))
    cli.run("table", "drop", "a", "--yes")
    cli.run("restore", "b", "--version", 1)
    file = pipeline(cli, kafka.source())
    assert once(cli, file)["d"]["events"] == 0
    for table in "abcd":
        assert cli.rows(table) == db.rows(table)
    cli.run("pipeline", "drop", "p")
    assert [line["events"] for line in once(cli, file).values()] == [0] * 4


@pytest.mark.parametrize("step", ["data file", "commit", "response to the commit"])
def test_kill_9_neither_loses_nor_repeats_events(cli, kafka, db, background, aws, step):
    """The kill comes at a request of table `a`, in its second batch."""

    def kill_at_step(request, forward):
        is_commit = re.fullmatch(r"/lake/tables/a/_delta_log/\d+\.json", request.path)
        is_data = re.fullmatch(r"/lake/tables/a/[^/]+\.parquet", request.path)
        if request.method != "PUT" or not (is_data if step == "data file" else is_commit):
            return forward()
        if step == "response to the commit":
            forward()
        started.wait()
        process.kill()
        return DENIED

    cli.env["TIDEGATE_LAKE"] = "s3://lake/tables"
    file, started = pipeline(cli, kafka.source()), threading.Event()
    kafka.send("shop.all", db.workload(["a", "b"], 20))
    once(cli, file)
    kafka.send("shop.all", db.workload(["a", "b"], 20))
    plain, aws.intercept = aws.intercept, kill_at_step
    process = background(file)
    started.set()
    assert process.wait(120) == -signal.SIGKILL
    aws.intercept = plain
    once(cli, file)
    assert (cli.rows("a"), cli.rows("b")) == (db.rows("a"), db.rows("b"))
    commits = [own for own in aws.bucket.objects.all() if re.search(r"_delta_log/\d+\.json$", own.key)]
    assert sum(events_in(own.get()["Body"].read()) for own in commits) == 2 * 22


@pytest.mark.parametrize("start", ["latest", "2200-01-01T00:00:00Z"])
def test_the_start_is_stored_before_the_first_record(cli, kafka, db, start):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    file = pipeline(cli, kafka.source(start=start))
    assert once(cli, file) == {}
    kafka.send("shop.a", [db.change("a", 2, 2)], 0)
    once(cli, file)
    assert cli.rows("a") == [{"id": 2, "v": 2}]


def test_a_recreated_topic_is_an_error_even_if_it_is_longer(cli, kafka, db):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    once(cli, pipeline(cli, kafka.source()))
    other = type(kafka)()
    other.send("shop.a", db.workload(["a"], 5), 0)
    file = pipeline(cli, other.source())
    for _ in range(2):
        assert "shop.a was recreated" in cli.fails("pipeline", "run", "-f", file, "--once")
        cli.run("pipeline", "drop", "p")
    once(cli, pipeline(cli, other.source(), name="renamed"))
    assert cli.rows("a") == db.rows("a")


def test_unreadable_records_are_quarantined_and_pretty_json_is_read(cli, kafka, db):
    key, value = db.change("a", 1, 1)
    broken = [b"not json", b"\xff\xfe", json.dumps(value).encode()[:-1], b'{"x":' + json.dumps(value).encode()]
    good = [(key, json.dumps(value, indent=2).encode()), db.change("a", 2, 2)]
    kafka.send("shop.a", [*((key, record) for record in broken), *good], 0)
    assert once(cli, pipeline(cli, kafka.source()), code=1)["a"]["error"]["code"] == "INVALID_RECORD"
    assert once(cli, pipeline(cli, kafka.source(), defaults={"on_invalid": "quarantine"}))["a"]["quarantined"] == 4
    assert cli.rows("a") == db.rows("a")


def test_flat_records_are_routed_by_topic(cli, kafka):
    kafka.send("shop.page-views", [({"id": 1}, {"id": 1, "v": v}) for v in (5, 3)])
    assert "source.format" in cli.fails("pipeline", "run", "--once", "-f", pipeline(cli, kafka.source()))
    once(cli, pipeline(cli, kafka.source("flat"), [{"sequence_by": "_source_offset"}]))
    assert cli.rows("page_views") == [{"id": 1, "v": 3}]


def test_one_name_for_two_source_tables_must_be_explicit(cli, kafka, db):
    kafka.send("shop.all", [db.change("a", 1, 1, "east"), db.change("a", 2, 2, "west")])
    assert "{schema}" in cli.fails("pipeline", "run", "--once", "-f", pipeline(cli, kafka.source()), code=2)
    once(cli, pipeline(cli, kafka.source(), [{"name": "a", "merge": False}]))
    assert cli.rows("a") == db.rows("a")


@pytest.fixture
def registry():
    schemas = {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            schema = schemas.get(self.path.removeprefix("/base/schemas/ids/").partition("?")[0])
            allowed = self.headers["Authorization"] == "Bearer sesame"
            self.send_response(401 if not allowed else 200 if schema else 404)
            self.end_headers()
            self.wfile.write(json.dumps({"schema": json.dumps(schema)}).encode())

    def encode(number, schema, datum):
        import fastavro

        schemas[str(number)] = schema
        out = io.BytesIO()
        fastavro.schemaless_writer(out, schema, datum)
        return number.to_bytes(5, "big") + out.getvalue()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/base", encode
        server.shutdown()


@pytest.mark.core
def test_confluent_avro_with_a_new_schema_and_a_truncated_record(cli, kafka, db, registry):
    url, encode = registry

    def record(name, **fields):
        return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}

    def framed(number, change, **columns):
        text = dict.fromkeys(["connector", "db", "schema", "table"], "string")
        row, source = record("Value", id="long", v=["null", "long"], **columns), record("Source", **text, lsn="long")
        envelope = record("Envelope", before=["null", row], after=["null", "Value"], source=source, op="string")
        return encode(1, record("Key", id="long"), change[0]), encode(number, envelope, change[1])

    first, second, dated = framed(2, db.change("a", 1, 1)), framed(2, db.change("a", 2, 2)), db.change("a", 3, 3)
    dated[1]["after"]["day"] = 1
    third = framed(3, dated, day={"type": "int", "logicalType": "date"})
    kafka.send("shop.a", [first, (first[0], first[1][:-3]), second, third, framed(2, db.change("a", 2, None))], 0)
    run = ("pipeline", "run", "--once", "-f")
    assert "schema_registry" in cli.fails(*run, pipeline(cli, kafka.source()))
    assert "401" in cli.fails(*run, pipeline(cli, kafka.source(schema_registry=url)))
    source = kafka.source(schema_registry={"url": url, "token": "env:TOKEN"})
    result = once(cli, pipeline(cli, source, defaults={"on_invalid": "quarantine"}), env={"TOKEN": "sesame"})
    assert result["a"]["quarantined"] == 1
    assert cli.rows("a") == [{"id": 1, "v": 1, "day": None}, {"id": 3, "v": 3, "day": "1970-01-02"}]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"properties": {"sasl.password": "sesame"}}, "env:NAME"),
        ({"properties": {"sasl.pasword": "sesame"}}, "unknown Kafka property"),
        ({"properties": {"auto.offset.reset": "latest"}}, "cannot be set"),
        ({"schema_registry": "http://user:sesame@127.0.0.1"}, "without credentials"),
        ({"schema_registry": {"url": "http://127.0.0.1", "password": "sesame"}}, "env:NAME"),
        ({"start": "yesterday"}, "earliest"),
    ],
)
def test_invalid_settings_are_rejected_without_repeating_secrets(cli, kafka, options, message):
    error = cli.fails("pipeline", "validate", "-f", pipeline(cli, kafka.source(**options)), code=2)
    assert message in error and "sesame" not in error


def test_a_transform_filters_and_computes_columns(cli, kafka):
    kafka.send("shop.a", [({"id": n}, {"id": n, "v": n}) for n in range(3)], 0)
    table = {"sequence_by": "v", "transform": "SELECT id, v * 10 AS v FROM source WHERE id > 0"}
    file = pipeline(cli, kafka.source("flat"), [table])
    once(cli, file)
    kafka.send("shop.a", [({"id": 1}, None)], 0)
    assert "cannot apply a tombstone" in once(cli, file, code=1)["a"]["error"]["message"]
    cli.run("table", "acknowledge", "a", "--code", "TOMBSTONE_SKIPPED")
    assert once(cli, file)["a"]["offsets"] == {"shop.a/0": 4}
    assert cli.rows("a") == [{"id": 1, "v": 10}, {"id": 2, "v": 20}]


def test_a_copy_of_the_lake_leaves_the_consumer_group_alone(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    once(cli, file)
    shutil.copytree(cli.cwd / "data/lake", cli.cwd / "staging/lake")
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / "staging")
    for key, options in enumerate([[], ["--as-copy"]], 2):
        cli.run("recover", *options)
        kafka.send("shop.a", [db.change("a", key, 1)], 0)
        once(cli, file)
        assert (cli.rows("a"), group_offset(kafka, "shop.a")) == (db.rows("a"), 1)
