"""What publishing every batch as Iceberg adds to a node's CPU time, and DuckDB's scans of both formats."""

import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

from _node import node
from _orders import COLUMNS, Tidegate, argument_parser, cpu_seconds, export, orders
from _report import add_record_option, publish, table

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

PERIODS = 5


def changes(rows: int, batch: int) -> str:
    """SQL that updates a thousandth of the orders, all over the table."""
    keys = f"(SELECT DISTINCT (hash(n, {batch}) % {rows})::BIGINT FROM range({rows // 1000}) AS numbers(n))"
    return f"SELECT *, {batch} AS seq FROM ({orders(rows, str(batch)).replace(f'range({rows})', keys)})"


def latest_summary(location: Path) -> dict[str, str]:
    number = (location / "metadata/version-hint.text").read_text()
    snapshots = json.loads((location / f"metadata/v{number}.metadata.json").read_text())["snapshots"]
    return dict(snapshots[-1]["summary"])


def await_publication(location: Path) -> None:
    version = max(int(path.stem) for path in (location / "_delta_log").glob("*.json"))
    while int(latest_summary(location)["tidegate.delta-version"]) < version:
        time.sleep(0.005)


def batch_seconds(tidegate: Tidegate, rows: int, length: int, iceberg: bool) -> list[float]:
    """The mean CPU time of a batch in each period of `length` batches, compaction included."""
    tidegate.directory.mkdir()
    tidegate.create("orders", sequence_by="seq", maintenance="auto", iceberg=iceberg, iceberg_interval="1ms")
    source = tidegate.directory / "batch.parquet"
    tidegate.measure("apply", "orders", export(f"SELECT *, 0 AS seq FROM ({orders(rows)})", source))
    means = []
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


def scans(tidegate: Tidegate) -> tuple[str, float, float]:
    """A title, and the CPU time of DuckDB's Delta and Iceberg scans."""
    location = tidegate.directory / "data/lake/orders"
    (delta, expected), (iceberg, found) = scan(f"delta_scan('{location}')"), scan(f"iceberg_scan('{location}')")
    if found != expected:
        sys.exit("results differ")
    summary = latest_summary(location)
    deleted = int(summary["total-position-deletes"]) / int(summary["total-records"])
    return f"DuckDB scan, {deleted:.0%} of the stored rows deleted", delta, iceberg


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--batches", type=int, default=500, help=f"batches in all, a multiple of {PERIODS}")
    add_record_option(parser)
    options = parser.parse_args()
    length = options.batches // PERIODS
    with tempfile.TemporaryDirectory() as scratch:
        plain = batch_seconds(Tidegate(options.bin, Path(scratch, "plain")), options.rows, length, False)
        tidegate = Tidegate(options.bin, Path(scratch, "iceberg"))
        published = batch_seconds(tidegate, options.rows, length, True)
        names = [f"Mean of batches {period * length + 1} to {(period + 1) * length}" for period in range(PERIODS)]
        figures = list(zip(names, plain, published, strict=True))
        figures.append(("Mean of all batches", statistics.mean(plain), statistics.mean(published)))
        figures.append(scans(tidegate))
        tidegate.measure("optimize", "orders", "--full")
        figures.append(scans(tidegate))
    lines = ([name, without, own, own / without] for name, without, own in figures)
    header = [f"CPU seconds on {options.rows:,} rows", "Delta", "Iceberg", "Ratio"]
    publish("iceberg", table(header, lines), options.bin, options.record)


if __name__ == "__main__":
    main()
