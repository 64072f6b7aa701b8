"""What the tests of PostgreSQL and MySQL share: a pipeline `shop`, and a concurrent workload."""

import contextlib
import io
import itertools
import json
import random
import re
import signal
import subprocess
import sys
import threading
import time

import deltalake
import pyarrow.parquet

from support.live_files import files_in
from support.sample_seed import SEED


class Mirror:
    """A subclass has `cli`, `server`, the pipeline's `source`, the `pattern` of its tables, and `differences`."""

    def pipeline(self, tables=None, trigger="{interval: 100ms}"):
        tables = tables or f"[{{match: {self.pattern}, name: 'shop.{{table}}'}}]"
        verify = "" if self.cli.has_background_work else "verify: {enabled: false}\n"
        text = f"name: shop\nsource: {self.source}\ntrigger: {trigger}\n{verify}tables: {tables}\n"
        return self.cli.write("shop.yaml", text)

    def sync(self, **options):
        """Runs the pipeline once, and returns its diagnostics."""
        if not (self.cli.cwd / "shop.yaml").exists():
            self.pipeline()
        return self.cli.run("pipeline", "run", "-f", "shop.yaml", "--once", **options).stderr

    def peak_bytes_of_sync(self, memory: str) -> int:
        """Runs the pipeline once below a new process, so that the peak memory of earlier tests does not count."""
        peak = "import resource, subprocess, sys; subprocess.check_call(sys.argv[1:]); print(resource.getrusage(-1)[2])"
        command = [sys.executable, "-c", peak, self.cli.binary, "pipeline", "run", "-f", "shop.yaml", "--once"]
        output = subprocess.check_output(command, cwd=self.cli.cwd, env=self.cli.env | {"TIDEGATE_MEMORY": memory})
        return int(output.split()[-1]) << 10

    @contextlib.contextmanager
    def running(self, *arguments):
        """Runs the pipeline until it is killed at the end. Yields a function that returns its diagnostics."""
        log = self.cli.cwd / "pipeline.log"
        command = [self.cli.binary, "pipeline", "run", "-f", "shop.yaml", *arguments]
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

    def assert_merged(self, table, *sources):
        """Each source has exactly its rows in a merged table, with NULL in the columns that it lacks."""
        stored = self.read(table).column_names
        for source in sources:
            own, rows = self.columns(source), f"FROM shop.{table} WHERE _source_table = '{source}'"
            assert self.differences(source, f"SELECT {', '.join(own)} {rows}") == [], source
            if others := set(stored) - {*own, "_source_table", "_row_id"}:
                filled = " OR ".join(f"{name} IS NOT NULL" for name in others)
                assert self.cli.json("sql", f"SELECT * {rows} AND ({filled})") == [], source

    def assert_shards_are_independent(self):
        """Three tables with equal keys, through a truncate, a repair and a new shard."""
        one, two, three = shards = [self.pattern.replace("*", f"t_{n}") for n in (1, 2, 3)]
        create = "CREATE TABLE {t} (id int PRIMARY KEY, v text); INSERT INTO {t} VALUES (1, '{t}'), (2, 'b');"
        self.sql(create.format(t=one) + create.format(t=two))
        history = "{match: 't_*', name: history, stored_as_scd_type: 2}"
        self.pipeline(f"[{{match: '{self.pattern.replace('*', 't_*')}', name: shop.t}}, {history}]")
        self.sync()
        assert self.cli.json("table", "describe", "shop.t")["spec"]["spec"]["keys"] == ["_source_table", "id"]
        self.assert_merged("t", one, two)
        self.sql(f"UPDATE {one} SET id = 5 WHERE id = 1; TRUNCATE {two}; INSERT INTO {two} VALUES (2, 'c');")
        self.sql(create.format(t=three))
        self.sync()
        self.assert_merged("t", *shards)
        for source in shards:
            current = f"SELECT id, v FROM history WHERE _source_table = '{source}' AND __END_AT IS NULL"
            assert self.differences(source, current) == []
        assert self.recopies() == {}
        self.cli.run("sql", f"DELETE FROM shop.t WHERE id = 2 AND _source_table <> '{two}'")
        results = self.cli.json("pipeline", "verify", "shop", "--table", "shop.t", code=1)
        assert [(own["source"], own["missing"]) for own in results] == [(one, 1), (two, 0), (three, 1)]
        self.cli.run("pipeline", "recopy", "shop", "--source", one)
        self.sync()
        results = self.cli.json("pipeline", "verify", "shop", "--table", "shop.t", code=1)
        assert [own["missing"] for own in results] == [0, 0, 1]
        self.cli.run("pipeline", "verify", "shop", "--source", three, "--repair")
        self.assert_merged("t", *shards)
        self.sql(f"DROP TABLE {two}; DELETE FROM {one}")
        self.sync()
        assert [own["_source_table"] for own in self.cli.rows("shop.t")] == [two, three, three]
        assert self.warnings("shop.t") == ["SOURCE_TABLE_MISSING"]

    def assert_migrations_may_be_staggered(self, steps):
        """Each step reaches two shards in different runs, between changes of their rows."""
        shards = [self.pattern.replace("*", f"t_{n}") for n in (1, 2)]
        for t in shards:
            self.sql(f"CREATE TABLE {t} (id int PRIMARY KEY, n int, v text); INSERT INTO {t} VALUES (0, 1, 'a')")
        self.pipeline(f"[{{match: '{self.pattern.replace('*', 't_*')}', name: shop.t}}]")
        self.sync()
        for key, (step, shard) in enumerate(itertools.product(steps, shards), 1):
            insert = "".join(f"INSERT INTO {t} (id, n) VALUES ({{0}}, {key});" for t in shards)
            self.sql(f"{insert.format(key)} ALTER TABLE {shard} {step}; {insert.format(-key)}")
            self.sync()
            self.assert_merged("t", *shards)
            columns = {name for t in shards for name in self.columns(t)}
            assert set(self.read("t").column_names) == columns | {"_source_table"}, step

    def assert_workers_divide_a_copy(self, start_cluster, eventually):
        """The table `t` has 100,000 rows or more, an accurate estimate of them, and the columns `id` and `v`."""
        # On a busy machine, a worker could miss the default timeout and lose its range.
        cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env={"TIDEGATE_CLUSTER_NODE_TIMEOUT": "15s"})
        log = {"TIDEGATE_LOG": "tidegate_server=info,tidegate_engine=info"}
        workers = [cluster.start_worker(name, env=log) for name in ("one", "two")]
        cluster.wait(workers=2)
        self.cli, totals = cluster.nodes[0], "SELECT count(*), count(DISTINCT id), sum(v) FROM {}"

        def is_equal():
            found = self.cli.run("sql", totals.format("shop.t"), "-o", "csv", code=None).stdout.split()[-1:]
            return found == [",".join(re.findall(r"\d+", self.sql(totals.format("t"))))]

        self.cli.run("pipeline", "create", "-f", self.pipeline())
        self.sql("UPDATE t SET v = v + 1 WHERE v % 1000 = 0")
        eventually(is_equal)
        for worker in workers:
            assert "copied a key range" in worker.log.read_text(), self.cli.log.read_text()
        self.cli.run("sql", "DELETE FROM shop.t WHERE v % 5000 = 7")
        workers[0].process.kill()
        self.cli.run("pipeline", "recopy", "shop", "--table", "shop.t")
        eventually(is_equal)
        eventually(lambda: not files_in(self.cli.cwd / "lake/.uploads"))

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

    def pipeline_warnings(self):
        return [warning["code"] for warning in self.cli.json("pipeline", "status", "shop")["warnings"]]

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
