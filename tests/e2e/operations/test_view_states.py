"""Commands, metrics and the console agree on the state of a view, and schedules refresh it."""

import json

import pytest
from operations_rig import TOKENS, Rig, acting_as, kill

MODEL = """CREATE TABLE hr.t (id INT PRIMARY KEY, n STRING); INSERT INTO hr.t VALUES (1, '1');
    CREATE MATERIALIZED VIEW hr.silver {0} AS SELECT id, CAST(n AS INT) AS n FROM hr.t;
    CREATE MATERIALIZED VIEW shop.gold TRIGGER ON UPDATE AS SELECT sum(n) AS total FROM hr.silver;"""
TRIGGERED = MODEL.format("TRIGGER ON UPDATE")
BREAK = "INSERT INTO hr.t VALUES (2, 'planted');"
REPAIR = "UPDATE hr.t SET n = '5' WHERE id = 2;"


@pytest.fixture
def rig(request):
    return Rig(request)


def state(cli, view):
    return cli.json("table", "describe", view)["view"]["state"]


@pytest.mark.core
def test_a_failure_is_shown_everywhere_and_cannot_be_acknowledged(rig, eventually):
    node = rig.node(auth=rig.auth)
    node.run("sql", TRIGGERED + BREAK)
    eventually(lambda: state(node, "hr.silver") == "failed")
    node.run("table", "acknowledge", "hr.silver")
    metrics = rig.metrics(node)
    for view, expected, condition in [("hr.silver", "failed", "failing"), ("shop.gold", "blocked", "blocked")]:
        verified = node.run("verify", view, "-o", "json")
        assert json.loads(verified.stdout)["view"].items() >= {"result": "equal", "state": expected}.items()
        assert "VIEW_FAILED" in verified.stderr and "planted" not in verified.stderr
        assert metrics[f'tidegate_view_state{{table="{view}",state="{expected}"}}'] == 1
        assert f'tidegate_view_lag_seconds{{table="{view}"}}' in metrics
        table = json.loads(rig.fetch(node, f"/api/table?table={view}")[1])["table"]
        assert (table["view"]["state"], table["condition"]) == (expected, condition)
    assert "hr.t" not in node.run("table", "describe", "shop.gold", env=acting_as("reader")).stdout
    node.run("sql", REPAIR)
    eventually(lambda: state(node, "shop.gold") == "current")
    assert node.rows("shop.gold") == [{"total": 6}]


@pytest.mark.slow
def test_a_failure_outlasts_the_leader(start_cluster, eventually):
    cluster = start_cluster()
    cluster.nodes[0].run("sql", TRIGGERED + BREAK)
    eventually(lambda: all(state(node, "shop.gold") == "blocked" for node in cluster.nodes[:3]))
    cluster.nodes[0].run("table", "acknowledge", "hr.silver")
    for number in range(3):
        kill(cluster.nodes[number])
        cluster.start(number)
        cluster.wait()
        assert state(cluster.nodes[number], "shop.gold") == "blocked"
    cluster.nodes[0].run("sql", REPAIR)
    eventually(lambda: state(cluster.nodes[1], "shop.gold") == "current")


def test_only_unread_changes_make_a_view_stale(cli):
    cli.run("sql", MODEL.format("") + "CREATE MATERIALIZED VIEW past AS SELECT id FROM hr.t VERSION AS OF 1")
    cli.run("optimize", "hr.t", "--full")
    assert state(cli, "shop.gold") == "current"
    cli.run("sql", "INSERT INTO hr.t VALUES (2, '2')")
    assert [state(cli, view) for view in ("hr.silver", "shop.gold", "past")] == ["stale", "stale", "current"]
    assert cli.json("table", "describe", "shop.gold")["view"]["overdue_seconds"] == 0
    cli.run("sql", "REFRESH MATERIALIZED VIEW hr.silver")
    assert [state(cli, view) for view in ("hr.silver", "shop.gold")] == ["current", "behind"]
    for change, expected in [("ADD COLUMN extra INT", "current"), ("RENAME COLUMN n TO m", "stale")]:
        cli.run("sql", f"ALTER TABLE hr.t {change}")
        assert state(cli, "hr.silver") == expected
    cli.run("sql", "DROP TABLE hr.t")
    assert state(cli, "hr.silver") == "stale"


def test_another_column_with_the_same_name_makes_a_view_stale(cli):
    cli.run("sql", MODEL.format("") + "ALTER TABLE hr.t DROP COLUMN n; ALTER TABLE hr.t ADD COLUMN n STRING")
    assert state(cli, "hr.silver") == "stale"
    cli.run("sql", "REFRESH MATERIALIZED VIEW hr.silver")
    assert (state(cli, "hr.silver"), cli.rows("hr.silver")) == ("current", [{"id": 1, "n": None}])


