"""TPC-H data, and six of its queries with the specification's validation parameters."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
KEYS = {
    "region": "r_regionkey",
    "nation": "n_nationkey",
    "supplier": "s_suppkey",
    "customer": "c_custkey",
    "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
}
ALL_KEYS = KEYS | {"part": "p_partkey", "partsupp": "ps_partkey, ps_suppkey"}
# For each table that changes: the column that selects the rows, and the column that is updated.
CHANGED_COLUMNS = {"lineitem": ("l_orderkey", "l_extendedprice"), "orders": ("o_orderkey", "o_totalprice")}
REVENUE = "sum(l_extendedprice * (1 - l_discount)) AS revenue"
ORDER_LINES = "customer JOIN orders ON c_custkey = o_custkey JOIN lineitem ON l_orderkey = o_orderkey"
IS_URGENT = "o_orderpriority IN ('1-URGENT', '2-HIGH')"
CUSTOMER = "c_custkey, c_name, c_acctbal, n_name, c_address, c_phone, c_comment"
QUERIES = {
    "q1": f"""SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, sum(l_extendedprice) AS price, {REVENUE},
        sum(l_extendedprice * (1 - l_discount) * (1 + l_tax)) AS charge, avg(l_quantity) AS avg_quantity,
        avg(l_extendedprice) AS avg_price, avg(l_discount) AS avg_discount, count(*) AS line_count
        FROM lineitem WHERE l_shipdate <= DATE '1998-09-02' GROUP BY 1, 2 ORDER BY 1, 2""",
    "q3": f"""SELECT l_orderkey, o_orderdate, o_shippriority, {REVENUE} FROM {ORDER_LINES}
        WHERE c_mktsegment = 'BUILDING' AND o_orderdate < DATE '1995-03-15' AND l_shipdate > DATE '1995-03-15'
        GROUP BY 1, 2, 3 ORDER BY revenue DESC, o_orderdate LIMIT 10""",
    "q5": f"""SELECT n_name, {REVENUE} FROM {ORDER_LINES}
        JOIN supplier ON l_suppkey = s_suppkey AND c_nationkey = s_nationkey
        JOIN nation ON s_nationkey = n_nationkey JOIN region ON n_regionkey = r_regionkey
        WHERE r_name = 'ASIA' AND o_orderdate BETWEEN DATE '1994-01-01' AND DATE '1994-12-31'
        GROUP BY 1 ORDER BY revenue DESC""",
    "q6": """SELECT sum(l_extendedprice * l_discount) AS revenue FROM lineitem WHERE l_quantity < 24
        AND l_shipdate BETWEEN DATE '1994-01-01' AND DATE '1994-12-31' AND l_discount BETWEEN 0.05 AND 0.07""",
    "q10": f"""SELECT {CUSTOMER}, {REVENUE} FROM {ORDER_LINES} JOIN nation ON c_nationkey = n_nationkey
        WHERE o_orderdate BETWEEN DATE '1993-10-01' AND DATE '1993-12-31' AND l_returnflag = 'R'
        GROUP BY {CUSTOMER} ORDER BY revenue DESC LIMIT 20""",
    "q12": f"""SELECT l_shipmode, sum(CASE WHEN {IS_URGENT} THEN 1 ELSE 0 END) AS urgent,
        sum(CASE WHEN {IS_URGENT} THEN 0 ELSE 1 END) AS other FROM orders JOIN lineitem ON o_orderkey = l_orderkey
        WHERE l_shipmode IN ('MAIL', 'SHIP') AND l_commitdate < l_receiptdate AND l_shipdate < l_commitdate
        AND l_receiptdate BETWEEN DATE '1994-01-01' AND DATE '1994-12-31' GROUP BY 1 ORDER BY 1""",
}


def generate(scale: float, directory: Path) -> None:
    """Writes one Parquet file for each table of `KEYS`."""
    environment = Path(os.environ["CARGO_TARGET_DIR"], "peers/tpch")
    requirements = ROOT / "benches/peers/requirements/tpch.txt"
    subprocess.run(["bash", ROOT / "tests/interop/environment", environment, requirements], check=True)
    options = ["--scale-factor", str(scale), "--tables", ",".join(KEYS), "--output-dir", str(directory)]
    subprocess.run([environment / "bin/tpchgen-cli", "parquet", "--quiet", *options], check=True)
