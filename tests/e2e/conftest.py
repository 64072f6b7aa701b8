"""Fixtures that drive the `tidegate` binary as a user would."""

import collections
import importlib.resources
import json
import math
import os
import random
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
from support.ports import reserve_port
from support.sample_seed import SEED

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
# The slowest tests start first, so that no core is idle at the end. The report of a run lists them.
SLOWEST = ["test_a_cluster_erases", "test_a_cluster_completes_an_erasure"]
SLOWEST += ["test_a_real_capture", "test_packages.py", "test_format_1.py", "test_six_pipelines", "test_manual_examples"]


def pytest_configure(config):
    # Some suites of the full tier replace the `pythonpath` of pytest.ini.
    sys.path.append(str(ROOT / "tests"))
    from cpu_report import CpuReport

    config.pluginmanager.register(CpuReport())


def pytest_terminal_summary(terminalreporter):
    terminalreporter.line(f"To repeat this sample, set TIDEGATE_TEST_SEED={SEED}")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Keeps every feature in the default tier."""
    report = yield
    if isinstance(collector, pytest.Module) and report.passed and collector.path.is_relative_to(HERE):
        tests = [item for item in report.result if not item.get_closest_marker("slow")]
        if tests and not any(item.get_closest_marker("core") for item in tests):
            report.outcome = "failed"
            report.longrepr = f"{collector.nodeid} has no test in the default tier; mark one with @pytest.mark.core"
    return report


def pytest_collection_modifyitems(config, items):
    import tiers

    tier = tiers.current()
    samples, unwanted = collections.defaultdict(list), []
    for item in items if tier != "full" else []:
        module = item.nodeid.partition("::")[0]
        is_core = bool(item.get_closest_marker("core"))
        if item.get_closest_marker("slow") or not tiers.includes(tier, module, SEED, is_core=is_core):
            unwanted.append(item)
        elif marker := item.get_closest_marker("sampled"):
            samples[item.originalname, marker.args[0]].append(item)
    for (name, share), variants in samples.items():
        random.Random(f"{SEED}{name}").shuffle(variants)
        unwanted += variants[math.ceil(len(variants) / share) :]
    config.hook.pytest_deselected(items=unwanted)
    items[:] = [item for item in items if item not in unwanted]
    items.sort(key=lambda item: not any(name in item.nodeid for name in SLOWEST))


class Cli:
    """The command line, run in `cwd` against one data directory or one endpoint."""

    def __init__(self, binary, cwd, **variables):
        self.binary, self.cwd = binary, cwd
        ambient = ("TIDEGATE_", "AWS_", "AZURE_", "GOOGLE_")
        self.env = {k: v for k, v in os.environ.items() if not k.startswith(ambient)} | variables
        self.files = 0
        # Whether a node compacts the tables of `create`, and a mirror verifies its tables, by default.
        self.has_background_work = True

    def run(self, *args, code=0, stdin="", env=None):
        """Runs a command and checks its exit code, unless `code` is None."""
        done = subprocess.run(
            [self.binary, *map(str, args)],
            cwd=self.cwd,
            env=self.env | (env or {}),
            input=stdin,
            capture_output=True,
            text=True,
        )
        assert code is None or done.returncode == code, f"{args}: exit {done.returncode}\n{done.stderr}"
        return done

    def fails(self, *args, code=1, **options):
        return self.run(*args, code=code, **options).stderr

    def json(self, *args, **options):
        return json.loads(self.run(*args, "-o", "json", **options).stdout)

    def write(self, name, content):
        """Writes bytes, text, or a list of objects as JSON lines."""
        if isinstance(content, list):
            content = "".join(json.dumps(event) + "\n" for event in content)
        path = self.cwd / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def create(self, spec):
        # An embedded command finishes its maintenance before it returns, which races with nothing.
        if isinstance(spec, dict) and "TIDEGATE_ENDPOINT" in self.env and not self.has_background_work:
            spec = {"maintenance": "manual"} | spec
        return self.json("table", "create", "-f", "-", stdin=spec if isinstance(spec, str) else json.dumps(spec))

    def apply(self, table, source, *args, **options):
        """Applies a path, or a list of events."""
        if isinstance(source, list):
            self.files += 1
            source = self.write(f"batch-{self.files}.jsonl", source)
        return self.json("apply", table, source, *args, **options)

    def rows(self, table, *args):
        return self.json("read", table, "--order", *args)

    def location(self, table):
        return self.json("table", "describe", table)["location"].removeprefix("file://")


class Cluster:
    """Nodes with one lake. `nodes` are the metadata nodes, on `ports`."""

    def __init__(self, serve, eventually, ports, arguments, env):
        self.serve, self.eventually, self.ports, self.env = serve, eventually, ports, env
        self.arguments = ["--peers", ",".join(f"http://127.0.0.1:{port}" for port in ports), *arguments]
        self.nodes = [None] * len(ports)

    def start(self, number, *args, lake="lake", **options):
        """Starts or restarts a metadata node."""
        arguments = [*self.arguments, "--lake", lake, *args]
        node = self.serve(*arguments, data=f"node{number}", port=self.ports[number], env=self.env, **options)
        self.nodes[number] = node
        return node

    def start_worker(self, name, lake="lake", env=None, roles="worker", **options):
        arguments = [*self.arguments, "--lake", lake, "--roles", roles]
        return self.serve(*arguments, data=name, env=self.env | (env or {}), **options)

    def start_compute(self, name, **options):
        """Starts or restarts a compute node, and waits until it takes statements."""
        node = self.start_worker(name, roles="coordinator,worker", **options)
        self.eventually(lambda: node.endpoint in self.compute_nodes())
        return node

    def compute_nodes(self):
        """The ids of the live compute nodes, by endpoint."""
        live = [node for node in self.status().get("nodes", []) if node["state"] == "live"]
        return {node["endpoint"]: node["node_id"] for node in live if node["roles"] == ["coordinator", "worker"]}

    def status(self, number=0):
        """The members as a metadata node reports them; empty while it cannot."""
        return json.loads(self.nodes[number].run("cluster", "status", "-o", "json", code=None).stdout or "{}")

    def wait(self, workers=0):
        """Waits until every metadata node sees all voters, and at least this many workers."""

        def is_ready(number):
            live = [node for node in self.status(number).get("nodes", []) if node["state"] == "live"]
            roles = collections.Counter(role for node in live for role in node["roles"])
            return roles["voter"] == len(self.nodes) and roles["worker"] >= workers

        self.eventually(lambda: all(map(is_ready, range(len(self.nodes)))))

    def upgrade(self):
        """Activates the latest protocol, and returns it. A new leader refuses until every worker has reported to it."""
        command = ("cluster", "upgrade", "-o", "json")
        return json.loads(self.eventually(lambda: self.nodes[0].run(*command, code=None).stdout))["protocol"]


@pytest.fixture(scope="session")
def repo():
    return ROOT


@pytest.fixture(scope="session")
def binary():
    return os.environ["TIDEGATE_TEST_BINARY"]


@pytest.fixture(scope="session")
def free_port():
    return reserve_port


@pytest.fixture(scope="session")
def eventually():
    """Polls until a function returns a true value, and returns that value."""

    def poll(condition, seconds=90):
        deadline = time.monotonic() + seconds
        while True:
            start = time.monotonic()
            if value := condition():
                return value
            assert time.monotonic() < deadline, f"condition not met within {seconds} s"
            # A condition that starts processes would otherwise take a core from the work that it waits for.
            time.sleep(min(0.1 + 2 * (time.monotonic() - start), 1))

    return poll


@pytest.fixture
def cli(binary, tmp_path, request):
    """The command line in embedded mode."""
    cli = Cli(binary, tmp_path, TIDEGATE_LOCAL=str(tmp_path / "data"))
    # The suites in tests/full keep the product's defaults.
    if request.path.is_relative_to(HERE):
        cli.has_background_work = bool(request.node.get_closest_marker("background_work"))
    return cli


@pytest.fixture
def serve(cli, free_port, eventually):
    """Starts nodes. Each call returns a `Cli` that also has `process`, `port`, `endpoint` and `log`."""
    processes = []

    def start(*args, data="node", port=None, env=None, wait=True):
        port = port or free_port()
        endpoint = f"http://127.0.0.1:{port}"
        node = Cli(cli.binary, cli.cwd, TIDEGATE_ENDPOINT=endpoint)
        node.has_background_work = cli.has_background_work
        node.port, node.endpoint, node.log = port, endpoint, cli.cwd / f"node-{port}.log"
        command = [cli.binary, "serve", "--local", data, "--listen", f"127.0.0.1:{port}", *map(str, args)]
        with node.log.open("a") as log:
            node.process = subprocess.Popen(command, cwd=cli.cwd, env=cli.env | (env or {}), stdout=log, stderr=log)
        processes.append(node.process)

        def listens():
            assert node.process.poll() is None, node.log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        if wait:
            eventually(listens)
        return node

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.fixture
def start_cluster(serve, free_port, eventually):
    """Starts a cluster's metadata nodes and waits. All nodes get `args` and `env`; `roles` is by node number."""

    def start(*args, voters=3, roles=None, env=None, lake="lake", ports=None):
        cluster = Cluster(serve, eventually, ports or [free_port() for _ in range(voters)], args, env or {})
        for number in range(voters):
            cluster.start(number, *(["--roles", roles[number]] if number in (roles or {}) else []), lake=lake)
        cluster.wait()
        return cluster

    return start


