"""A table with UUID keys, the workloads on it, and their expected results.

Every value is a function of a row number and a sequence, so the expected results need no merge.
"""

from dataclasses import dataclass
from pathlib import Path

import duckdb

# The type of each column in a spec and in SQL.
TYPES = {
    "id": ("string", "STRING"),
    "seq": ("long", "BIGINT"),
    "account": ("long", "BIGINT"),
    "status": ("string", "STRING"),
    "amount": ("decimal(12,2)", "DECIMAL(12, 2)"),
    "created": ("timestamp_ntz", "TIMESTAMP"),
    "city": ("string", "STRING"),
    "email": ("string", "STRING"),
    "note": ("string", "STRING"),
    "quantity": ("integer", "INTEGER"),
}
COLUMNS = list(TYPES)
# Partial updates leave these columns NULL.
OMITTED = ["email", "note"]
SMALL_BATCH, SMALL_BATCHES = 10_000, 3


@dataclass(frozen=True)
class Workload:
    title: str
    # The format of the measured input.
    suffix: str = "parquet"
    is_load: bool = False
    # A large batch changes one row in so many.
    stride: int | None = None
    is_partial: bool = False
    has_feed: bool = False
    has_history: bool = False
    has_key: bool = True


WORKLOADS = {
    "load_parquet": Workload("Unsorted first load from Parquet", is_load=True),
    "load_csv": Workload("Unsorted first load from CSV", "csv", is_load=True),
    "update": Workload("10,000 whole-row updates"),
    "partial": Workload("10,000 partial updates", is_partial=True),
    "feed": Workload("10,000 updates with a change feed", has_feed=True),
    "history": Workload("10,000 SCD type 2 changes", has_history=True),
    "merge": Workload("MERGE of 10,000 rows, no primary key", has_key=False),
    "bulk_parquet": Workload("A quarter of the rows change, from Parquet", stride=4),
    "bulk_debezium": Workload("A quarter of the rows change, from Debezium JSON", "jsonl", stride=4),
    "backfill": Workload("Half of the rows change, with a change feed", stride=2, has_feed=True),
}


@dataclass(frozen=True)
class Checksum:
    """Of a multiset of rows. Checksums add and subtract as the rows do."""

    count: int = 0
    digest: int = 0

    def __add__(self, other: Checksum) -> Checksum:
        return Checksum(self.count + other.count, self.digest + other.digest)

    def __sub__(self, other: Checksum) -> Checksum:
        return Checksum(self.count - other.count, self.digest - other.digest)


def checksum(database: duckdb.DuckDBPyConnection, relation: str, ended: str = "NULL") -> Checksum:
    """Covers every column, and the sequence at which a version of an SCD type 2 row ended."""
    values = ", ".join(f"{name}::{kind}" for name, (_, kind) in TYPES.items())
    query = f"SELECT count(*), sum(hash({values}, {ended}::BIGINT)) FROM {relation}"
    ((count, digest),) = database.execute(query).fetchall()
    return Checksum(count, digest or 0)


def payments(numbers: range, seq: int, kept: int | None = None) -> str:
    """A relation of rows at a sequence. The columns that partial updates omit are those of the sequence `kept`."""
    old = kept or seq
    return f"""(
        SELECT md5(n::TEXT)::UUID::TEXT AS id, {seq}::BIGINT AS seq, (hash(n, {seq}, 1) % 100000)::BIGINT AS account,
            ['new', 'paid', 'sent', 'lost'][1 + (hash(n, {seq}, 2) % 4)::INT] AS status,
            (hash(n, {seq}, 3) % 1000000 / 100)::DECIMAL(12, 2) AS amount,
            make_timestamp((1767225600 + hash(n, {seq}, 4) % 30000000)::BIGINT * 1000000) AS created,
            'city ' || hash(n, {seq}, 5) % 500 AS city,
            'user' || hash(n, {old}, 6) % 10000000 || '@example.com' AS email,
            'reference ' || md5(hash(n, {old}, 7)::TEXT) AS note, (hash(n, {seq}, 8) % 50)::INT AS quantity
        FROM range({numbers.start}, {numbers.stop}, {numbers.step}) AS numbers(n)
    )"""


def debezium(relation: str) -> str:
    """Updates as Debezium's PostgreSQL connector writes them, without schemas and with decimals as strings."""
    row = {name: name for name in COLUMNS} | {"amount": "amount::TEXT", "created": "epoch_us(created)"}
    times = "ts_ms := us // 1000, ts_us := us, ts_ns := us * 1000"
    return f"""(
        SELECT NULL AS before, struct_pack({", ".join(f"{name} := {value}" for name, value in row.items())}) AS after,
            struct_pack(version := '3.6.3.Final', connector := 'postgresql', name := 'shop', snapshot := 'false',
                db := 'shop', sequence := '["' || lsn - 200 || '","' || lsn || '"]', {times}, schema := 'public',
                "table" := 'payments', txId := lsn // 200, lsn := lsn, xmin := NULL) AS source,
            NULL AS transaction, 'u' AS op, unnest(struct_pack({times}))
        FROM (SELECT *, 30000000 + 200 * row_number() OVER () AS lsn, 1800000000000000 + lsn AS us FROM {relation})
    )"""


def write(relation: str, path: Path) -> Path:
    """Writes a file with DuckDB's defaults for its suffix."""
    duckdb.execute(f"COPY (FROM {relation}) TO '{path}'")
    return path


@dataclass(frozen=True)
class Batch:
    """Updates of rows that no other batch of the workload touches."""

    workload: Workload
    numbers: range
    seq: int

    def write(self, directory: Path) -> Path:
        events = self.after()
        if self.workload.is_partial:
            events = f"(SELECT * REPLACE ({', '.join(f'NULL::TEXT AS {name}' for name in OMITTED)}) FROM {events})"
        if self.workload.suffix == "jsonl":
            events = debezium(events)
        return write(events, directory / f"changes-{self.seq}.{self.workload.suffix}")

    def before(self) -> str:
        return payments(self.numbers, 1)

    def after(self) -> str:
        return payments(self.numbers, self.seq, 1 if self.workload.is_partial else None)


def batches(workload: Workload, rows: int) -> list[Batch]:
    if workload.stride:
        return [Batch(workload, range(0, rows, workload.stride), 2)]
    spread = (range(first, rows, rows // SMALL_BATCH)[:SMALL_BATCH] for first in range(SMALL_BATCHES))
    return [Batch(workload, numbers, seq) for seq, numbers in enumerate(spread, 2)]
