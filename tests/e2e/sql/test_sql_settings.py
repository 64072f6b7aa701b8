"""Settings that change results stay with the flows, views and tables that were defined under them."""

import json

import pytest
from spark_cases import NO_ANSI

SOURCE = "CREATE TABLE t (id INT PRIMARY KEY, v STRING); INSERT INTO t VALUES (1, '1');"
CAST = "SELECT id, CAST(v AS INT) AS n FROM"


def values(cli, query):
    return [tuple(row.values()) for row in cli.json("sql", query)]


@pytest.mark.core
def test_the_error_names_the_column_and_the_setting_that_lets_a_flow_continue(cli):
    flow = f"CREATE OR REFRESH STREAMING TABLE s AS {CAST} STREAM t"
    cli.run("sql", f"{SOURCE} {flow}; INSERT INTO t VALUES (2, 'planted')")
    error = cli.fails("sql", flow)
    assert all(part in error for part in ("column v", "try_cast", NO_ANSI)) and "planted" not in error
    cli.run("sql", f"{NO_ANSI}; {flow}")
    assert values(cli, "SELECT * FROM s ORDER BY id") == [(1, 1), (2, None)]


def test_views_keep_their_mode_in_any_session(cli):
    # `first` moves `total` ahead of the SET statement.
    script = f"""{SOURCE} CREATE VIEW strict AS {CAST} t; CREATE MATERIALIZED VIEW checked AS {CAST} t;
        CREATE VIEW first AS SELECT * FROM total; {NO_ANSI}; CREATE VIEW lenient AS {CAST} t;
        CREATE MATERIALIZED VIEW total REFRESH POLICY INCREMENTAL STRICT AS SELECT sum(CAST(v AS INT)) AS n FROM t;
        INSERT INTO t VALUES (2, 'n/a'), (3, '12.7')"""
    cli.run("sql", script)
    assert "incremental" in cli.run("sql", "REFRESH MATERIALIZED VIEW total").stderr
    assert values(cli, "SELECT n FROM first UNION ALL SELECT sum(n) FROM lenient") == [(13,), (13,)]
    assert values(cli, "SELECT missing, unexpected FROM verify_view('total')") == [(0, 0)]
    assert "CREATE OR REPLACE VIEW" in cli.fails("sql", f"{NO_ANSI}; CREATE VIEW strict AS {CAST} t")
    for statement in ("SELECT * FROM strict", "REFRESH MATERIALIZED VIEW checked"):
        assert "cannot cast" in cli.fails("sql", f"{NO_ANSI}; {statement}")


def test_flows_triggers_and_conditions_keep_their_mode_on_a_node(serve, eventually):
    node = serve()
    script = f"""{SOURCE} {NO_ANSI}; CREATE TEMPORARY VIEW parsed AS SELECT *, v + 1 AS n FROM STREAM t;
        CREATE MATERIALIZED VIEW ids TRIGGER ON UPDATE AS {CAST} t;
        CREATE STREAMING TABLE s (CONSTRAINT positive EXPECT (v > 0) ON VIOLATION DROP ROW);
        CREATE FLOW f AS AUTO CDC INTO s FROM STREAM parsed KEYS (id) APPLY AS DELETE WHEN v = 9 SEQUENCE BY id"""
    node.run("sql", script)
    node.run("sql", "INSERT INTO t VALUES (2, 'n/a'), (3, '1.5'), (4, '9.5')")
    eventually(lambda: values(node, "SELECT id, n FROM s ORDER BY id") == [(1, 2), (3, 2.5)])
    eventually(lambda: values(node, "SELECT n FROM ids ORDER BY id") == [(1,), (None,), (1,), (9,)])


