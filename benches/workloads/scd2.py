"""Events for an SCD type 2 key that has as many versions as `--rows`."""

import tempfile
from pathlib import Path

from harness.orders import COLUMNS, Tidegate, arguments, export, orders, require_equal

STORED = [*COLUMNS, "valid_from", "valid_to"]
MEMORY_MIB = 256


def long_history(tidegate: Tidegate, versions: int) -> None:
    directory = tidegate.directory
    events = f"SELECT * REPLACE (0::BIGINT AS id), id AS seq FROM ({orders(versions + 2)})"
    bounds = {"start": "valid_from", "end": "valid_to"}
    tidegate.create("hot", sequence_by="seq", except_column_list=["seq"], stored_as_scd_type=2, history_columns=bounds)
    for name, condition in [
        ("initial load", f"seq NOT IN (1, {versions + 1})"),
        ("in-order event", f"seq = {versions + 1}"),
        ("late event", "seq = 1"),
    ]:
        batch = export(f"FROM ({events}) WHERE {condition}", directory / "hot.parquet")
        seconds, peak = tidegate.measure("apply", "hot", batch, "--memory", f"{MEMORY_MIB}MiB")
        print(f"one key with {versions:,} versions, {name}: {seconds:.2f} s CPU, {peak:.0f} of {MEMORY_MIB} MiB")
    expected = f"SELECT *, seq AS valid_from, lead(seq) OVER (ORDER BY seq) AS valid_to FROM ({events})"
    require_equal(STORED, tidegate.dump("hot"), [str(export(expected, directory / "expected.parquet"))])


def main() -> None:
    options = arguments(__doc__, rows=100_000)
    with tempfile.TemporaryDirectory() as directory:
        long_history(Tidegate(options.bin, Path(directory)), options.rows)


if __name__ == "__main__":
    main()
