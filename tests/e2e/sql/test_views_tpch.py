"""TPC-H's 22 queries, as materialized views, equal DuckDB's results through changes to every table."""

import json
from decimal import Decimal

import pytest
import tidegate
from readers import open_duckdb

INCREMENTAL_MIN = 20
# Each table's key, and an update that changes both join keys and values where it has them.
TABLES = {
    "lineitem": ("l_orderkey, l_linenumber", "l_quantity = l_quantity + 3, l_receiptdate = l_commitdate, l_tax = 0"),
    "orders": ("o_orderkey", "o_custkey = o_custkey + 3, o_orderpriority = '1-URGENT', o_orderstatus = 'F'"),
    "customer": ("c_custkey", "c_nationkey = 7, c_acctbal = c_acctbal + 2000, c_mktsegment = 'BUILDING'"),
    "partsupp": ("ps_partkey, ps_suppkey", "ps_supplycost = ps_supplycost + 500, ps_availqty = 1"),
    "part": ("p_partkey", "p_size = 15, p_type = 'PROMO PLATED BRASS'"),
    "supplier": ("s_suppkey", "s_nationkey = 7, s_comment = 'Customer Complaints'"),
    "nation": ("n_nationkey", "n_regionkey = 2"),
    "region": ("r_regionkey", "r_name = 'EUROPE'"),
}
# So little data would match few of the queries' parameters, and the generator repeats keys of `partsupp`.
DATA = """CALL dbgen(sf = 0.002);
DELETE FROM partsupp WHERE rowid NOT IN (SELECT min(rowid) FROM partsupp GROUP BY ps_partkey, ps_suppkey);
DELETE FROM lineitem WHERE l_orderkey > 4000;
DELETE FROM orders WHERE o_orderkey > 4000;
UPDATE supplier SET s_nationkey = [2, 3, 6, 7, 8, 20][s_suppkey % 6 + 1];
UPDATE customer SET c_nationkey = [2, 6, 7, 8][c_custkey % 4 + 1];
UPDATE part SET p_type = 'ECONOMY ANODIZED STEEL', p_name = 'forest green' WHERE p_partkey % 7 = 0;
UPDATE part SET p_brand = 'Brand#23', p_container = 'MED BOX', p_size = 9 WHERE p_partkey % 7 IN (1, 2);
UPDATE part SET p_type = 'SMALL PLATED BRASS', p_size = 15 WHERE p_partkey % 7 = 3;
UPDATE lineitem SET l_quantity = 70 WHERE l_orderkey % 41 = 0"""

pytestmark = pytest.mark.filterwarnings("ignore:.*REFRESH POLICY")


class Benchmark:
    """The same tables in a node and in DuckDB. Those of the node start empty."""

    def __init__(self, node, data):
        self.node, self.sql = node, tidegate.connect(node.endpoint).sql
        self.duckdb = open_duckdb(["tpch"])
        self.duckdb.execute(f"SET threads = 1; {data}")
        queries = self.duckdb.execute("FROM tpch_queries()").fetchall()
        self.queries = {f"q{number}": text.rstrip("; \n") for number, text in queries}
        assert len(self.queries) == 22
        for table, (key, _) in TABLES.items():
            described = self.duckdb.execute(f"DESCRIBE {table}").fetchall()
            columns = ", ".join(f"{name} {kind.replace('VARCHAR', 'STRING')}" for name, kind, *_ in described)
            self.sql(f"CREATE TABLE {table} ({columns}, PRIMARY KEY ({key}))")

    def definition(self, name):
        columns = ", ".join(f"c{number}" for number, _ in enumerate(self.duckdb.sql(self.queries[name]).columns))
        return f"CREATE MATERIALIZED VIEW {name} ({columns}) REFRESH POLICY INCREMENTAL AS {self.queries[name]}"

    def upload(self, table, source):
        path = self.node.cwd / "input" / f"{source}.parquet"
        self.duckdb.execute(f"COPY {source} TO '{path}'")
        self.sql(f"INSERT INTO {table} SELECT * FROM parquet.`{path}`")

    def execute(self, statement):
        assert self.duckdb.execute(statement).fetchone()[0] > 0, statement
        self.sql(statement)

    def compare(self, name, query):
        """Returns the expected rows."""
        expected = comparable(self.duckdb.execute(self.queries[name]).fetchall())
        rows = comparable(row.values() for row in self.sql(query).to_pylist())
        assert rows == [tuple(map(approximately, row)) for row in expected], name
        return expected

    def recompute_reason(self, name):
        commit = max((self.node.cwd / "node/lake" / name / "_delta_log").glob("[0-9]" * 20 + ".json"))
        domains = [json.loads(line).get("domainMetadata", {}) for line in commit.read_text().splitlines()]
        stored = next(domain["configuration"] for domain in domains if domain.get("domain") == "tidegate.lineage")
        return json.loads(stored)["refresh"]["recompute_reason"]


