"""Settings that change results stay with the flows, views and tables that were defined under them."""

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
