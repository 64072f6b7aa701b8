"""Tables with `iceberg: true`, and their comparison with other readers."""

import json
import subprocess

import iceberg_readers
import pyarrow
import pyarrow.parquet
from rows import Bag

COLUMNS = {"id": "long", "seq": "long", "op": "string", "note": "string"}
TYPED = COLUMNS | {
    "tiny": "byte",
    "price": "decimal(12,2)",
    "huge": "decimal(38,4)",
    "ratio": "double",
    "flag": "boolean",
    "day": "date",
    "at": "timestamp",
    "local": "timestamp_ntz",
    "tags": "array<string>",
    "counts": "map<string,long>",
    "place": "struct<city:string,point:struct<x:double,y:double>>",
}


def spec(name="t", columns=COLUMNS, **fields):
    schema = [{"name": column, "type": kind} for column, kind in columns.items()]
    own = {"name": name, "schema": schema, "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'd'"}
    return {field: value for field, value in (own | {"iceberg": True} | fields).items() if value is not None}


def events(ids, seq, op="u", **values):
    return [{"id": key, "seq": seq, "op": op, "note": f"n{key % 3}-{seq}"} | values for key in ids]


def typed_events(ids, seq):
    def values(key):
        return {
            "tiny": key % 100 - 50,
            "price": f"{key % 4 - 2}.28",
            "huge": f"{10**30 + key}.0001",
            "ratio": key / 4,
            "flag": key % 2 == 0,
            "day": f"2026-03-{key % 3 + 1:02}",
            "at": f"2026-03-01T10:00:00.{key % 2 + 1:06}Z",
            "local": f"2026-03-01T10:00:00.{seq:06}",
            "tags": [f"t{seq}", None],
            "counts": {"a": key, "b": None},
            "place": {"city": "Zürich", "point": {"x": 1.5, "y": seq}},
        }

    return [event | (values(event["id"]) if event["id"] % 7 else {}) for event in events(ids, seq)]


def load(cli, table="t", make=events, count=60):
    """Three batches, which leave deleted rows in two files."""
    cli.apply(table, make(range(count), 1))
    cli.apply(table, make(range(0, count + 20, 4), 2))
    cli.apply(table, events(range(0, count, 5), 3, "d"))


def alter(cli, table_spec, **options):
    return cli.run("table", "alter", table_spec["name"], "-f", "-", stdin=json.dumps(table_spec), **options)


def delta_rows(cli, table="t", *arguments):
    command = [cli.binary, "read", table, "-o", "parquet", *map(str, arguments)]
    done = subprocess.run(command, cwd=cli.cwd, env=cli.env, capture_output=True, check=True)
    return pyarrow.parquet.read_table(pyarrow.BufferReader(done.stdout))


def assert_same(expected, found, what=""):
    difference = Bag(iceberg_readers.widened(expected)).difference(Bag(iceberg_readers.widened(found)))
    assert difference is None, f"{what}: {difference}"


def check(cli, table="t", filters=()):
    """Compares the Iceberg table with the latest Delta version, and returns the number of rows."""
    description = cli.json("table", "describe", table)
    location, status = description["location"], description["iceberg"]
    assert (status["version"], status["lag_versions"]) == (description["version"], 0), status
    for where in ("true", *filters):
        expected = delta_rows(cli, table, "--where", where)
        assert where == "true" or 0 < expected.num_rows < description["rows"], where
        for reader, read in iceberg_readers.READERS.items():
            assert_same(expected, read(location, where=where), f"{reader} where {where}")
    count = iceberg_readers.duckdb().execute(f"SELECT count(*) FROM iceberg_scan('{location}')").fetchone()
    assert count == (description["rows"],)
    return description["rows"]
