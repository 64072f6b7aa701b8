"""Trino's Delta Lake connector, with its default settings, returns the rows that the events determine."""

import json
import os
import subprocess
import urllib.request
from pathlib import Path

import pytest

ROWS = 40_000
KEYS = {"long": lambda number: number, "string": lambda number: f"key-{number:06}"}


class Trino:
    def __init__(self, directory, port):
        self.url, self.log = f"http://127.0.0.1:{port}", directory / "trino.log"
        home = Path(os.environ["TRINO_HOME"])
        for name in ("etc/catalog", "plugin", "metastore"):
            (directory / name).mkdir(parents=True)
        (directory / "plugin/delta-lake").symlink_to(home / "plugin/delta-lake")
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

    def sql(self, text):
        headers = {"X-Trino-User": "test", "X-Trino-Catalog": "delta", "X-Trino-Schema": "lake"}
        request, rows = urllib.request.Request(f"{self.url}/v1/statement", text.encode(), headers), []
        while request:
            with urllib.request.urlopen(request) as response:
                page = json.load(response)
            assert "error" not in page, page["error"]["message"]
            rows += page.get("data", [])
            request = "nextUri" in page and urllib.request.Request(page["nextUri"], headers=headers)
        return rows


@pytest.fixture(scope="module")
def trino(tmp_path_factory, free_port, eventually):
    trino = Trino(tmp_path_factory.mktemp("trino"), free_port())
    try:
        eventually(trino.has_started, 600)
        trino.sql("CREATE SCHEMA lake")
        yield trino
    finally:
        trino.process.kill()
        trino.process.wait()


def load(cli, kind):
    """Creates a table whose first file has many pages and a deletion vector. Returns its versions by key."""
    key = KEYS[kind]
    schema = [{"name": "id", "type": kind}, {"name": "n", "type": "long"}, {"name": "op", "type": "string"}]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": ["n"], "schema": schema, "apply_as_deletes": "op = 'd'"})
    expected = {}
    for version, (op, step) in enumerate([("c", 1), ("d", 97), ("u", 89)]):
        keys = [key(number) for number in range(0, ROWS, step)]
        cli.apply("t", [{"id": value, "n": version, "op": op} for value in keys])
        expected |= dict.fromkeys(keys, None if op == "d" else version)
    log = "".join(path.read_text() for path in Path(cli.location("t"), "_delta_log").glob("*.json"))
    assert '"deletionVector":{' in log
    return sorted([value, version] for value, version in expected.items() if version is not None)


@pytest.mark.parametrize("kind", KEYS)
def test_key_filters_return_the_right_rows(cli, trino, kind):
    expected, key = load(cli, kind), KEYS[kind]
    trino.sql(f"CALL system.register_table('lake', 'by_{kind}', 'file://{cli.location('t')}')")

    def select(condition):
        return trino.sql(f"SELECT id, n FROM by_{kind} WHERE {condition} ORDER BY id")

    assert select("true") == expected
    assert trino.sql(f"SELECT count(*) FROM by_{kind}") == [[len(expected)]]
    for first, last in [(0, 300), (17_000, 17_500), (ROWS - 300, ROWS)]:
        low, high = key(first), key(last)
        assert select(f"id BETWEEN {low!r} AND {high!r}") == [row for row in expected if low <= row[0] <= high]
    # A deleted key, an updated key, an untouched key, and one that was deleted and then written again.
    points = [key(number) for number in (97 * 300, 89 * 300, 30_001, 97 * 89 * 4)]
    for keys in [*([point] for point in points), points]:
        assert select(f"id IN ({', '.join(map(repr, keys))})") == [row for row in expected if row[0] in keys]
