"""Iceberg v2 and v3 beside Delta on an aged table: what publishing costs, and how fast DuckDB reads each.

A node applies batches of scattered updates, compacts as usual, and publishes every batch.
"""

import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

from harness.node import node
from harness.orders import Tidegate, argument_parser, cpu_seconds, export
from harness.report import add_record_option, publish, table

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

# A batch updates one in so many rows.
BATCH_STRIDE = 600
PARTITIONS = 30
SCAN_ROUNDS = 5
VERSIONS = {"Delta alone": None, "Iceberg v2": 2, "Iceberg v3": 3}


def rows_of(keys: str, rows: int, batch: int) -> str:
    values = f"(id * {PARTITIONS} // {rows})::INT AS month, (hash(id, {batch}) % 10000)::BIGINT AS amount"
    return f"SELECT id, {batch}::BIGINT AS seq, {values} FROM {keys} AS keys(id)"


def changes(rows: int, batch: int) -> str:
    keys = f"(SELECT DISTINCT (hash(n, {batch}) % {rows})::BIGINT FROM range({rows // BATCH_STRIDE}) AS numbers(n))"
    return rows_of(keys, rows, batch)


def await_publication(location: Path) -> None:
    def published() -> int:
        number = (location / "metadata/version-hint.text").read_text()
        snapshots = json.loads((location / f"metadata/v{number}.metadata.json").read_text())["snapshots"]
        return int(snapshots[-1]["summary"]["tidegate.delta-version"])

    version = max(int(path.stem) for path in (location / "_delta_log").glob("*.json"))
    while published() < version:
        time.sleep(0.005)


def megabytes(location: Path, *patterns: str) -> float:
    return sum(path.stat().st_size for pattern in patterns for path in location.glob(pattern)) / 1e6


def age(tidegate: Tidegate, rows: int, batches: int, is_published: bool) -> float:
    """Returns the node's CPU seconds for a batch."""
    source = tidegate.directory / "batch.parquet"
    with node(tidegate) as server:
        start = server.cpu_seconds()
        for batch in range(1, batches + 1):
            server.run("apply", "orders", export(changes(rows, batch), source))
            if is_published:
                await_publication(tidegate.directory / "data/lake/orders")
        return (server.cpu_seconds() - start) / batches


def scan(relation: str) -> tuple[float, object]:
    database, results = open_duckdb(("delta", "avro", "iceberg")), []
    query = f"SELECT count(*), sum(hash(id, seq, amount)) FROM {relation}"
    times = [cpu_seconds(lambda: results.append(database.execute(query).fetchone())) for _ in range(SCAN_ROUNDS)]
    return statistics.median(times), results[-1]


def measure(tidegate: Tidegate, load: Path, rows: int, batches: int, fields: dict[str, object]) -> list[object]:
    tidegate.directory.mkdir()
    tidegate.create("orders", sequence_by="seq", maintenance="auto", **fields)
    tidegate.measure("apply", "orders", load)
    location, is_published = tidegate.directory / "data/lake/orders", "iceberg" in fields
    batch_seconds = age(tidegate, rows, batches, is_published)
    delta, expected = scan(f"delta_scan('{location}')")
    if not is_published:
        return [batch_seconds, megabytes(location, "_delta_log/*", "deletion_vector*") / batches, delta, None]

    iceberg, found = scan(f"iceberg_scan('{location}')")
    if found != expected:
        sys.exit(f"results differ: expected {expected}, found {found}")
    return [batch_seconds, megabytes(location, "metadata/*", "_tidegate/iceberg/*") / batches, iceberg, iceberg / delta]


def main() -> None:
    parser = argument_parser(__doc__, rows=30_000_000)
    parser.add_argument("--batches", type=int, default=60, help="default: 60")
    add_record_option(parser)
    options = parser.parse_args()

    lines = []
    with tempfile.TemporaryDirectory() as scratch:
        load = export(rows_of(f"range({options.rows})", options.rows, 0), Path(scratch, "load.parquet"))
        for partitions, partition_by in [("none", []), (PARTITIONS, ["month"])]:
            for name, version in VERSIONS.items():
                fields: dict[str, object] = {"partition_by": partition_by}
                fields |= {"iceberg": True, "iceberg_version": version, "iceberg_interval": "1ms"} if version else {}
                with tempfile.TemporaryDirectory(dir=scratch) as directory:
                    tidegate = Tidegate(options.bin, Path(directory, "table"))
                    lines.append([partitions, name, *measure(tidegate, load, options.rows, options.batches, fields)])
                print(*lines[-1], flush=True)
    header = ["Partitions", "Format", "CPU s of a batch", "MB of metadata and deletes for a batch", "CPU s of a scan"]
    publish("iceberg", table([*header, "Relative to Delta over the same files"], lines), options.bin, options.record)


if __name__ == "__main__":
    main()
