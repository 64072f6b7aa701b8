"""A narrow key range read by DuckDB after a shuffled load and `optimize --full`, against key-sorted Parquet."""

import statistics
import sys
import tempfile
from pathlib import Path

import deltalake
from harness.orders import COLUMNS, Tidegate, arguments, cpu_seconds, export, orders

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

ADMITTING = """SELECT count(*) FILTER (? BETWEEN stats_min::BIGINT AND stats_max::BIGINT), count(*)
    FROM parquet_metadata(?) WHERE path_in_schema = 'id'"""


def read_ranges(relation: str, keys: range) -> tuple[float, list[object]]:
    """The median CPU time to read 1,000 rows from each key on, and those rows."""
    database = open_duckdb()
    rows: list[object] = []

    def read(key: int) -> float:
        query = f"SELECT {', '.join(COLUMNS)} FROM {relation} WHERE id BETWEEN {key} AND {key + 999} ORDER BY id"
        return cpu_seconds(lambda: rows.append(database.execute(query).to_arrow_table()))

    return statistics.median(map(read, keys)), rows


def main() -> None:
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        tidegate, table = Tidegate(options.bin, Path(scratch)), f"{scratch}/data/lake/orders"
        tidegate.create("orders", sequence_by="ordered_at")
        tidegate.measure(
            "apply", "orders", export(f"{orders(options.rows)} ORDER BY hash(id)", Path(scratch, "load.parquet"))
        )
        seconds, peak = tidegate.measure("optimize", "orders", "--full")
        keys, files = range(1, options.rows, options.rows // 40), deltalake.DeltaTable(table).file_uris()
        database = open_duckdb()
        most, groups = max(database.execute(ADMITTING, [key, files]).fetchone() for key in keys)
        print(f"optimize --full: {seconds:.1f} s CPU, {peak:.0f} MiB; {most} of {groups} row groups admit a key")
        own, found = read_ranges(f"delta_scan('{table}')", keys)
        other, expected = read_ranges(f"'{export(orders(options.rows), Path(scratch, 'sorted.parquet'))}'", keys)
        if found != expected:
            sys.exit("results differ")
        print(f"Key range: table {own:.4f} s CPU, sorted Parquet {other:.4f} s, ratio {own / other:.2f}; results equal")


if __name__ == "__main__":
    main()
