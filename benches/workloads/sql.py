"""A read by key compared with DuckDB on the same table."""

import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.orders import Tidegate, arguments, cpu_seconds, export, orders

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

TABLE = """CREATE TABLE orders (id BIGINT PRIMARY KEY, customer BIGINT, status STRING, amount DECIMAL(12, 2),
    note STRING, ordered_at TIMESTAMP) TBLPROPERTIES (tidegate.maintenance = manual)"""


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
        initial = export(orders(options.rows), Path(scratch, "initial.parquet"))
        product.measure("sql", f"{TABLE}; INSERT INTO orders SELECT * FROM read_files('{initial}')")
        read_by_key(product, options.rows // 2)
