"""A Trino server on loopback."""

import contextlib
import json
import os
import subprocess
import time
import urllib.request
from pathlib import Path


class Trino:
    def __init__(self, directory, port, catalogs):
        self.url, self.log = f"http://127.0.0.1:{port}", directory / "trino.log"
        home = Path(os.environ["TRINO_HOME"])
        for name in ("etc/catalog", "plugin", "metastore"):
            (directory / name).mkdir(parents=True)
        for plugin in ["delta-lake", *(["iceberg"] if catalogs else [])]:
            (directory / "plugin" / plugin).symlink_to(home / "plugin" / plugin)
        for name, properties in catalogs.items():
            (directory / f"etc/catalog/{name}.properties").write_text(properties)
        (directory / "etc/config.properties").write_text(
            "node.environment=test\nnode.bind-ip=127.0.0.1\nnode.internal-address=127.0.0.1\n"
            f"http-server.http.port={port}\ndiscovery.uri={self.url}\ntracing.enabled=false\n"
        )
        (directory / "etc/catalog/delta.properties").write_text(
            "connector.name=delta_lake\nhive.metastore=file\n"
            f"hive.metastore.catalog.dir={directory.as_uri()}/metastore\ndelta.register-table-procedure.enabled=true\n"
        )
        java = ["java", "-Xmx2g", "-XX:TieredStopAtLevel=1", "-Djdk.attach.allowAttachSelf=true"]
        command = [*java, "-Dconfig=etc/config.properties", "-cp", f"{home}/lib/*", "io.trino.server.TrinoServer"]
        env = os.environ | {"AWS_EC2_METADATA_DISABLED": "true"}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)

    def has_started(self):
        assert self.process.poll() is None, self.log.read_text()[-4000:]
        return "SERVER STARTED" in self.log.read_text()

    def sql(self, text, retries=60):
        headers = {"X-Trino-User": "test", "X-Trino-Catalog": "delta", "X-Trino-Schema": "lake"}
        request, rows = urllib.request.Request(f"{self.url}/v1/statement", text.encode(), headers), []
        while request:
            with urllib.request.urlopen(request) as response:
                page = json.load(response)
            # A server that has started announces its catalogs to itself a few seconds later.
            if retries and page.get("error", {}).get("errorName") == "NO_NODES_AVAILABLE":
                time.sleep(1)
                return self.sql(text, retries - 1)
            assert "error" not in page, page["error"]["failureInfo"]
            rows += page.get("data", [])
            request = "nextUri" in page and urllib.request.Request(page["nextUri"], headers=headers)
        return rows


@contextlib.contextmanager
def running_trino(directory, port, eventually, catalogs=None):
    """Has the Delta Lake catalog `delta` with the schema `lake`, and `catalogs`: properties files by name."""
    trino = Trino(directory, port, catalogs or {})
    try:
        eventually(trino.has_started, 600)
        trino.sql("CREATE SCHEMA lake")
        yield trino
    finally:
        trino.process.kill()
        trino.process.wait()
