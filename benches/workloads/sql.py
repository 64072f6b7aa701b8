"""MERGE compared with delta-rs, and a read by key compared with DuckDB on the same table."""

import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import deltalake
import pyarrow.parquet
from _orders import COLUMNS, Tidegate, arguments, cpu_seconds, export, orders, require_equal

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

TABLE = """CREATE TABLE orders (id BIGINT PRIMARY KEY, customer BIGINT, status STRING, amount DECIMAL(12, 2),
    note STRING, ordered_at TIMESTAMP) TBLPROPERTIES (tidegate.maintenance = manual)"""
UPSERT = "ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"


def merge(tidegate: Tidegate, rows: int) -> None:
    directory, count = tidegate.directory, max(rows // 1000, 1)
    initial = export(orders(rows), directory / "initial.parquet")
    # Keys are spread over the whole table, and a tenth of them are new.
    changes = export(f"{orders(rows * 10 // 9, '1')} ORDER BY hash(id, 3) LIMIT {count}", directory / "changes.parquet")
    tidegate.measure("sql", f"{TABLE}; INSERT INTO orders SELECT * FROM read_files('{initial}')")
    own, _ = tidegate.measure("sql", f"MERGE INTO orders t USING read_files('{changes}') s {UPSERT}")

    peer = directory / "peer"
    deltalake.write_deltalake(peer, pyarrow.parquet.read_table(initial))
    merger = deltalake.DeltaTable(peer).merge(pyarrow.parquet.read_table(changes), "t.id = s.id", "s", "t")
    other = cpu_seconds(merger.when_matched_update_all().when_not_matched_insert_all().execute)
    require_equal(COLUMNS, tidegate.dump("orders"), deltalake.DeltaTable(peer).file_uris())
    print(f"MERGE of {count:,} rows into {rows:,}: Tidegate {own:.2f} s CPU; results equal")
    print(f"  delta-rs {other:.2f} s CPU, {other / own:.2f}x Tidegate (target: at least 10x)")


def read_by_key(tidegate: Tidegate, key: int) -> None:
    database = open_duckdb()
    query = f"SELECT * FROM orders WHERE id = {key}"
    scan = query.replace("orders", f"delta_scan('{tidegate.directory}/data/lake/orders')")
    found = json.loads(subprocess.check_output(tidegate.command("sql", query, "-o", "json")))
    if [row["note"] for row in found] != database.execute(scan).to_arrow_table()["note"].to_pylist() or not found:
        sys.exit("results differ")
    other = statistics.median(cpu_seconds(lambda: database.execute(scan).to_arrow_table()) for _ in range(5))
    print(f"Read by key: DuckDB {other:.3f} s CPU in a running process; results equal")
    for words in (["sql", query], ["read", "orders", "--where", f"id = {key}"]):
        own = statistics.median(tidegate.measure(*words)[0] for _ in range(5))
        print(f"  tidegate {words[0]} {own:.3f} s CPU with start-up; DuckDB {other / own:.2f}x (target: at least 1x)")


if __name__ == "__main__":
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        product = Tidegate(options.bin, Path(scratch))
        merge(product, options.rows)
        read_by_key(product, options.rows // 2)
