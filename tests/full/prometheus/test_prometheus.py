"""A real Prometheus against a cluster with TLS and authentication."""

import contextlib
import json
import math
import re
import subprocess
import time
import urllib.parse
import urllib.request

from operations_rig import EVENT, TOKENS, Rig, kill, spec, start_pipeline


@contextlib.contextmanager
def prometheus(rig, templates, nodes):
    """Runs the shipped configuration with other targets and a shorter interval. Yields a query function."""
    targets = json.dumps([node.http.removeprefix("https://") for node in nodes])
    config = re.sub("targets: .*", f"targets: {targets}", (templates / "prometheus.yaml").read_text())
    rig.cli.write("prometheus.yml", config.replace("15s", "2s"))
    rig.cli.write("alerts.yaml", (templates / "alerts.yaml").read_text())
    rig.cli.write("prometheus.token", TOKENS["monitor"])
    address, log = f"127.0.0.1:{rig.free_port()}", rig.directory / "prometheus.log"

    def query(expression):
        with urllib.request.urlopen(f"http://{address}/api/v1/query?query={urllib.parse.quote(expression)}") as reply:
            values = [float(series["value"][1]) for series in json.load(reply)["data"]["result"]]
        return [value for value in values if not math.isnan(value)]

    command = ["prometheus", f"--web.listen-address={address}", "--storage.tsdb.path=samples"]
    with log.open("w") as output, subprocess.Popen(command, cwd=rig.directory, stderr=output) as process:
        try:
            rig.eventually(lambda: "Server is ready" in log.read_text())
            yield query
        finally:
            process.kill()


def test_the_dashboard_has_data_and_quorum_loss_fires_an_alert(request, repo, cli, eventually):
    rig, templates = Rig(request), repo / "deploy/monitoring"
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    nodes = rig.cluster(voters=3, workers=1, sources={"directories": [landing]})
    start_pipeline(nodes[0], landing)
    nodes[0].create(spec("orders", on_invalid="quarantine"))
    nodes[0].apply("orders", [EVENT])
    with prometheus(rig, templates, nodes) as query:
        eventually(lambda: query("tidegate_ready") == [1] * 4)
        nodes[0].apply("orders", [EVENT | {"seq": 2}, EVENT | {"id": None}])
        panels = json.loads((templates / "dashboard.json").read_text())["panels"]
        expressions = [target["expr"] for panel in panels for target in panel["targets"]]
        expressions += re.findall(r"expr: (.*) (?:==|>) \d+", (templates / "alerts.yaml").read_text())
        for template in expressions:
            print(template)
            expression = template.replace("$job", "tidegate").replace("$table", ".*").replace("$__rate_interval", "5m")
            eventually(lambda expression=expression: query(expression))
        eventually(lambda: query('ALERTS{alertname="TidegateEventsQuarantined", alertstate="firing"}'))
        warned = 'ALERTS{alertname="TidegateDataWarning", table="orders", alertstate="pending"}'
        eventually(lambda: query(warned))
        nodes[0].run("table", "acknowledge", "orders")
        eventually(lambda: not query(warned))

        no_quorum = 'ALERTS{alertname="TidegateNoQuorum", alertstate="firing"}'
        assert not query(no_quorum)
        # The leader survives, because it is the node that could go on believing that all is well.
        *followers, leader = sorted(nodes[:3], key=lambda node: rig.metrics(node)["tidegate_raft_is_leader"])
        kill(*followers)
        lost = time.monotonic()
        eventually(lambda: not rig.is_ready(leader) and not rig.is_ready(nodes[3]))
        print(f"/readyz failed {time.monotonic() - lost:.1f} s after the quorum was lost")
        eventually(lambda: query(no_quorum))
