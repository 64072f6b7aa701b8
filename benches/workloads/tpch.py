"""TPC-H from end to end: a copy from PostgreSQL, a load, batches, and DuckDB's queries, against apitap and delta-rs."""

import argparse
import tempfile
from pathlib import Path

from harness.orders import Tidegate
from harness.overview import BATCH, COPY, QUERIES
from harness.report import add_record_option, publish, shown, table
from harness.tpch.data import generate
from harness.tpch.lakes import BATCHES, Comparison, Lakes
from harness.tpch.mirror import MirrorRuns, measure_mirror

QUERIES_AFTER_BATCHES = f"DuckDB's 22 queries after {BATCHES} batches"


def measure_lakes(lakes: Lakes) -> dict[str, Comparison]:
    steps = {
        "Load from files in key order": lakes.load,
        "Size after the load (MB)": lakes.megabytes,
        QUERIES: lakes.all_queries,
        BATCH: lakes.change,
        QUERIES_AFTER_BATCHES: lakes.all_queries,
        "A query of the latest 1% of the rows": lakes.latest_rows,
    }
    results = {}
    for title, step in steps.items():
        result = results[title] = step()
        print(f"{title}: Tidegate {shown(result.own)}, delta-rs {shown(result.peer)}, {result.ratio:.2f}", flush=True)
    return results


def report(scale: float, results: dict[str, Comparison], mirror: MirrorRuns) -> str:
    costs = [[title, result.own, result.peer] for title, result in results.items()]
    runs = {"Tidegate's copy": mirror.copy, "apitap's copy": mirror.peer_copy, "Tidegate's backlog": mirror.backlog}
    rates = [[title, run.rows, run.rate] for title, run in runs.items()]
    cost_table = table([f"CPU seconds at scale {scale:g}", "Tidegate", "delta-rs"], costs)
    rate_table = table(["From PostgreSQL", "Rows", "Rows a second"], rates)
    return f"{cost_table}\n\n{rate_table}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--scale", type=float, default=1, help="the scale factor; 1 has 8.7 million rows")
    add_record_option(parser)
    options = parser.parse_args()
    if options.scale < 0.01:
        parser.error("--scale must be at least 0.01")
    with generate(options.scale) as database:
        with tempfile.TemporaryDirectory() as scratch:
            results = measure_lakes(Lakes(Tidegate(options.bin, Path(scratch)), database))
        with tempfile.TemporaryDirectory() as scratch:
            mirror = measure_mirror(Tidegate(options.bin, Path(scratch)), database)
    results = {COPY: Comparison(mirror.copy.cpu_seconds, mirror.peer_copy.cpu_seconds)} | results
    publish("tpch", report(options.scale, results, mirror), options.bin, options.record)


if __name__ == "__main__":
    main()
