"""The schema-less, flattened and Avro forms of the captures give the same tables as the form with schemas.

tests/tests/product/captures.rs compares that form of the PostgreSQL captures with the source's dumps.
"""

import functools
import itertools
import json
import re
import tarfile
from pathlib import Path

import pyarrow as pa
import pytest

CAPTURES = Path(__file__).resolve().parents[2] / "captures"
SPECS = CAPTURES / "specs/small-pg"
TABLES = sorted({path.name.split(".")[0] for path in SPECS.glob("*.yaml")})
UNITS = {"io.debezium.time.Timestamp": "epoch_ms", "io.debezium.time.MicroTimestamp": "epoch_us"}


@functools.cache
def load(capture, form):
    """The lines of a capture by record number."""
    lines = pa.input_stream(CAPTURES / capture / f"events.{form}.jsonl.zst").read().splitlines(keepends=True)
    return {json.loads(line)["seq"]: line for line in lines}


@functools.cache
def changes(capture):
    values = {number: json.loads(line)["value"] for number, line in load(capture, "sch").items()}
    return {number: value for number, value in values.items() if value and "after" in value["payload"]}


def settings(value):
    """What a user declares in place of an event's schema: scales and units by column."""
    found = {}
    for field in value["schema"]["fields"][1]["fields"]:
        kind = field.get("items", field)
        if "scale" in kind.get("parameters", {}):
            found[field["field"]] = dict(scale=int(kind["parameters"]["scale"]))
        elif kind.get("name") in UNITS:
            found[field["field"]] = dict(encoding=UNITS[kind["name"]])
    return found


def replay(cli, capture, form, spec, events):
    """Applies a form without schemas, altering the table where the source's types changed."""
    lines = load(capture, form)
    for part, (declared, numbers) in enumerate(itertools.groupby(events, lambda number: settings(events[number]))):
        schema = [c | ({} if "string" in c["type"] else declared.get(c["name"], {})) for c in spec["schema"]]
        command = ["alter", form] if part else ["create"]
        cli.run("table", *command, "-f", "-", stdin=json.dumps(spec | dict(name=form, schema=schema)))
        cli.apply(form, cli.write("events.jsonl", b"".join(lines.get(number, b"") for number in numbers)))
    return cli.rows(form)


def compare_forms(cli, capture, text, untyped=(), **flat_options):
    name = cli.create(text)["table"]
    table = re.search(r"table: \"?\w+\.([\w ]+)", text)[1]
    events = {n: value for n, value in changes(capture).items() if value["payload"]["source"]["table"] == table}
    if (capture, table) == ("small-mysql", "customers"):
        # Its source renames `dt`, and the events here lack that DDL.
        cli.run("table", "acknowledge", name, "--code", "COLUMN_SPLIT", "--always")
    cli.apply(name, cli.write("events.jsonl", b"".join(load(capture, "sch")[number] for number in events)))
    expected, resolved = cli.rows(name), cli.json("table", "describe", name)["spec"]
    schema = [{k: v for k, v in column.items() if k != "since"} for column in resolved["columns"]]
    spec = resolved["spec"] | dict(schema=schema, location=None, absent_fields="keep")
    typed = spec | dict(schema=[c for c in schema if c["name"] not in untyped], except_column_list=list(untyped))
    rows = [{k: v for k, v in row.items() if k not in untyped} for row in expected]
    assert rows and replay(cli, capture, "nosch", typed, events) == rows

    # Flattening drops truncates, so the events before the last one are left out.
    start = max((n for n, value in events.items() if value["payload"]["op"] == "t"), default=-1)
    flat = typed | dict(source=spec["source"] | dict(format="debezium-flat")) | flat_options
    assert replay(cli, capture, "flat", flat, {n: value for n, value in events.items() if n > start}) == rows
    return spec, expected


# Times of day that are declared as strings: only a schema shows that they are times.
UNTYPED = ["c_time", "c_time3"]


@pytest.mark.parametrize(
    "capture, table", [("pg_default", t) for t in TABLES] + [("pg_string", t) for t in ("docs", "orders", "types_all")]
)
def test_postgres(cli, capture, table):
    text = (SPECS / (f"{table}.{capture}.yaml" if table == "types_all" else f"{table}.yaml")).read_text()
    # The flattened rows of this table's incremental snapshot have no LSN.
    options = dict(sequence_by="_source_offset") if table == "late_table" else {}
    untyped = UNTYPED if table == "types_all" else ()
    spec, expected = compare_forms(cli, f"small-pg/{capture}", text, untyped, **options)
    # Avro cannot hold the column names of weird_table.
    if capture == "pg_default" and table != "weird_table":
        with tarfile.open(CAPTURES / "small-pg/pg_default/avro.tar.xz") as archive:
            archive.extractall(cli.cwd, [member for member in archive if f".{table}+" in member.name])
        cli.create(spec | dict(name="avro"))
        cli.apply("avro", "avro")
        assert cli.rows("avro") == expected


@pytest.mark.parametrize("table, keys", dict(customers="id", orders="region, id", ci_key="k", born="id").items())
def test_mysql(cli, table, keys):
    text = f"name: t\nkeys: [{keys}]\nsource: {{format: debezium, table: inv.{table}}}"
    # This capture was flattened without binlog positions.
    _, rows = compare_forms(cli, "small-mysql", text, sequence_by="_source_offset")
    dump = [json.loads(line) for line in (CAPTURES / f"small-mysql/truth/inv.{table}.jsonl").read_text().splitlines()]
    # The dump holds MySQL's own text, which differs for the other types.
    columns = ["id", "name", "bal", "tiny", "t4", "e", "s", "j", "y", "txt", "ch"] if table == "customers" else dump[0]
    assert sorted(str([str(row[c]) for c in columns]) for row in rows) == sorted(
        str([str(row[c]) for c in columns]) for row in dump
    )
