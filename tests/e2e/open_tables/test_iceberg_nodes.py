"""Publication by a node, and its REST catalog."""

import hashlib
import json
import re

import iceberg_readers
import pyarrow
import pytest
import readers
import requests
from open_tables_rig import alter, assert_same, check, delta_rows, events, load, spec
from pyiceberg import exceptions
from pyiceberg.catalog import load_catalog


def lag(node, table="t"):
    return node.json("table", "describe", table)["iceberg"]["lag_versions"]


def lag_metric(node):
    text = requests.get(f"{node.http}/metrics", timeout=60).text
    return float(re.search(r'^tidegate_iceberg_lag_seconds{table="t"} (.*)', text, re.MULTILINE)[1])


def test_commits_are_coalesced_and_published_at_shutdown(cli, node):
    server = node(data="data")
    server.create(spec(iceberg_interval="1h"))
    load(server)
    assert lag(server) == 3 and lag_metric(server) > 0
    server.process.terminate()
    assert server.process.wait() == 0
    check(cli)
    assert list(iceberg_readers.snapshots(cli.location("t"))) == [0, 3]


def test_a_restarted_node_publishes_what_a_killed_one_did_not(node, eventually):
    server = node()
    server.create(spec(iceberg_interval="1h"))
    load(server)
    server.process.kill()
    server.process.wait()
    server = node()
    eventually(lambda: lag(server) == 0 and lag_metric(server) == 0)
    check(server)


@pytest.mark.core
def test_the_catalog_serves_readers_their_tables(cli, node, eventually):
    roles = {"admin": "admin", "shop": "reader:shop.*"}
    tokens = [{"name": n, "sha256": hashlib.sha256(n.encode()).hexdigest(), "roles": [r]} for n, r in roles.items()]
    config = {"auth": {"tokens_file": str(cli.write("tokens.json", json.dumps({"tokens": tokens})))}}
    server = node("--config", cli.write("node.json", json.dumps(config)), token="admin")
    for name in ("t", "shop.orders", "shop.eu.orders"):
        server.create(spec(name, iceberg_interval="100ms"))
    server.create(spec("shop.plain", iceberg=None))
    load(server, "shop.orders")
    eventually(lambda: lag(server, "shop.orders") == 0)

    def catalog(**token):
        return load_catalog("tidegate", type="rest", uri=f"{server.http}/iceberg", **token)

    admin, shop = catalog(token="admin"), catalog(token="shop")
    assert admin.list_namespaces() == [("default",), ("shop",)] and shop.list_namespaces() == [("shop",)]
    assert shop.list_namespaces("shop") == [("shop", "eu")] and shop.list_tables("shop") == [("shop", "orders")]
    assert shop.table_exists("shop.eu.orders") and admin.table_exists("default.t")
    assert shop.namespace_exists("shop") and not shop.namespace_exists("default")
    assert_same(delta_rows(server, "shop.orders"), shop.load_table("shop.orders").scan().to_arrow())
    server.create(spec("default.t"))
    for error, action in [
        (exceptions.BadRequestError, lambda: admin.load_table("default.t")),
        (exceptions.UnauthorizedError, catalog),
        (exceptions.ForbiddenError, lambda: shop.load_table("default.t")),
        (exceptions.NoSuchTableError, lambda: shop.load_table("shop.plain")),
        (exceptions.NoSuchTableError, lambda: shop.load_table("shop.missing")),
        (exceptions.NoSuchNamespaceError, lambda: shop.list_tables("missing")),
    ]:
        with pytest.raises(error):
            action()
    for method, path in [
        ("DELETE", "namespaces/shop/tables/orders"),
        ("POST", "namespaces"),
        ("POST", "tables/rename"),
    ]:
        url, headers = f"{server.http}/iceberg/v1/{path}", {"authorization": "Bearer admin"}
        response = requests.request(method, url, headers=headers, timeout=60)
        assert (response.status_code, response.json()["error"]["message"]) == (403, "the catalog is read-only")


def test_the_statements_of_connect_open_the_table(node, eventually):
    server = node()
    server.create(spec(iceberg_interval="100ms"))
    load(server)
    server.apply("t", events([1], 9))
    eventually(lambda: lag(server) == 0)
    expected = delta_rows(server)
    for catalog in ([], ["--catalog", server.http]):
        statements = server.run("table", "connect", "t", "--engine", "duckdb", *catalog).stdout
        database = readers.open_duckdb(("delta", "avro", "httpfs", "iceberg"))
        rows = database.execute(statements + ("" if catalog else "SELECT * FROM t"))
        assert_same(expected, rows.to_arrow_table())
        variables = {}
        exec(server.run("table", "connect", "t", "--engine", "pandas", *catalog).stdout, variables)
        assert_same(expected, pyarrow.Table.from_pandas(variables["frame"]))
        exec(server.run("table", "connect", "t", "--engine", "polars", *catalog).stdout, variables)
        assert_same(expected, variables["frame"].to_arrow())
    assert "glue_database" in server.fails("table", "connect", "t", "--engine", "athena", code=2)
    for engine in ("databricks", "snowflake", "bigquery"):
        statements = server.run("table", "connect", "t", "--engine", engine).stdout
        assert "cannot reach a local directory" in statements and server.location("t") in statements


def test_the_catalog_serves_an_upgraded_table_under_its_identity(node, eventually):
    server = node()
    server.create(spec(iceberg_interval="1ms"))
    load(server)
    table = load_catalog("tidegate", type="rest", uri=f"{server.http}/iceberg").load_table("default.t")
    identity = table.metadata.table_uuid
    alter(server, spec(iceberg_interval="1ms", iceberg_version=3))
    server.apply("t", events([1], 4))
    eventually(lambda: lag(server) == 0)
    assert (table.refresh().format_version, table.metadata.table_uuid) == (3, identity)
    assert_same(delta_rows(server), table.scan().to_arrow())


@pytest.mark.slow
def test_a_publication_of_many_vectors_delays_the_next_one(node, eventually):
    server = node()
    server.create(spec(iceberg_version=3, partition_by=["note"]))
    server.apply("t", [event | {"note": str(event["id"] % 200)} for event in events(range(800), 1)])
    server.apply("t", events(range(200), 2, "d"))
    eventually(lambda: lag(server) == 0)
    server.apply("t", events([300], 3, "d"))
    # 200 objects cost as much as 200 MB, which is 50 seconds' worth.
    eventually(lambda: server.json("table", "describe", "t")["iceberg"]["lag_seconds"] > 20)
    eventually(lambda: lag(server) == 0)
