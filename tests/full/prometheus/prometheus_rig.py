"""Runs a real Prometheus with the shipped configuration and rules."""

import contextlib
import json
import math
import re
import subprocess
import urllib.parse
import urllib.request

from operations_rig import TOKENS


def hastened(rules):
    """The same rules with seconds in place of their minutes and hours."""
    rules = re.sub(r"for: \w+", "for: 4s", rules).replace("[1m]", "[4s]")
    return rules.replace("> 600", "> 10").replace("> 86400", "> 30")


class Prometheus:
    def __init__(self, rig, address):
        self.rig, self.address = rig, address

    def get(self, path):
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}") as reply:
            return json.load(reply)["data"]

    def query(self, expression):
        result = self.get(f"query?query={urllib.parse.quote(expression)}")["result"]
        return [value for series in result if not math.isnan(value := float(series["value"][1]))]

    def firing(self, alert, **labels):
        wanted = (labels | {"alertname": f"Tidegate{alert}"}).items()
        alerts = self.get("alerts")["alerts"]
        return [own for own in alerts if own["state"] == "firing" and wanted <= own["labels"].items()]

    def expect(self, alert, seconds=90, **labels):
        [first, *_] = self.rig.eventually(lambda: self.firing(alert, **labels), seconds)
        print(alert, first["annotations"])
        assert "<" not in json.dumps(first["annotations"]), "a template failed to expand"

    def expect_end(self, alert, **labels):
        self.rig.eventually(lambda: not self.firing(alert, **labels))


@contextlib.contextmanager
def prometheus(rig, templates, nodes, edit_rules=str):
    """Runs the shipped configuration with other targets and a shorter interval."""
    targets = json.dumps([node.http.removeprefix("https://") for node in nodes])
    config = re.sub("targets: .*", f"targets: {targets}", (templates / "prometheus.yaml").read_text())
    rig.cli.write("prometheus.yml", config.replace("15s", "2s"))
    rig.cli.write("alerts.yaml", edit_rules((templates / "alerts.yaml").read_text()))
    rig.cli.write("prometheus.token", TOKENS["monitor"])
    address, log = f"127.0.0.1:{rig.free_port()}", rig.directory / "prometheus.log"
    command = ["prometheus", f"--web.listen-address={address}", "--storage.tsdb.path=samples"]
    with log.open("w") as output, subprocess.Popen(command, cwd=rig.directory, stderr=output) as process:
        try:
            rig.eventually(lambda: "Server is ready" in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield Prometheus(rig, address)
        finally:
            process.kill()
