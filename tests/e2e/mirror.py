"""What the tests of PostgreSQL and MySQL share: a pipeline `shop`, and a concurrent workload."""

import contextlib
import io
import json
import os
import random
import signal
import subprocess
import threading
import time

import deltalake
import pyarrow.parquet

SEED = int(os.environ.get("TIDEGATE_TEST_SEED", "1"))


class Mirror:
    """A subclass has `cli`, `server`, the pipeline's `source`, the `pattern` of its tables, and `differences`."""

    def pipeline(self, tables=None, trigger="{interval: 100ms}"):
        tables = tables or f"[{{match: {self.pattern}, name: 'shop.{{table}}'}}]"
        return self.cli.write("shop.yaml", f"name: shop\nsource: {self.source}\ntrigger: {trigger}\ntables: {tables}\n")

    def sync(self, **options):
        """Runs the pipeline once, and returns its diagnostics."""
        if not (self.cli.cwd / "shop.yaml").exists():
            self.pipeline()
        return self.cli.run("pipeline", "run", "-f", "shop.yaml", "--once", **options).stderr

    @contextlib.contextmanager
    def running(self):
        """Runs the pipeline until it is killed at the end. Yields a function that returns its diagnostics."""
        log = self.cli.cwd / "pipeline.log"
        command = [self.cli.binary, "pipeline", "run", "-f", "shop.yaml"]
        with log.open("w") as output:
            process = subprocess.Popen(command, cwd=self.cli.cwd, env=self.cli.env, stdout=output, stderr=output)

        def diagnostics():
            assert process.poll() is None, log.read_text()
            return log.read_text()

        try:
            yield diagnostics
        finally:
            process.kill()
            process.wait()

    def read(self, table, query=None):
        """The rows of a mirrored table, or the text of an error."""
        command = [self.cli.binary, "sql", query or f"SELECT * FROM shop.{table}", "-o", "parquet"]
        done = subprocess.run(command, cwd=self.cli.cwd, env=self.cli.env, capture_output=True)
        return done.stderr.decode() if done.returncode else pyarrow.parquet.read_table(io.BytesIO(done.stdout))

    def assert_mirrored(self, *tables):
        differing = {table: found for table in tables if (found := self.differences(table))}
        assert not differing, differing

    def recopies(self):
        """The tables that were copied again, each with the reason."""
        events = self.cli.json("pipeline", "events", "shop")
        return {e["table"]: e["message"].partition("because ")[2] for e in events if "copying it again" in e["message"]}

    def comparisons(self):
        """The tables that were compared because of a change, each with `it` or `a range of it`."""
        messages = ((e["table"], e["message"]) for e in self.cli.json("pipeline", "events", "shop"))
        return {table: text[10:].partition(" with ")[0] for table, text in messages if text.startswith("comparing ")}

    def versions(self, table):
        """The rows of each version, as delta-rs reads them."""
        location = self.cli.location(f"shop.{table}")
        for version in range(deltalake.DeltaTable(location).version() + 1):
            query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(location, version=version))
            yield pyarrow.table(query.execute("SELECT * FROM t").read_all()).to_pylist()

    def warnings(self, table):
        return [warning["code"] for warning in self.cli.json("table", "describe", table)["warnings"]]

    def total(self, versions):
        """The sum of `balance` over the tables in a result of `pipeline versions`, as delta-rs reads it."""
        tables = (deltalake.DeltaTable(own["location"], version=own["version"]) for own in versions)
        queries = (deltalake.QueryBuilder().register("t", table) for table in tables)
        return sum(sum(query.execute("SELECT balance FROM t").read_all()["balance"].to_pylist()) for query in queries)

    def assert_transfers_are_whole(self, eventually):
        """Reads versions under concurrent transfers among three tables, through two kills. Returns the last."""
        for table in "abc":
            self.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, balance int); INSERT INTO {table} VALUES (1, 100)")
        self.pipeline(trigger="{interval: 20ms}")

        def transfer(rng):
            (first, second), amount = sorted(rng.sample("abc", 2)), rng.randrange(-50, 50)
            return f"UPDATE {first} SET balance = balance - {amount}; UPDATE {second} SET balance = balance + {amount}"

        def write():
            rng = random.Random(SEED)
            while not stop.is_set():
                self.sql("".join(f"BEGIN; {transfer(rng)}; COMMIT;" for _ in range(2)))

        def advances(count):
            done = self.cli.run("pipeline", "versions", "shop", "-o", "json", code=None)
            if done.returncode == 0:
                versions = json.loads(done.stdout)
                assert [(own["table"], own["exact"]) for own in versions] == [(f"shop.{t}", True) for t in "abc"]
                assert self.total(versions) == 300
                assert versions[0]["position"] >= max(positions, default=0)
                positions.add(versions[0]["position"])
            return len(positions) >= count

        stop, positions, writer = threading.Event(), set(), threading.Thread(target=write)
        writer.start()
        try:
            for count in (2, 4):
                with self.running():
                    eventually(lambda count=count: advances(count))
        finally:
            stop.set()
            writer.join()
        self.sql("UPDATE a SET balance = balance + 1")
        with self.running():
            versions = self.cli.json("pipeline", "versions", "shop", "--wait")
        assert self.total(versions) == 301
        return versions

    def kill_and_restart(self, rounds):
        """Kills the pipeline at random times. In every third round the database crashes or shuts down under it."""
        rng = random.Random(SEED)
        for number in range(rounds):
            with self.running() as diagnostics:
                time.sleep(rng.uniform(2, 10))
                if number % 3 == 2:
                    self.server.stop(crash=number == 2)
                    self.server.start()
                    time.sleep(3)
                diagnostics()

    def fail_over(self, serve, free_port, eventually):
        """Runs the pipeline on three nodes, and kills and then freezes its owner. `cli` becomes a surviving node."""
        ports = [free_port() for _ in range(3)]
        peers, lake = ",".join(f"http://127.0.0.1:{port}" for port in ports), self.cli.cwd / "lake"

        def start(port):
            return serve("--peers", peers, "--lake", lake, data=f"node-{port}", port=port)

        def ask(node, *command):
            done = node.run(*command, "-o", "json", code=None)
            return json.loads(done.stdout) if done.returncode == 0 else {}

        def members():
            return [own for own in ask(first, "cluster", "status").get("nodes", []) if "voter" in own["roles"]]

        def owner(asked, other_than=None):
            found = ids.get(ask(asked, "pipeline", "status", "shop").get("owner"))
            return found != other_than and found

        nodes = {port: start(port) for port in ports}
        first = nodes[ports[0]]
        eventually(lambda: len(members()) == 3)
        ids = {own["node_id"]: int(own["endpoint"].rpartition(":")[2]) for own in members()}
        first.run("pipeline", "create", "-f", self.pipeline(trigger="{interval: 500ms}"))
        for fault in [signal.SIGKILL, signal.SIGSTOP]:
            time.sleep(10)
            lost = eventually(lambda: owner(nodes[ports[0]]))
            nodes[lost].process.send_signal(fault)
            self.cli = nodes[next(port for port in ports if port != lost)]
            eventually(lambda lost=lost: owner(self.cli, lost))
            time.sleep(10)
            if fault == signal.SIGKILL:
                nodes[lost].process.wait()
                nodes[lost] = start(lost)
            nodes[lost].process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def writers(run, change, pause, schema_change=None):
    """Three sessions `run` transactions until the end. Conflicts and outages fail some of them."""
    stop = threading.Event()

    def write(rng):
        while not stop.is_set():
            script = [f"BEGIN; {change(rng)}; {pause}; {change(rng)}; COMMIT;" for _ in range(40)]
            if schema_change:
                script.insert(rng.randrange(40), schema_change(rng) + ";")
            with contextlib.suppress(AssertionError):
                run("\n".join(script))
            time.sleep(0.1)

    threads = [threading.Thread(target=write, args=[random.Random(SEED * 10 + n)]) for n in range(3)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
