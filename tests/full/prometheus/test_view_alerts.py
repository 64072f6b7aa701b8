"""The alerts about views fire for the cause, outlast an acknowledgement, and end with the correction."""

from operations_rig import Rig
from prometheus_rig import hastened, prometheus

VIEW = "CREATE OR REFRESH MATERIALIZED VIEW {} TRIGGER ON UPDATE AS SELECT CAST(n AS INT) AS n FROM {}"


def test_a_failed_and_a_waiting_view_fire_alerts(request, repo):
    rig = Rig(request)
    node = rig.node(auth=rig.auth, tls=rig.tls)
    node.run("sql", "CREATE TABLE t AS SELECT '1' AS n; CREATE TABLE u AS SELECT 1 AS n")
    for view, source in [("silver", "t"), ("gold", "silver"), ("a", "u"), ("b", "a"), ("a", "b")]:
        node.run("sql", VIEW.format(view, source))
    node.run("sql", "CREATE MATERIALIZED VIEW manual AS SELECT n FROM t; UPDATE t SET n = 'x'")
    with prometheus(rig, repo / "deploy/monitoring", [node], hastened) as server:
        server.expect("ViewFailed", table="silver")
        node.run("table", "acknowledge", "silver")
        server.expect("ViewLagging", table="a")
        assert [alert["labels"]["table"] for alert in server.firing("ViewFailed")] == ["silver"]
        assert {alert["labels"]["table"] for alert in server.firing("ViewLagging")} <= {"a", "b"}
        node.run("sql", "UPDATE t SET n = '2';" + VIEW.format("a", "u"))
        server.expect_end("ViewFailed")
        server.expect_end("ViewLagging")
