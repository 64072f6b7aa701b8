"""The cost of erasing one key from a large table, against delta-rs's delete and vacuum."""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import deltalake
import duckdb
from harness.orders import Tidegate, argument_parser, cpu_seconds, export, orders
from harness.report import add_record_option, publish, table


def main() -> None:
    parser = argument_parser(__doc__, rows=40_000_000)
    add_record_option(parser)
    options = parser.parse_args()
    key = options.rows // 3
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        tidegate, source = Tidegate(options.bin, directory), export(orders(options.rows), directory / "orders.parquet")
        tidegate.create("orders", sequence_by="ordered_at")
        tidegate.measure("apply", "orders", source)
        lake = directory / "data/lake/orders"
        before = set(lake.glob("*.parquet"))
        query = f"SELECT DISTINCT filename FROM read_parquet(?, filename = true) WHERE id = {key}"
        holders = {Path(name) for (name,) in duckdb.execute(query, [list(map(str, before))]).fetchall()}
        start = time.monotonic()
        cpu, peak = tidegate.measure("erase", "orders", "--key", key)
        seconds = time.monotonic() - start
        # `verify --erased` repeats the receipt's search, and `table describe` only starts and opens the table.
        search_cpu = tidegate.measure("verify", "orders", "--erased")[0]
        search_cpu -= tidegate.measure("table", "describe", "orders")[0]
        results: list[list[object]] = [
            ["Tidegate", seconds, cpu, cpu - search_cpu, len(holders), len(before), round(peak)]
        ]
        if before - set(lake.glob("*.parquet")) != holders:
            sys.exit("expected only the files that held the key to be replaced")
        if (
            json.loads(subprocess.check_output(tidegate.command("verify", "orders", "--erased", "-o", "json")))["keys"]
            != 1
        ):
            sys.exit("expected one erased key")

        deltalake.write_deltalake(directory / "peer", duckdb.sql(f"FROM '{source}'").to_arrow_reader())
        peer = deltalake.DeltaTable(directory / "peer")
        files, start = set(peer.file_uris()), time.monotonic()
        cpu = cpu_seconds(lambda: peer.delete(f"id = {key}"))
        cpu += cpu_seconds(lambda: peer.vacuum(0, dry_run=False, enforce_retention_duration=False))
        replaced = len(files - set(peer.file_uris()))
        results.append(
            ["delta-rs, `DELETE` and `VACUUM`", time.monotonic() - start, cpu, cpu, replaced, len(files), ""]
        )
    header = ["Tool", "Time (s)", "CPU (s)", "CPU without the search (s)", "Files rewritten", "Files", "Peak (MiB)"]
    text = f"The table has {options.rows:,} rows.\n\n{table(header, results)}"
    publish("erasure", text, options.bin, options.record)


if __name__ == "__main__":
    main()