@pytest.fixture(scope="session")
def aws_server():
    from support.mock_aws import MockAws

    mock = MockAws()
    yield mock
    mock.server.shutdown()


@pytest.fixture
def aws(aws_server, cli):
    """A `MockAws` with an empty state, which `cli` and its nodes use."""
    aws_server.reset()
    cli.env |= aws_server.env
    return aws_server


@pytest.fixture
def s3(aws):
    """The empty bucket `landing`."""
    return aws.s3.create_bucket(Bucket="landing")


@pytest.fixture(params=["embedded", "server"])
def any_cli(request, cli, serve):
    """Runs a test in embedded mode and against a node."""
    return cli if request.param == "embedded" else serve()


@pytest.fixture(scope="session")
def other_readers():
    """Reads a table's location with delta-rs, DuckDB and Polars; returns the rows by reader."""

    def read(location, polars=True):
        import deltalake
        import duckdb
        import pyarrow
        from polars import read_delta

        extension = next(importlib.resources.files("duckdb_extension_delta").rglob("delta.duckdb_extension"))
        database = duckdb.connect(config={"allow_unsigned_extensions": "true"})
        database.execute(f"LOAD '{extension}'; SET TimeZone = 'UTC'")
        query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(location))
        tables = {
            "delta-rs": query.execute("SELECT * FROM t").read_all(),
            "DuckDB": database.execute("SELECT * FROM delta_scan(?)", [location]).to_arrow_table(),
        }
        tables |= {"Polars": read_delta(location).to_arrow()} if polars else {}
        return {name: pyarrow.table(table).to_pylist() for name, table in tables.items()}

    return read
