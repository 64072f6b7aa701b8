"""A view or streaming table is right, fails or warns when something other than new rows changes."""

import json

import pytest

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 10), (2, 20);"
REFRESH = "REFRESH MATERIALIZED VIEW v;"
STREAMS = """CREATE TABLE a AS SELECT 1 id, 1 seq; CREATE TABLE b AS SELECT 1 id;
    CREATE TABLE d AS SELECT id, 'old' label FROM range(5);"""
INSERTS = "INSERT INTO a VALUES (2, 1); INSERT INTO b VALUES (2);"


def sql(cli, script, **options):
    done = cli.run("sql", script, **options)
    return done.stdout + done.stderr


def ids(cli, table="v"):
    return sorted(row["id"] for row in cli.rows(table))


def warnings(cli, table="v"):
    return " ".join(warning["message"] for warning in cli.json("table", "describe", table)["warnings"])


def apply_row(cli, table="v"):
    return cli.run("apply", table, cli.write("row.jsonl", '{"id": 9, "n": 9}\n')).stderr


@pytest.mark.core
def test_a_direct_write_warns_and_so_does_the_refresh_that_undoes_it(cli):
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW v AS SELECT * FROM t")
    assert "VIEW_INEXACT" in apply_row(cli)
    assert "undid changes" in sql(cli, REFRESH)
    assert "erase the rows there first" in cli.run("erase", "v", "--where", "id = 1").stderr
    assert "erased rows are back" in sql(cli, REFRESH)
    assert ids(cli) == [1, 2]
    for table in "tv":
        cli.run("erase", table, "--where", "id = 1")
    assert "warning" not in sql(cli, REFRESH)
    assert ids(cli) == [2]


def test_a_node_keeps_the_warning_about_a_direct_write(serve, eventually):
    node = serve()
    sql(node, f"{TABLE} CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT * FROM t")
    sql(node, "CREATE MATERIALIZED VIEW manual AS SELECT * FROM t")
    for view in ("v", "manual"):
        apply_row(node, view)
        eventually(lambda view=view: "outside of a refresh" in warnings(node, view))
    assert ids(node) == [1, 2]
    sql(node, "INSERT INTO t VALUES (3, 30); REFRESH MATERIALIZED VIEW manual")
    eventually(lambda: ids(node) == [1, 2, 3] and not warnings(node, "manual"))
    assert "undid changes" in warnings(node)


@pytest.mark.parametrize("scd_type", [1, 2])
def test_auto_cdc_stores_a_pair_once_and_warns_if_its_deliveries_differ(cli, scd_type):
    for table, value in [("same", "0"), ("differing", "uuid()")]:
        flow = f"""CREATE TEMPORARY VIEW pairs AS SELECT id, seq, {value} x FROM STREAM a JOIN STREAM b USING (id);
            CREATE FLOW f AS AUTO CDC INTO {table} FROM STREAM pairs
            KEYS (id) SEQUENCE BY seq STORED AS SCD TYPE {scd_type};"""
        output = sql(cli, (STREAMS + INSERTS if table == "same" else "") + flow)
        assert ids(cli, table) == [1, 2]
        assert ("deliver a pair twice" in output) == (table == "differing")


def test_a_view_warns_while_its_column_is_narrower_than_its_input(cli):
    view = "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT * FROM t"
    sql(cli, f"{TABLE} {view}; ALTER TABLE t ALTER COLUMN n TYPE BIGINT; INSERT INTO t VALUES (3, 3000000)")
    for _ in range(2):
        assert "column n of v is int, but its query now returns bigint" in sql(cli, REFRESH).lower()
    assert "VIEW_INEXACT" not in sql(cli, f"{view}; {REFRESH}")
    assert cli.json("sql", "SELECT max(n * 1000) AS m FROM v") == [{"m": 3_000_000_000}]


def test_a_trigger_warns_if_rows_come_from_files_or_the_clock(cli):
    path = cli.cwd / cli.write("rows.jsonl", '{"id": 1}\n')
    for query, cause in [
        (f"SELECT id FROM read_files('{path}', format => 'json')", "reads files"),
        ("SELECT explode(sequence(current_date() - 2, current_date())) AS day", "by the clock"),
    ]:
        assert cause in sql(cli, f"CREATE OR REPLACE MATERIALIZED VIEW v TRIGGER ON UPDATE AS {query}")
        scheduled = f"CREATE OR REPLACE MATERIALIZED VIEW v SCHEDULE EVERY 1 DAY AS {query}"
        assert "VIEW_INEXACT" not in sql(cli, scheduled)


