"""A snapshot with few differences, compared with DuckDB rewriting the table."""

import tempfile
from pathlib import Path

from harness.orders import COLUMNS, Tidegate, arguments, cpu_seconds, export, orders, require_equal


def run(tidegate: Tidegate, rows: int) -> None:
    directory = tidegate.directory
    first = export(orders(rows), directory / "first.parquet")
    # Per 10,000 rows: eight updates, one delete and one insert.
    changed = orders(rows + rows // 10_000, "(id % 1250 = 1249)::INT")
    second = export(f"FROM ({changed}) WHERE id % 10000 <> 5000", directory / "second.parquet")
    tidegate.create("orders", mode="snapshot")
    tidegate.measure("apply", "orders", first, "--snapshot-version", 1)
    own, peak = tidegate.measure("apply", "orders", second, "--snapshot-version", 2, "--memory", "1GiB")
    rewritten = directory / "rewritten.parquet"
    rewrite = cpu_seconds(lambda: export(f"FROM '{second}'", rewritten))
    differences = f"SELECT a, b FROM '{first}' a FULL JOIN '{second}' b ON a.id = b.id WHERE a IS DISTINCT FROM b"
    both = rewrite + cpu_seconds(lambda: export(differences, directory / "feed.parquet"))
    require_equal(COLUMNS, tidegate.dump("orders"), [str(rewritten)])
    print(f"{rows:,} rows, {rows // 1000:,} differences: Tidegate {own:.2f} s CPU; results equal")
    print(f"  peak memory {peak:.0f} MiB (target: at most 2048)")
    print(f"  DuckDB rewrite {rewrite:.2f} s CPU, {rewrite / own:.2f}x Tidegate (target: at least 1x)")
    print(f"  DuckDB rewrite and change feed {both:.2f} s CPU, {both / own:.2f}x Tidegate")


if __name__ == "__main__":
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        run(Tidegate(options.bin, Path(scratch)), options.rows)
