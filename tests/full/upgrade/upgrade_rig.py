"""A cluster whose nodes run different binaries, and the load that continues while they are replaced."""

import collections
import http.client
import itertools
import json
import threading
from contextlib import closing, contextmanager
from pathlib import Path

from conftest import Cli

META, WORKERS = ["meta-1", "meta-2", "meta-3"], ["worker-1", "worker-2"]
BATCH_ROWS = 500


class Nodes:
    """Three metadata nodes and two workers, by name. `client` has the endpoints of all metadata nodes."""

    def __init__(self, cli, free_port, serve, eventually):
        self.cli, self.serve, self.eventually = cli, serve, eventually
        self.ports = {name: (free_port(), free_port()) for name in META + WORKERS}
        self.endpoints = {name: f"http://127.0.0.1:{port}" for name, (port, _) in self.ports.items()}
        self.peers = [self.endpoints[name] for name in META]
        self.client = Cli(cli.binary, cli.cwd, TIDEGATE_ENDPOINT=",".join(self.peers))
        self.running = {}
        # Additional variables for the nodes that start from now on.
        self.settings = {}
        self.roles = dict.fromkeys(META, "meta,coordinator") | dict.fromkeys(WORKERS, "worker")

    def start(self, name, binary, data=None):
        port, http_port = self.ports[name]
        arguments = ["--peers", ",".join(self.peers), "--lake", "lake", "--http", f"127.0.0.1:{http_port}"]
        arguments += ["--roles", self.roles[name]]
        env = {
            "TIDEGATE_SOURCES_DIRECTORIES": str(self.cli.cwd / "landing"),
            # Every batch of the load is then divided among the workers.
            "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "8KiB",
        } | self.settings
        self.cli.binary = binary
        self.running[name] = self.serve(*arguments, data=data or name, port=port, env=env, wait=False)

    def stop(self, name):
        node = self.running[name]
        node.process.terminate()
        assert node.process.wait(30) == 0, node.log.read_text()

    def is_ready(self, name):
        node = self.running[name]
        assert node.process.poll() is None, f"{name} exited\n{node.log.read_text()[-3000:]}"
        with closing(http.client.HTTPConnection("127.0.0.1", self.ports[name][1], timeout=30)) as connection:
            try:
                connection.request("GET", "/readyz")
            except ConnectionRefusedError:
                return False
            return connection.getresponse().status == 200

    def wait(self):
        """The manual's condition for the next step: all nodes are ready, and listed as live with a version."""
        self.eventually(lambda: all(map(self.is_ready, self.running)))

        def is_complete():
            listed = self.listed().values()
            return sum(node["state"] == "live" and node["protocol"] > 0 for node in listed) == len(self.ports)

        self.eventually(is_complete)

    def replace(self, name, binary):
        self.stop(name)
        self.start(name, binary)
        self.wait()

    def rejection(self, name, binary, data=None):
        """Starts a node that must exit, and returns what it logged."""
        logged = len(self.running[name].log.read_text())
        self.start(name, binary, data)
        node = self.running[name]
        assert node.process.wait(60) != 0
        return node.log.read_text()[logged:]

    def status(self):
        return json.loads(self.client.run("cluster", "status", "-o", "json", code=None).stdout or "{}")

    def listed(self):
        names = {endpoint: name for name, endpoint in self.endpoints.items()}
        return {names[node["endpoint"]]: node for node in self.status().get("nodes", [])}

    def protocols(self):
        """The latest protocol that each node supports."""
        return {name: node["protocol"] for name, node in self.listed().items()}

    def leader(self):
        return self.eventually(lambda: self.name_of(self.status().get("leader_node_id")))

    def name_of(self, node_id):
        return next((name for name, node in self.listed().items() if node["node_id"] == node_id), None)


