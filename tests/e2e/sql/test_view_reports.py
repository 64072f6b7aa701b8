"""What users learn about a view: whether it is out of date, how long it takes to refresh, and how it was written."""

import pytest
import tidegate

QUERY = "-- The revenue\nSELECT sum(CAST(amount AS INT)) AS total\n  FROM sales"


@pytest.mark.core
def test_a_query_of_a_failed_or_blocked_view_warns_until_its_input_is_corrected(serve, eventually):
    node = serve()
    node.run("sql", "CREATE TABLE sales (id INT PRIMARY KEY, amount STRING); INSERT INTO sales VALUES (1, '5')")
    node.run("sql", f"CREATE MATERIALIZED VIEW revenue TRIGGER ON UPDATE AS {QUERY}")
    node.run("sql", "CREATE MATERIALIZED VIEW doubled TRIGGER ON UPDATE AS SELECT 2 * total AS total FROM revenue")
    node.run("sql", "CREATE VIEW logical AS SELECT * FROM doubled")

    def warnings(relation):
        return node.run("sql", f"SELECT * FROM {relation}").stderr

    assert "warning" not in warnings("logical")
    node.run("sql", "INSERT INTO sales VALUES (2, 'five')")
    eventually(lambda: "view revenue: failed" in warnings("revenue"))
    assert "VIEW_FAILED" in warnings("logical") and "view doubled: blocked" in warnings("logical")
    assert "the view is blocked, and equals its query only" in node.run("verify", "doubled").stderr

    node.run("sql", "UPDATE sales SET amount = '6' WHERE id = 2")
    eventually(lambda: node.rows("doubled") == [{"total": 22}] and "warning" not in warnings("logical"))


def test_each_refresh_records_its_duration_and_method(any_cli):
    cli = any_cli
    cli.run("sql", f"CREATE TABLE sales AS SELECT 1 AS id, '5' AS amount; CREATE MATERIALIZED VIEW v AS {QUERY}")
    cli.run("sql", "INSERT INTO sales VALUES (2, '6'); REFRESH MATERIALIZED VIEW v")

    latest, first = cli.json("table", "history", "v")
    assert (latest["refresh_method"], first["refresh_method"]) == ("incremental", "recomputed")
    view = cli.json("table", "describe", "v")["view"]
    assert (view["refresh_seconds"], view["refresh_method"]) == (latest["refresh_seconds"], "incremental")
    assert "executionTimeMs" in cli.run("sql", "DESCRIBE HISTORY v", "-o", "json").stdout
    assert "refresh_method" in cli.run("table", "history", "v", "-o", "csv").stdout.splitlines()[0]


@pytest.mark.parametrize("kind", ["VIEW", "MATERIALIZED VIEW"])
def test_a_view_keeps_its_text_and_a_new_comment_recomputes_nothing(cli, kind):
    cli.run("sql", f"CREATE TABLE sales AS SELECT '5' AS amount; CREATE {kind} v AS {QUERY}")
    edited = QUERY.replace("The revenue", "All sales")
    assert "recomputed" not in cli.run("sql", f"CREATE OR REPLACE {kind} v AS {edited}").stderr
    [[statement]] = (row.values() for row in cli.json("sql", "SHOW CREATE TABLE v"))
    assert statement.endswith(f"AS {edited}")
    if kind == "MATERIALIZED VIEW":
        described = cli.run("table", "describe", "v")
        assert described.stdout.startswith("query:\n  -- All sales\n") and "delta-rs" not in described.stderr


def test_whole_prices_keep_a_double_column_and_the_streams_of_its_view(cli):
    def load(*prices):
        path = cli.write("prices.json", [{"id": key, "price": price} for key, price in enumerate(prices)])
        cli.run("sql", f"CREATE OR REPLACE TABLE prices AS SELECT * FROM read_files('{path}')")

    def refresh():
        printed = cli.run("sql", "REFRESH MATERIALIZED VIEW v").stderr
        return printed, cli.json("sql", "SELECT typeof(price) AS type, max(price) AS price FROM v GROUP BY 1")

    load(1.5, 2)
    cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT id, price FROM prices")
    load(3, 4)
    printed, rows = refresh()
    assert "warning" not in printed and rows == [{"type": "double", "price": 4.0}]

    load(2**53 + 1)
    printed, rows = refresh()
    assert "TABLE_RECREATED" in printed and rows == [{"type": "bigint", "price": 2**53 + 1}]


def test_the_python_client_has_the_last_refresh(serve):
    with tidegate.connect(serve().endpoint) as lake:
        lake.sql(f"CREATE TABLE sales AS SELECT '5' AS amount; CREATE MATERIALIZED VIEW v AS {QUERY}")
        assert lake.describe("v").view.refresh_method == "recomputed"
