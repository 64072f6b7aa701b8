"""TPC-H from end to end: a copy from PostgreSQL, a load, batches, and DuckDB's queries, against apitap and delta-rs."""

import argparse
import tempfile
from pathlib import Path

from harness.orders import Tidegate
from harness.report import DOCS, add_record_option, machine, publish, record_section, shown, table
from harness.tpch.data import generate
from harness.tpch.lakes import BATCHES, Comparison, Lakes
from harness.tpch.mirror import MirrorRuns, measure_mirror

COPY = "Copy from PostgreSQL"
BATCH = "A batch that changes 0.1% of the orders"
QUERIES = "DuckDB's 22 queries"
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
        print(f"{title}: Tidegate {shown(result.own)}, delta-rs {shown(result.peer)}", flush=True)
    return results


def report(scale: float, results: dict[str, Comparison], mirror: MirrorRuns) -> str:
    costs = [[title, result.own, result.peer, result.ratio] for title, result in results.items()]
    runs = {"Tidegate's copy": mirror.copy, "apitap's copy": mirror.peer_copy, "Tidegate's backlog": mirror.backlog}
    rates = [[title, run.rows, run.rate, run.rows / run.cpu_seconds] for title, run in runs.items()]
    cost_table = table([f"CPU seconds at scale {scale:g}", "Tidegate", "delta-rs", "Tidegate / delta-rs"], costs)
    rate_table = table(["From PostgreSQL", "Rows", "Rows a second", "Rows a CPU second"], rates)
    return f"{cost_table}\n\n{rate_table}"


def headline(scale: float, results: dict[str, Comparison], mirror: MirrorRuns) -> str:
    return "\n".join([
        f"On TPC-H at scale {scale:g}, with {machine()}:\n",
        f"- A small batch takes **{results[BATCH].ratio:.1%} of the CPU time** of a `MERGE` in delta-rs,"
        " the Rust library for Delta Lake.",
        f"- A PostgreSQL mirror copies **{round(mirror.copy.rate, -3):,.0f} rows a second**, and applies a backlog at"
        f" **{round(mirror.backlog.rate, -3):,.0f} changes a second**.",
        f"  The copy takes {results[COPY].ratio:.1f} times the CPU time of apitap, a database extraction library,"
        " writing through delta-rs.",
        f"- DuckDB's queries take {results[QUERIES].ratio:.2f} times the CPU time that they take on delta-rs's tables,"
        f" and {results[QUERIES_AFTER_BATCHES].ratio:.2f} times after {BATCHES} batches.",
    ])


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
    if options.record:
        record_section(DOCS.parent / "README.md", "headline", headline(options.scale, results, mirror))


if __name__ == "__main__":
    main()