@pytest.mark.parametrize(
    "create",
    [
        "SET spark.databricks.delta.properties.defaults.enableChangeDataFeed = true; CREATE TABLE t (n INT)",
        "CREATE TABLE t (n INT) TBLPROPERTIES (delta.enableRowTracking = true)",
        "CREATE TABLE t (n INT); ALTER TABLE t SET TBLPROPERTIES (delta.enableRowTracking = true)",
    ],
)
def test_the_feed_of_a_table_without_a_key_has_updates(cli, create):
    assert "warning" not in cli.run("sql", f"{create}; INSERT INTO t VALUES (1); UPDATE t SET n = 2").stderr
    changes = values(cli, "SELECT n, _change_type FROM table_changes('t', 1) ORDER BY 1, 2")
    assert changes == [(1, "insert"), (1, "update_preimage"), (2, "update_postimage")]


@pytest.mark.parametrize("mode", [[], ["--check"]], ids=["run", "check"])
def test_a_setting_that_would_change_rows_fails_before_any_statement_runs(cli, mode):
    setting = "spark.sql.jsonGenerator.ignoreNullFields"
    assert setting in cli.fails("sql", *mode, "--conf", f"{setting}=false", SOURCE, code=None)
    assert setting in cli.fails("sql", *mode, f"{SOURCE} SET {setting} = false", code=None)
    assert values(cli, "SHOW TABLES") == []


def test_a_tuning_setting_of_the_command_line_warns(cli):
    done = cli.run("sql", "--conf", "spark.sql.shuffle.partitions=8", "--conf", "day=1", "SELECT ${day}")
    assert done.stderr.count("warning") == 1 and "spark.sql.shuffle.partitions has no effect" in done.stderr


def test_reset_restores_the_setting_of_the_command_line(any_cli):
    mode = "spark.sql.sources.partitionOverwriteMode"
    script = f"""CREATE TABLE t (id INT, day INT) PARTITIONED BY (day); INSERT INTO t VALUES (1, 1), (2, 2);
        SET {mode} = static; RESET {mode}; INSERT OVERWRITE t VALUES (3, 2)"""
    any_cli.run("sql", "--conf", f"{mode}=dynamic", script)
    assert values(any_cli, "SELECT * FROM t ORDER BY id") == [(1, 1), (3, 2)]


@pytest.mark.parametrize(
    "definition",
    [
        "MATERIALIZED VIEW v SCHEDULE CRON '0 0 3 * * ?' AS SELECT count(*) AS n FROM t",
        "STREAMING TABLE v SCHEDULE EVERY 1 HOUR AS SELECT count(*) AS n FROM STREAM t",
        "STREAMING TABLE v SCHEDULE EVERY 1 HOUR; "
        "CREATE FLOW f AS AUTO CDC INTO v FROM SNAPSHOT (SELECT * FROM t) KEYS (id)",
    ],
)
def test_a_node_rejects_a_schedule_that_it_would_not_follow(serve, definition):
    node = serve()
    assert "SET tidegate.schedules = false" in node.fails("sql", f"{SOURCE} CREATE {definition}", code=None)
    node.run("sql", f"SET tidegate.schedules = false; CREATE {definition}")
    assert values(node, "SELECT count(*) FROM v") == [(1,)]


def test_a_stored_format_property_stays_inert_until_it_is_set_again(cli):
    mapping = "TBLPROPERTIES ('delta.columnMapping.mode' = 'name')"
    flow = "CREATE OR REFRESH STREAMING TABLE s {} AS SELECT * FROM STREAM t"

    def spec():
        return cli.json("table", "describe", "s")["spec"]["spec"]

    cli.run("sql", SOURCE + flow.format(""))
    stored = spec()
    stored.setdefault("properties", {})["delta.columnMapping.mode"] = "name"
    cli.run("table", "alter", "s", "-f", "-", stdin=json.dumps(stored))

    cli.run("sql", f"{flow.format(mapping)}; CREATE OR REFRESH STREAMING TABLE s {mapping}")
    assert "column_mapping" not in spec()
    cli.run("sql", f"ALTER TABLE s SET {mapping}")
    assert spec()["column_mapping"] == "name"
