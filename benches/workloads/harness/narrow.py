"""A table of narrow rows, its batches of 10,000 changes, and their expected result."""

import sys
from pathlib import Path

import duckdb

from harness.orders import export

SPEC: dict[str, object] = {
    "sequence_by": "seq",
    "apply_as_deletes": "op = 'D'",
    "except_column_list": ["op"],
    "maintenance": "auto",
}
CHECKSUM = "SELECT count(*), sum(hash(id, seq, amount)) FROM "


def base(rows: int, directory: Path) -> Path:
    query = f"SELECT id, 0::BIGINT AS seq, (hash(id) % 10000)::BIGINT AS amount, 'U' AS op FROM range({rows}) ids(id)"
    return export(query, directory / "base.parquet")


def changes(rows: int, number: int, directory: Path) -> Path:
    """70% updates and 10% deletes, spread over the whole table, and 20% inserts."""
    stride = rows // 8000
    query = f"""
        SELECT if(n < 8000, n * {stride} + hash(n, {number}) % {stride}, {rows} + {number} * 2000 + n)::BIGINT AS id,
            {number}::BIGINT AS seq, n AS amount, if(n < 8000 AND n % 8 = 0, 'D', 'U') AS op
        FROM range(10000) AS numbers(n) ORDER BY hash(n)
    """
    return export(query, directory / f"changes-{number}.parquet")


def require_expected(found: object, directory: Path) -> None:
    """Compares the result of `CHECKSUM` with DuckDB's own merge of the files."""
    expected = duckdb.execute(f"""
        WITH newest AS (FROM '{directory}/changes-*.parquet' QUALIFY seq = max(seq) OVER (PARTITION BY id))
        {CHECKSUM} (FROM '{directory}/base.parquet' ANTI JOIN newest USING (id) UNION ALL FROM newest WHERE op = 'U')
    """).fetchall()
    if found != expected:
        sys.exit(f"results differ: expected {expected}, found {found}")
