"""TPC-H's data and queries, from DuckDB's extension."""

import sys
from pathlib import Path

from duckdb import DuckDBPyConnection

from harness.mirror_tools import install

sys.path.append(str(Path(__file__).resolve().parents[4] / "tests" / "interop"))
from readers import open_duckdb

# It has the generator and all 22 queries. Its version must be DuckDB's.
EXTENSION = "duckdb_extension_tpch==1.5.5"
ALL_KEYS = {
    "region": "r_regionkey",
    "nation": "n_nationkey",
    "supplier": "s_suppkey",
    "customer": "c_custkey",
    "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
    "part": "p_partkey",
    "partsupp": "ps_partkey, ps_suppkey",
}
# For each table that changes: the column that selects the rows, and the column that is updated.
CHANGED_COLUMNS = {"lineitem": ("l_orderkey", "l_extendedprice"), "orders": ("o_orderkey", "o_totalprice")}


def generate(scale: float) -> DuckDBPyConnection:
    """A database in memory with the eight tables. It can also read Delta tables."""
    sys.path.append(str(install(EXTENSION, "--no-deps")))
    database: DuckDBPyConnection = open_duckdb(("delta", "tpch"))
    database.execute(f"SET enable_progress_bar = false; CALL dbgen(sf = {scale})").fetchall()
    return database