def comparable(rows):
    return sorted(tuple(float(value) if isinstance(value, Decimal) else value for value in row) for row in rows)


def approximately(value):
    """Spark's quotients and averages are decimals with six or more places, where DuckDB has doubles."""
    return pytest.approx(value, abs=1e-6) if isinstance(value, float) else value


def fifth(table, number):
    return f"({TABLES[table][0].replace(',', ' +')}) % 5 = {number}"


@pytest.mark.core
def test_most_queries_have_an_incremental_plan(serve):
    tpch = Benchmark(serve(), "CALL dbgen(sf = 0)")
    plans = {name: str(tpch.sql(f"EXPLAIN {tpch.definition(name)}").to_pylist()) for name in tpch.queries}
    assert sum("refresh: incremental" in plan for plan in plans.values()) >= INCREMENTAL_MIN, plans


def test_views_equal_duckdb_through_changes_to_every_table(cli, serve):
    (cli.cwd / "input").mkdir()
    settings = {"sources": {"directories": [str(cli.cwd / "input")]}}
    tpch = Benchmark(serve("--config", cli.write("node.json", json.dumps(settings))), DATA)
    for table in TABLES:
        tpch.upload(table, table)
    results, recomputed = {}, {}
    for name, query in tpch.queries.items():
        tpch.sql(tpch.definition(name))
        tpch.compare(name, query)
        results[name] = [tpch.compare(name, f"SELECT * FROM {name}")]

    def refresh():
        for name in tpch.queries:
            tpch.sql(f"REFRESH MATERIALIZED VIEW {name}")
            results[name].append(tpch.compare(name, f"SELECT * FROM {name}"))
            if reason := tpch.recompute_reason(name):
                recomputed[name] = reason

    # The nations and the region that this deletes are not among the parameters.
    for table in TABLES:
        tpch.duckdb.execute(f"CREATE TABLE deleted_{table} AS FROM {table} WHERE {fifth(table, 4)}")
        tpch.execute(f"DELETE FROM {table} WHERE {fifth(table, 4)}")
    refresh()
    for table, (_, assignments) in TABLES.items():
        tpch.execute(f"UPDATE {table} SET {assignments} WHERE {fifth(table, 0)}")
    refresh()
    for table in TABLES:
        tpch.duckdb.execute(f"INSERT INTO {table} FROM deleted_{table}")
        tpch.upload(table, f"deleted_{table}")
    refresh()
    for name, versions in results.items():
        assert all(rows and None not in rows[0] for rows in versions), f"{name} has an empty result"
        assert any(rows != versions[0] for rows in versions), f"{name} never changes"

    # Changes to the smallest tables alone reach every row that joins them.
    tpch.execute("UPDATE region SET r_name = 'EUROPE' WHERE r_name = 'ASIA'")
    tpch.execute("DELETE FROM nation WHERE n_name IN ('BRAZIL', 'CANADA', 'FRANCE')")
    refresh()
    print("recomputed:", recomputed)
    assert len(tpch.queries) - len(recomputed) >= INCREMENTAL_MIN, recomputed
