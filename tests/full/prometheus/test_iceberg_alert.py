"""The alert about Iceberg's lag fires for the table whose publication fails, and ends when that catches up."""

from operations_rig import EVENT, Rig, spec
from prometheus_rig import hastened, prometheus


def test_a_failing_publication_fires_an_alert(request, repo, aws):
    rig = Rig(request)
    node = rig.node(auth=rig.auth, tls=rig.tls)
    for table, database in [("blocked", "missing"), ("healthy", "lake")]:
        node.create(spec(table, iceberg=True, glue_database=database))
        node.apply(table, [EVENT])

    def edit_rules(rules):
        return hastened(rules).replace("> 900", "> 15")

    with prometheus(rig, repo / "deploy/monitoring", [node], edit_rules) as server:
        server.expect("IcebergLagging", table="blocked")
        server.expect("CatalogLagging", table="blocked")
        assert not server.firing("IcebergLagging", table="healthy")
        aws.glue.create_database(DatabaseInput={"Name": "missing"})
        server.expect_end("IcebergLagging")
        assert server.query('tidegate_iceberg_lag_seconds{table="blocked"}') == [0]
