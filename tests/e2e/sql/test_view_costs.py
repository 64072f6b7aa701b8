"""A refresh skips the work that it does not need, and none that it needs."""

import json

import duckdb
import pytest
import tidegate

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 10), (2, 20);"
LOGICAL = "CREATE OR REPLACE VIEW l AS SELECT * FROM t;"
VIEW = "CREATE OR REPLACE MATERIALIZED VIEW v {} AS SELECT sum(n) AS n FROM l;"
REFRESH = "REFRESH MATERIALIZED VIEW v"
PLANNED = "planning a view"


def sql(cli, script):
    return cli.run("sql", script, env={"TIDEGATE_LOG": "tidegate_sql::views=debug"}).stderr


def assert_skipped(cli):
    output = sql(cli, REFRESH)
    assert "no new input" in output
    assert PLANNED not in output
    return output


@pytest.mark.core
def test_only_a_change_makes_a_refresh_plan(cli):
    sql(cli, TABLE + LOGICAL + VIEW.format(""))
    assert_skipped(cli)
    for change, total in [
        # The new table has the version of the old one.
        ("DROP TABLE t;" + TABLE.replace("20", "21"), 31),
        ("INSERT INTO t VALUES (3, 30);", 61),
        ("CREATE OR REPLACE VIEW l AS SELECT * FROM t WHERE id > 1;", 51),
        ("RESTORE TABLE v TO VERSION AS OF 0;", 51),
    ]:
        assert PLANNED in sql(cli, change + REFRESH), change
        assert cli.rows("v") == [{"n": total}]
        assert_skipped(cli)
    assert "full refresh" in sql(cli, f"{REFRESH} FULL")


def test_a_name_that_comes_to_mean_another_table_is_a_change(cli):
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW v AS SELECT n FROM default.t")
    cli.create({"name": "default.t", "mode": "append", "schema": [{"name": "n", "type": "integer"}]})
    sql(cli, REFRESH)
    assert cli.rows("v") == []


@pytest.mark.parametrize("source", ["read_files('rows.jsonl')", "t WHERE now() > DATE '2020-01-01'"])
def test_files_and_the_clock_are_always_read_again(cli, source):
    cli.write("rows.jsonl", [{"n": 1}])
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW v AS SELECT n FROM {source}")
    assert "no new input" not in sql(cli, REFRESH)


def test_a_refresh_without_a_plan_repeats_its_warnings(cli):
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW w AS SELECT * FROM t; CREATE TABLE u AS SELECT 1 AS x")
    sql(cli, "CREATE MATERIALIZED VIEW v AS SELECT * FROM w JOIN u ON id = x")
    sql(cli, f"ALTER TABLE u ADD COLUMN y INT; {REFRESH}; INSERT INTO t VALUES (3, 30)")
    output = assert_skipped(cli)
    assert "has new columns" in output
    assert "view w does not record the latest versions" in output


def test_a_refresh_without_a_plan_needs_access_to_the_inputs(cli, serve):
    def token(name, role):
        created = cli.run("token", "create", "--file", "tokens", "--role", role, name)
        return {"TIDEGATE_TOKEN": created.stdout.strip()}

    admin, writer = token("admin", "admin"), token("writer", "writer:v")
    node = serve("--config", cli.write("node.json", json.dumps({"auth": {"tokens_file": "tokens"}})))
    node.run("sql", TABLE + LOGICAL + VIEW.format(""), env=admin)
    assert "PERMISSION_DENIED" in node.fails("sql", REFRESH, env=writer, code=None)


@pytest.mark.filterwarnings("ignore:.*INPUT_DROPPED")
@pytest.mark.parametrize(("policy", "reason"), [("", None), ("REFRESH POLICY FULL", "its refresh policy is FULL")])
def test_an_equal_logical_view_is_no_new_input(serve, policy, reason):
    run = tidegate.connect(serve().endpoint).sql
    view = VIEW.format(policy)
    assert run(TABLE + LOGICAL + view).to_pylist()[0]["full_refresh_reason"] == reason
    for change in [LOGICAL, f"DROP VIEW l; {LOGICAL}", LOGICAL.replace(" AS", " COMMENT 'all rows' AS")]:
        for statement in [change + view, REFRESH]:
            assert run(statement).to_pylist() == [{"result": "v: no new input", "full_refresh_reason": reason}]
    run(f"INSERT INTO t VALUES (3, 30); {REFRESH}")
    assert run("SELECT * FROM v").to_pylist() == [{"n": 60}]


@pytest.mark.parametrize(("kind", "key"), [("BIGINT", "{} - 9000"), ("STRING", "concat('order é', {})")])
def test_a_key_prefix_is_searched_unless_recomputing_is_cheaper(cli, kind, key):
    database = duckdb.connect()
    query = """SELECT region, count(*) AS lines, sum(line) AS total FROM orders JOIN lines USING (id)
        WHERE line >= 0 GROUP BY region"""

    def change(script, then=REFRESH):
        database.execute(script)
        output = sql(cli, f"{script}; {then}")
        assert sorted(tuple(row.values()) for row in cli.rows("v")) == sorted(database.execute(query).fetchall())
        return output

    # Order 0 has 100,000 lines, and the others have five each.
    order_of_line = key.format("greatest(n - n % 5 - 99995, 0)")
    change(
        f"""CREATE TABLE orders (id {kind} PRIMARY KEY, number BIGINT, region INT);
        CREATE TABLE lines (id {kind}, line BIGINT, PRIMARY KEY (id, line));
        INSERT INTO orders SELECT {key.format("n")}, n, 0 FROM range(0, 50001, 5) AS r(n);
        INSERT INTO lines SELECT {order_of_line}, n FROM range(0, 150000, 2) AS r(n);
        INSERT INTO lines SELECT {order_of_line}, n FROM range(1, 150000, 2) AS r(n)""",
        then=f"OPTIMIZE lines; CREATE MATERIALIZED VIEW v AS {query}",
    )
    output = change("""DELETE FROM lines WHERE line % 1024 = 0 AND line > 100000;
        UPDATE orders SET region = 1 WHERE number % 1505 = 5 OR number IN (9995, 31075, 50000)""")
    assert "incrementally" in output
    assert "scanned" not in output
    assert "recomputing is cheaper" in change("UPDATE orders SET region = 2 WHERE number = 0")
