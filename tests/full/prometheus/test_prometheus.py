"""A real Prometheus against a cluster with TLS and authentication."""

import json
import re
import time

from operations_rig import EVENT, Rig, kill, spec, start_pipeline
from prometheus_rig import prometheus


def test_the_dashboard_has_data_and_quorum_loss_fires_an_alert(request, repo, cli, eventually):
    rig, templates = Rig(request), repo / "deploy/monitoring"
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    nodes = rig.cluster(voters=3, workers=1, sources={"directories": [landing]})
    # Only a paced pipeline reports the interval that a rule reads.
    start_pipeline(nodes[0], landing, trigger={"interval": "500ms", "max_interval": "1s"})
    expectations = [{"name": "first", "expect": "seq = 1"}]
    nodes[0].create(spec("orders", on_invalid="quarantine", expectations=expectations, iceberg=True))
    nodes[0].apply("orders", [EVENT])
    nodes[0].run("sql", "CREATE MATERIALIZED VIEW ids AS SELECT id FROM orders")
    with prometheus(rig, templates, nodes) as server:
        query = server.query
        eventually(lambda: query("tidegate_ready") == [1] * 4)
        nodes[0].apply("orders", [EVENT | {"seq": 2}, EVENT | {"id": None}])
        panels = json.loads((templates / "dashboard.json").read_text())["panels"]
        expressions = [target["expr"] for panel in panels for target in panel["targets"]]
        rules = [rule["query"] for group in server.get("rules")["groups"] for rule in group["rules"]]
        # Other tests check the metrics that need a source database or a catalog.
        absent = re.compile(
            r"tidegate_pipeline_(warnings|\w+_wal_bytes|(verify|equal)_\w+|source_tables)|tidegate_catalog_lag_seconds"
        )
        expressions += sorted(set(re.findall(r"\btidegate_\w+", absent.sub("", " ".join(rules)))))
        for template in expressions:
            print(template)
            expression = template.replace("$job", "tidegate").replace("$table", ".*").replace("$__rate_interval", "5m")
            eventually(lambda expression=expression: query(expression))
        eventually(lambda: query('ALERTS{alertname="TidegateEventsQuarantined", alertstate="firing"}'))
        warned = 'ALERTS{alertname="TidegateDataWarning", table="orders", alertstate="pending"}'
        eventually(lambda: query(warned))
        nodes[0].run("table", "acknowledge", "orders")
        eventually(lambda: not query(warned))

        eventually(lambda: len(query('ALERTS{alertname="TidegateCertificateExpiring"}')) == len(nodes))

        no_quorum = 'ALERTS{alertname="TidegateNoQuorum", alertstate="firing"}'
        assert not query(no_quorum)
        # The leader survives, because it is the node that could go on believing that all is well.
        *followers, leader = sorted(nodes[:3], key=lambda node: rig.metrics(node)["tidegate_raft_is_leader"])
        kill(*followers)
        lost = time.monotonic()
        eventually(lambda: not rig.is_ready(leader) and not rig.is_ready(nodes[3]))
        print(f"/readyz failed {time.monotonic() - lost:.1f} s after the quorum was lost")
        eventually(lambda: query(no_quorum))
