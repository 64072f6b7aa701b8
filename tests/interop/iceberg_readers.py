"""PyIceberg and DuckDB as readers of an Iceberg table's location."""

import functools

import pyarrow as pa
import readers
from pyiceberg.table import StaticTable


@functools.cache
def duckdb():
    return readers.open_duckdb(("avro", "httpfs", "iceberg"))


def load(location):
    return StaticTable.from_metadata(f"file://{location}")


def snapshots(location):
    """The ids of the listed snapshots, by Delta version."""
    return {int(own.summary["tidegate.delta-version"]): own.snapshot_id for own in load(location).snapshots()}


def pyiceberg_rows(location, snapshot=None, where="true"):
    return load(location).scan(row_filter=where, snapshot_id=snapshot).to_arrow()


def duckdb_rows(location, snapshot=None, where="true"):
    option = f", snapshot_from_id = {snapshot}" if snapshot else ""
    return duckdb().execute(f"SELECT * FROM iceberg_scan('{location}'{option}) WHERE {where}").to_arrow_table()


READERS = {"PyIceberg": pyiceberg_rows, "DuckDB": duckdb_rows}


def widened(table):
    """A table with the types that Iceberg has for it: no integer is narrower than 32 bits."""
    for position, field in enumerate(table.schema):
        if field.type in (pa.int8(), pa.int16()):
            table = table.set_column(position, field.name, table.column(position).cast(pa.int32()))
    return table