class Load:
    """Batches by URL and by upload, and transactions in PostgreSQL. Only the clients themselves retry.

    `log` has no keys, and keeps every row. In `latest`, a batch updates half of the keys of its writer's previous one,
    and inserts as many.
    """

    TABLES, WRITERS = ["log", "latest"], ["url", "upload"]

    def __init__(self, nodes, db, clients):
        self.nodes, self.db, self.clients = nodes, db, clients
        self.results, self.events = {table: {} for table in self.TABLES}, {table: [] for table in self.TABLES}
        self.counts, self.failures, self.stopping = collections.Counter(), [], threading.Event()

    def create_tables(self, mirrored=None):
        schema = [{"name": name, "type": "long"} for name in ("id", "seq")] + [{"name": "batch", "type": "string"}]
        client = Cli(self.clients[0], self.nodes.cli.cwd, TIDEGATE_ENDPOINT=self.nodes.peers[0])
        client.create({"name": "latest", "keys": ["id"], "sequence_by": "seq", "schema": schema})
        client.create({"name": "log", "mode": "append", "schema": schema})
        self.db.sql(
            "CREATE TABLE accounts (id int PRIMARY KEY, balance int); CREATE TABLE ledger (id int PRIMARY KEY);"
            "CREATE TABLE notes (n int); ALTER TABLE notes REPLICA IDENTITY FULL;"
            "INSERT INTO accounts SELECT n, 0 FROM generate_series(0, 99) n"
        )
        client.run("pipeline", "create", "-f", self.db.pipeline(mirrored, trigger="{interval: 500ms}"))

    def batch(self, writer, number):
        # The periods 2, 4 and 3 give every combination of table, client and first endpoint.
        table, binary, first = self.TABLES[number % 2], self.clients[number // 2 % 2], number % 3
        peers = self.nodes.peers[first:] + self.nodes.peers[:first]
        client = Cli(binary, self.nodes.cli.cwd, TIDEGATE_ENDPOINT=",".join(peers))
        name, start = f"{writer}-{number}", self.WRITERS.index(writer) * 10**9 + number // 2 * BATCH_ROWS // 2
        events = [{"id": key, "seq": number, "batch": name} for key in range(start, start + BATCH_ROWS)]
        path = client.write(f"{'landing' if writer == 'url' else 'local'}/{name}.jsonl", events)
        source = path.as_uri() if writer == "url" else path
        self.results[table][name] = client.apply(table, source, "--batch-id", name, "--timeout", "120s")
        self.events[table] += events

    def transaction(self, _writer, number):
        self.db.sql(
            f"BEGIN; UPDATE accounts SET balance = balance + 1 WHERE id % 7 = {number % 7};"
            f"INSERT INTO ledger VALUES ({number}); DELETE FROM ledger WHERE id = {number - 5} AND id % 3 = 0;"
            f"INSERT INTO notes VALUES ({number % 4}); COMMIT"
        )

    def repeat(self, step, writer):
        for number in itertools.count():
            try:
                step(writer, number)
            except Exception as error:
                self.failures.append(f"{writer}-{number}: {error}")
                return
            self.counts[writer] = number + 1
            if self.stopping.wait(0.05):
                return

    @contextmanager
    def running(self):
        steps = [(self.batch, writer) for writer in self.WRITERS] + [(self.transaction, "postgres")]
        threads = [threading.Thread(target=self.repeat, args=step) for step in steps]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.stopping.set()
            for thread in threads:
                thread.join()
        assert not self.failures, "\n".join(self.failures)

    def advance(self):
        """Waits for a batch of each writer at each coordinator, and for a new transaction to be mirrored."""
        before = self.counts.copy()

        def has_advanced():
            assert not self.failures, "\n".join(self.failures)
            if any(self.counts[writer] <= before[writer] + len(META) for writer in self.WRITERS):
                return False
            query = f"SELECT id FROM shop.ledger WHERE id > {before['postgres']} LIMIT 1"
            return json.loads(self.nodes.client.run("sql", query, "-o", "json", code=None).stdout or "[]")

        self.nodes.eventually(has_advanced, seconds=180)

    def expected_rows(self, table):
        events = self.events[table]
        return events if table == "log" else list({event["id"]: event for event in events}.values())


def versions_by_batch(location):
    """The versions whose commit names each batch, from the files of the Delta log."""
    found = collections.defaultdict(list)
    for path in sorted(Path(location).glob("_delta_log/" + "[0-9]" * 20 + ".json")):
        for action in map(json.loads, path.read_text().splitlines()):
            for batch in action.get("commitInfo", {}).get("tidegate", {}).get("batches", []):
                found[batch["id"]].append(int(path.stem))
    return dict(found)