def test_a_refresh_does_not_make_a_view_follow_an_earlier_version(cli):
    tables = "CREATE TABLE past AS SELECT 1 AS id; CREATE TABLE t AS SELECT 1 AS id;"
    cli.run("sql", tables + "CREATE MATERIALIZED VIEW v AS SELECT id FROM t JOIN past VERSION AS OF 0 USING (id)")
    cli.run("sql", "INSERT INTO t VALUES (1), (2); REFRESH MATERIALIZED VIEW v; INSERT INTO past VALUES (2)")
    assert (state(cli, "v"), cli.rows("v")) == ("current", [{"id": 1}] * 2)


def test_a_comment_does_not_postpone_a_schedule(cli, eventually):
    view = "CREATE MATERIALIZED VIEW v SCHEDULE EVERY 3 SECONDS AS SELECT now() AS at"
    cli.run("sql", view)
    eventually(lambda: state(cli, "v") == "behind")
    cli.run("sql", "COMMENT ON TABLE v IS 'overdue'")
    assert state(cli, "v") == "behind"


def test_a_failure_reaches_a_view_through_a_flow(serve, eventually):
    node = serve()
    node.run("sql", TRIGGERED + "CREATE OR REFRESH STREAMING TABLE copy AS SELECT * FROM STREAM hr.silver")
    node.run("sql", "CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT * FROM copy;" + BREAK)
    eventually(lambda: state(node, "v") == "blocked")


def test_a_view_lags_while_a_flow_before_it_is_stuck(any_cli, eventually):
    flow = "CREATE OR REFRESH STREAMING TABLE copy AS SELECT * FROM STREAM t WHERE id > 0;"
    any_cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1);" + flow)
    any_cli.run("sql", "CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT * FROM copy")
    any_cli.run("sql", "INSERT INTO t VALUES (0);" + flow)
    eventually(lambda: state(any_cli, "v") == "current")
    any_cli.run("sql", "DELETE FROM t WHERE id = 1")
    assert any_cli.json("table", "describe", "v")["view"]["reason"] == "its input copy is behind"
    eventually(lambda: any_cli.json("table", "describe", "v")["view"]["overdue_seconds"])


def test_the_console_refreshes_with_the_roles_of_its_user(rig):
    node = rig.node(auth=rig.auth)
    node.run("sql", MODEL.format("") + "INSERT INTO hr.t VALUES (2, '2')")

    def refresh(view, role):
        return rig.fetch(node, f"/api/table/refresh?table={view}", TOKENS[role], {})[0]

    assert [refresh("shop.gold", role) for role in ("reader", "operator", "writer")] == [403] * 3
    assert state(node, "hr.silver") == "stale"
    assert refresh("hr.silver", "outsider") == 200
    assert state(node, "hr.silver") == "current"


@pytest.mark.core
def test_a_schedule_needs_an_admin_and_can_be_turned_off(rig, eventually):
    node = rig.node(auth=rig.auth)
    view = "CREATE MATERIALIZED VIEW shop.{} SCHEDULE EVERY 1 SECOND AS SELECT id, now() AS at FROM shop.t;"
    node.run("sql", "CREATE TABLE shop.t AS SELECT 1 AS id")
    stored = node.run("sql", "SET tidegate.schedules = false;" + view.format("stored"))
    assert "without effect" in stored.stderr
    denied = node.run("sql", view.format("denied"), env=acting_as("writer"), code=None)
    assert "PERMISSION_DENIED" in denied.stderr and "needs the admin role" in denied.stderr
    node.run("sql", "REFRESH MATERIALIZED VIEW shop.stored")
    inactive = {"shop.stored": node.rows("shop.stored")}
    assert "warning" not in node.run("sql", view.format("active")).stderr
    for _ in range(2):
        before = node.rows("shop.active")
        eventually(lambda before=before: node.rows("shop.active") != before)
    assert {name: node.rows(name) for name in inactive} == inactive
    node.run("sql", "ALTER TABLE shop.active SET TBLPROPERTIES ('view.schedule' = '2')", env=acting_as("writer"))
    eventually(lambda: state(node, "shop.active") == "failed")


def test_a_trigger_follows_nested_logical_views_and_their_replacements(serve, eventually):
    node = serve()
    staged = "CREATE OR REPLACE VIEW staged AS SELECT {} FROM t;"
    model = """CREATE VIEW positive AS SELECT n FROM staged WHERE n > 0;
        CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT sum(n) AS total FROM positive"""
    node.run("sql", "CREATE TABLE t AS SELECT 1 AS n;" + staged.format("n") + model)
    for change, expected, total in [
        ("INSERT INTO t VALUES (2)", "current", 3),
        (staged.format("n * 10 AS n"), "current", 30),
        (staged.format("n AS renamed"), "failed", 30),
        (staged.format("n * 10 AS n"), "current", 30),
        ("DROP VIEW staged;" + staged.format("n * 10 AS n"), "current", 30),
        ("INSERT INTO t VALUES (3)", "current", 60),
        ("DROP VIEW staged; CREATE TABLE staged AS SELECT 7 AS n", "current", 7),
    ]:
        node.run("sql", change)
        eventually(lambda expected=expected: state(node, "v") == expected)
        assert node.rows("v") == [{"total": total}], change
