"""A cleanup keeps what no copy can rebuild. Drops and exclusions name the views and flows over a table."""

import json

import pytest
import tidegate
from support.hosted_console import Console

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY, v int); INSERT INTO orders VALUES (1, 1);"
OTHER = "CREATE TABLE other (id int PRIMARY KEY); INSERT INTO other VALUES (1);"
VIEW = "CREATE MATERIALIZED VIEW silver.orders AS SELECT id, v FROM shop.orders;"
WARNING = "views that depend on shop.orders: silver.orders"


@pytest.mark.core
def test_clean_keeps_the_rows_that_only_the_lake_has(db, cli):
    db.sql(ORDERS + OTHER + "ALTER TABLE orders REPLICA IDENTITY FULL")
    kept = {"first": {"stored_as_scd_type": 0}, "inserted": {"mode": "insert_only"}, "all": {"on_truncate": "ignore"}}
    entries = [{"match": "orders", "name": name, **fields} for name, fields in kept.items()]
    db.pipeline(json.dumps([{"match": "public.*", "name": "shop.{table}"}, *entries]))
    db.sync()
    db.sql("ALTER TABLE orders RENAME TO sales; TRUNCATE sales")
    db.sync()
    before = {table: cli.rows(table) for table in kept}
    cli.run("pipeline", "clean", "shop", "--yes")
    assert {table["name"] for table in cli.json("table", "list")} == {"shop.other", "shop.sales", *kept}
    assert {table: cli.rows(table) for table in kept} == before
    assert before["all"] == [{"id": 1, "v": 1}]


def test_a_retired_table_keeps_the_rows_of_the_moment_of_the_rename(db, cli):
    db.sql(ORDERS + OTHER)
    db.sync()
    db.sql("INSERT INTO orders VALUES (2, 2); ALTER TABLE orders RENAME TO sales; INSERT INTO sales VALUES (3, 3)")
    db.sql("TRUNCATE sales; INSERT INTO sales VALUES (4, 4)")
    db.sync()
    assert cli.rows("shop.orders") == [{"id": 1, "v": 1}, {"id": 2, "v": 2}]
    db.sql("ALTER TABLE sales RENAME TO orders; INSERT INTO orders VALUES (5, 5)")
    db.sync()
    assert cli.rows("shop.sales") == [{"id": 4, "v": 4}]
    assert cli.rows("shop.orders") == [{"id": 4, "v": 4}, {"id": 5, "v": 5}]
    db.sql("ALTER TABLE orders RENAME TO away; DELETE FROM away; ALTER TABLE away RENAME TO orders")
    db.sql("INSERT INTO orders VALUES (6, 6); DROP TABLE orders")
    db.sync()
    assert cli.rows("shop.orders") == [{"id": 4, "v": 4}, {"id": 5, "v": 5}]


def test_exclusions_and_cleanups_name_the_views(db, cli):
    db.sql(ORDERS + OTHER)
    db.sync()
    cli.run("sql", VIEW)
    [step] = cli.json("pipeline", "validate", "-f", db.pipeline("[{match: other, name: 'shop.{table}'}]"))["plan"]
    assert WARNING in step["reason"]
    assert WARNING in db.sync()
    assert WARNING not in db.sync()
    db.pipeline()
    db.sync()
    db.sql("ALTER TABLE orders RENAME TO sales")
    db.sync()
    assert WARNING in cli.fails("pipeline", "clean", "shop", code=None)
    for flag in ("--dry-run", "--yes"):
        assert WARNING in cli.run("pipeline", "clean", "shop", flag).stdout


def test_drops_name_views_and_flows_but_not_single_copies(db, cli, serve):
    db.sql(ORDERS + OTHER)
    db.sync()
    script = """
        CREATE VIEW gold.totals AS SELECT sum(v) AS v FROM silver.orders;
        CREATE VIEW report AS SELECT * FROM gold.totals;
        CREATE TABLE once AS SELECT * FROM shop.orders;
        CREATE STREAMING TABLE joined AS SELECT s.id, o.v FROM STREAM(shop.other) s JOIN shop.orders o ON s.id = o.id
    """
    cli.run("sql", VIEW + script)
    expected = "shop.orders: gold.totals, report, silver.orders; flows and pipelines that depend on shop.orders: flow-"
    assert expected in cli.fails("table", "drop", "shop.orders", code=None)
    assert "on silver.orders: gold.totals, report" in cli.run("sql", "DROP MATERIALIZED VIEW silver.orders").stderr
    assert "on gold.totals: report" in cli.run("sql", "DROP VIEW gold.totals").stderr
    assert "warning" not in cli.run("table", "drop", "once", "--yes").stderr

    node = serve(data="data")
    assert "on shop.other: flow-joined" in node.run("table", "drop", "shop.other", "--yes").stderr
    with tidegate.connect(node.endpoint) as lake, pytest.warns(tidegate.TidegateWarning, match="flow-joined"):
        lake.drop_table("shop.orders")


def test_the_console_previews_an_exclusion(db, cli, eventually):
    db.sql(ORDERS + OTHER)
    cli.run("mirror", "env:PG_URL", "--name", "crm", "--once")
    cli.run("sql", VIEW.replace("shop", "crm"))
    db.pipeline("[{match: other, name: shop.other}]")
    with db.running("--http", "127.0.0.1:0") as diagnostics:
        console = Console(diagnostics, eventually)
        stopped = console.call("pipeline?pipeline=crm")["pipeline"]
        assert {table["state"] for table in stopped["tables"]} == {"stopped"}
        cli.run("pipeline", "create", "-f", "-", stdin=json.dumps(cli.json("pipeline", "show", "crm")))
        preview = console.call("pipeline/select?pipeline=crm", {"exclude": ["public.orders"], "dry_run": True})
        assert preview == {"warnings": [WARNING.replace("shop", "crm")]}
        assert "exclude" not in console.call("pipeline?pipeline=crm")["definition"]