def test_each_view_of_a_cycle_names_it(cli):
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW v AS SELECT * FROM t; CREATE MATERIALIZED VIEW w AS SELECT * FROM v")
    assert "view v depends on itself" in sql(cli, "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT * FROM w")
    assert "view w depends on itself" in sql(cli, "REFRESH MATERIALIZED VIEW w")
    assert "warning" not in sql(cli, "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT * FROM t")


@pytest.mark.parametrize(("value", "wrong"), [("x", 100_000_000.0000001), ("sum(x)", 100_000_000.01)])
def test_verify_finds_a_small_difference_in_a_double(cli, value, wrong):
    sql(cli, f"CREATE TABLE t AS SELECT 1e8 x; CREATE MATERIALIZED VIEW v AS SELECT 1 id, {value} x FROM t")
    assert cli.json("verify", "v")["view"]["result"] == "equal"
    cli.run("erase", "v", "--where", "id = 1")
    cli.apply("v", [{"id": 1, "x": wrong}])
    assert "1 rows are missing, and 1 are unexpected" in cli.fails("verify", "v")


def test_verify_does_not_blame_a_view_for_the_rounding_of_a_plain_sum(cli):
    sql(cli, "CREATE TABLE t (x DOUBLE); INSERT INTO t VALUES (0.1), (0.2), (0.3), (-0.6)")
    for query, result in [("WHERE x > 0", "equal"), ("WHERE x <> 0", "not_compared")]:
        sql(cli, f"CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT sum(x) x FROM t {query}")
        assert cli.json("verify", "v")["view"]["result"] == result


def test_triggers_and_state_need_the_admin_role(cli, serve, eventually):
    def token(role):
        return {"TIDEGATE_TOKEN": cli.run("token", "create", "--file", "tokens", "--role", role, role).stdout.strip()}

    admin, writer, reader = map(token, ["admin", "writer", "reader"])
    node = serve("--config", cli.write("node.json", json.dumps({"auth": {"tokens_file": "tokens"}})))

    def has_trigger():
        return "view.trigger" in node.run("table", "describe", "v", "-o", "json", env=admin).stdout

    view = "CREATE OR REFRESH MATERIALIZED VIEW v {} AS SELECT count(DISTINCT n) n FROM t"
    sql(node, TABLE, env=admin)
    for clause in ("TRIGGER ON UPDATE", "TBLPROPERTIES ('view.trigger' = '0')"):
        assert "needs the admin role" in sql(node, view.format(clause), env=writer, code=None)
    sql(node, view.format(""), env=writer)
    assert not has_trigger()
    assert "incrementally" in sql(node, f"INSERT INTO t VALUES (3, 30); {REFRESH}", env=writer)
    log = "".join(path.read_text() for path in cli.cwd.rglob("v/_delta_log/0*.json"))
    state = "_view_state" + log.split("_view_state")[1].split("\\")[0]
    for command in (["read", state], ["table", "describe", state], ["sql", f"SELECT * FROM `{state}`"]):
        node.run(*command, env=admin)
        for caller in (writer, reader):
            assert node.run(*command, env=caller, code=None).returncode != 0
    sql(node, "ALTER TABLE v SET TBLPROPERTIES ('view.trigger' = '0')", env=writer)
    assert "PERMISSION_DENIED" in sql(node, f"INSERT INTO t VALUES (4, 40); {REFRESH}", env=writer, code=None)
    eventually(lambda: "VIEW_FAILED" in node.run("table", "describe", "v", env=admin).stdout)

    def count():
        return json.loads(node.run("read", "v", "-o", "jsonl", env=admin).stdout)["n"]

    assert count() == 3
    sql(node, view.format("TRIGGER ON UPDATE"), env=admin)
    sql(node, f"{REFRESH} INSERT INTO t VALUES (5, 50)", env=writer)
    eventually(lambda: count() == 5)
