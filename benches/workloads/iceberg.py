"""What publishing every batch as Iceberg adds to a node's CPU time, and DuckDB's scans of both formats."""

import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

from _node import node
from _orders import COLUMNS, Tidegate, arguments, cpu_seconds, export, orders

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

BATCHES, PERIODS = 500, 5


def changes(rows: int, batch: int) -> str:
    """SQL that updates a thousandth of the orders, all over the table."""
    keys = f"(SELECT DISTINCT (hash(n, {batch}) % {rows})::BIGINT FROM range({rows // 1000}) AS numbers(n))"
    return f"SELECT *, {batch} AS seq FROM ({orders(rows, str(batch)).replace(f'range({rows})', keys)})"


def await_publication(table: Path) -> None:
    version = max(int(path.stem) for path in (table / "_delta_log").glob("*.json"))
    while True:
        number = (table / "metadata/version-hint.text").read_text()
        snapshots = json.loads((table / f"metadata/v{number}.metadata.json").read_text())["snapshots"]
        if int(snapshots[-1]["summary"]["tidegate.delta-version"]) >= version:
            return
        time.sleep(0.005)


def batch_seconds(tidegate: Tidegate, rows: int, iceberg: bool) -> list[float]:
    """The mean CPU time of a batch in each period, compaction included."""
    tidegate.directory.mkdir()
    tidegate.create("orders", sequence_by="seq", maintenance="auto", iceberg=iceberg, iceberg_interval="1ms")
    source = tidegate.directory / "batch.parquet"
    tidegate.measure("apply", "orders", export(f"SELECT *, 0 AS seq FROM ({orders(rows)})", source))
    means, length = [], BATCHES // PERIODS
    with node(tidegate) as server:
        for period in range(PERIODS):
            start = server.cpu_seconds()
            for batch in range(period * length, (period + 1) * length):
                server.run("apply", "orders", export(changes(rows, batch + 1), source))
                if iceberg:
                    await_publication(tidegate.directory / "data/lake/orders")
            means.append((server.cpu_seconds() - start) / length)
    return means


def scan(relation: str) -> tuple[float, object]:
    database, results = open_duckdb(("delta", "avro", "iceberg")), []
    query = f"SELECT count(*), sum(hash({', '.join(COLUMNS)})) FROM {relation}"
    times = [cpu_seconds(lambda: results.append(database.execute(query).fetchone())) for _ in range(7)]
    return statistics.median(times), results[-1]


def main() -> None:
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        plain = batch_seconds(Tidegate(options.bin, Path(scratch, "plain")), options.rows, False)
        published = batch_seconds(Tidegate(options.bin, Path(scratch, "iceberg")), options.rows, True)
        for period, (without, own) in enumerate(zip(plain, published, strict=True), 1):
            print(f"Period {period}: {without:.4f} s CPU a batch, {own:.4f} s with Iceberg, {own / without - 1:+.0%}")
        table = f"{scratch}/iceberg/data/lake/orders"
        (delta, expected), (iceberg, found) = scan(f"delta_scan('{table}')"), scan(f"iceberg_scan('{table}')")
        if found != expected:
            sys.exit("results differ")
        print(f"Scan: Delta {delta:.3f} s CPU, Iceberg {iceberg:.3f} s, ratio {iceberg / delta:.2f}; results equal")


if __name__ == "__main__":
    main()
