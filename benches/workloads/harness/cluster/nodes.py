"""The two deployments that are compared: one embedded process, and metadata nodes with workers."""

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from harness.cluster.processes import Server, free_ports, stop, wait_for
from harness.cluster.stores import LocalStore, Store

COORDINATOR = "coordinator"
NODE_VARIABLES = {"TIDEGATE_LOG": "warn,openraft=error,tidegate_apply::job=debug", "TIDEGATE_LOG_FORMAT": "json"}
# All nodes share a few cores, so a healthy worker can miss the default timeout.
NODE_TIMEOUT = "15s"
CALL_TIMEOUT = 600
# Ignoring SIGXFSZ makes a write beyond the file size limit fail, as on a full disk. That limit does not apply to a
# pipe, so the log still works.
IGNORE_FILE_SIZE_SIGNAL = ["sh", "-c", 'trap "" XFSZ; exec "$@"', "sh"]


class CommandFailed(Exception):
    pass


class Deployment:
    """An embedded process for each command, with a lake of its own."""

    title, command_name = "embedded", "embedded"
    metadata_names: Sequence[str] = ()

    def __init__(self, binary: Path, store: Store, directory: Path, lake_name: str | None = None) -> None:
        self.binary, self.store, self.directory = binary, store, directory
        directory.mkdir(exist_ok=True)
        self.lake_name = lake_name or directory.name
        self.lake = store.create(self.lake_name)
        # Beside the lake: in its bucket, or in this directory.
        self.exports = directory.as_uri() if isinstance(store, LocalStore) else f"{self.lake}-exports"
        self.target = ["--local", str(directory / "data"), "--lake", self.lake]
        self.nodes: dict[str, Server] = {}

    def command(self, *words: str) -> list[str]:
        return [str(self.binary), "--quiet", *self.target, *words]

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = self.command(*words, "--output", "json")
        return subprocess.run(command, env=os.environ | self.store.variables, capture_output=True, text=True)

    def run(self, *words: str) -> Any:
        result = self.attempt(*words)
        if result.returncode:
            sys.exit(f"`tidegate {' '.join(words)}` failed:\n{result.stderr}")
        return json.loads(result.stdout)

    def create_table(self, name: str, fields: Mapping[str, object]) -> None:
        spec = self.directory / "spec.json"
        spec.write_text(json.dumps({"name": name, "keys": ["id"], "maintenance": "manual", **fields}))
        self.run("table", "create", "-f", str(spec))

    def source(self, directory: Path) -> str:
        """The argument of `apply` for files that are read in place. An embedded process takes no file URLs."""
        return str(directory) if isinstance(self.store, LocalStore) else self.store.source_url(directory)

    def relation(self, table: str) -> str:
        return f"delta_scan('{self.lake}/{table}')"

    def export_url(self, table: str) -> str:
        return f"{self.exports}/{table}"

    def exported(self, table: str) -> str:
        return f"read_parquet('{self.export_url(table).removeprefix('file://')}/*.parquet')"

    def workers(self) -> list[Server]:
        return [node for name, node in self.nodes.items() if name not in self.metadata_names]

    @contextmanager
    def running(self) -> Iterator[None]:
        yield

    def delete(self) -> None:
        self.store.delete(self.lake_name)
        shutil.rmtree(self.directory)


class Cluster(Deployment):
    """`variables` are additional environment variables for all nodes and for `call`, and `variables_of` returns those
    for the node of a given name.

    A cluster that `is_measured` has a long node timeout, and logs the phases of jobs. Any other has the product's
    defaults, survives a file size limit, and writes the log of each node to NAME.log in its directory.
    """

    command_name = "client"

    def __init__(
        self,
        binary: Path,
        store: Store,
        directory: Path,
        workers: int,
        variables_of: Callable[[str], Mapping[str, str]] = lambda name: {},
        *,
        variables: Mapping[str, str] | None = None,
        metadata_names: Sequence[str] = (COORDINATOR,),
        lake_name: str | None = None,
        is_measured: bool = True,
    ) -> None:
        super().__init__(binary, store, directory, lake_name)
        self.variables = {**store.variables, **(variables or {})}
        self.metadata_names, self.is_measured = metadata_names, is_measured
        self.title = "1 worker" if workers == 1 else f"{workers} workers"
        self.worker_names, self.variables_of = [f"worker-{number}" for number in range(1, workers + 1)], variables_of
        self.ports: dict[str, int] = {}
        self.assign_ports(metadata_names)
        self.target = ["--endpoint", self.metadata_endpoints()]

    def source(self, directory: Path) -> str:
        return self.store.source_url(directory)

    def endpoint(self, name: str) -> str:
        return f"http://127.0.0.1:{self.ports[name]}"

    def metadata_endpoints(self, first_node: int = 0) -> str:
        names = [*self.metadata_names[first_node:], *self.metadata_names[:first_node]]
        return ",".join(map(self.endpoint, names))

    def call(self, *words: object, first_node: int = 0) -> Any:
        """Runs a command that may fail. The client knows all metadata nodes, and begins with the given one."""
        command = [str(self.binary), "--endpoint", self.metadata_endpoints(first_node), *map(str, words), "-o", "json"]
        variables = os.environ | self.variables
        result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=CALL_TIMEOUT)
        if result.returncode:
            output = f"{result.stderr}{result.stdout}".strip()
            raise CommandFailed(f"`tidegate {' '.join(map(str, words))}` failed: {output}")
        return json.loads(result.stdout or "null")

    def assign_ports(self, names: Sequence[str]) -> None:
        unused = [port for port in free_ports(len(names) + len(self.ports)) if port not in self.ports.values()]
        self.ports.update(zip(names, unused, strict=False))

    def start_node(self, name: str) -> None:
        roles = "meta,coordinator" if name in self.metadata_names else "worker"
        words = ["--local", str(self.directory / name), "serve", "--roles", roles, "--lake", self.lake]
        words += ["--listen", f"127.0.0.1:{self.ports[name]}", "--peers", self.metadata_endpoints()]
        if isinstance(self.store, LocalStore):
            variables = {"TIDEGATE_EXPORTS_DIRECTORIES": str(self.directory)}
        else:
            variables = {"TIDEGATE_EXPORTS_PREFIXES": self.exports}
        if self.is_measured:
            timeout = {"TIDEGATE_CLUSTER_NODE_TIMEOUT": os.environ.get("TIDEGATE_CLUSTER_NODE_TIMEOUT", NODE_TIMEOUT)}
            variables |= NODE_VARIABLES | timeout
            command, listener = [str(self.binary), "--quiet", *words], None
        else:
            command, listener = [*IGNORE_FILE_SIZE_SIGNAL, str(self.binary), *words], partial(self.append_log, name)
        variables |= {**self.variables, **self.variables_of(name)}
        self.nodes[name] = Server(name, command, variables, self.directory, listener)

    def append_log(self, name: str, line: str) -> None:
        with (self.directory / f"{name}.log").open("a") as log:
            log.write(line)

    def start_workers(self, names: list[str]) -> None:
        """Each process gets a new port, which distinguishes it from its predecessor in the cluster's status."""
        self.assign_ports(names)
        for name in names:
            self.start_node(name)
        wait_for("the workers", self.is_ready)

    def start(self) -> None:
        for name in self.metadata_names:
            self.start_node(name)
        self.start_workers(self.worker_names)

    def kill_node(self, name: str) -> None:
        """Also forgets the node. `start_node` restarts it with the same port and data directory."""
        node = self.nodes.pop(name)
        node.process.kill()
        node.process.wait()
        node.log.thread.join()

    def kill_all(self) -> None:
        for name in list(self.nodes):
            self.kill_node(name)

    def live_endpoints(self) -> set[str]:
        """Empty until every running node listens and the cluster responds."""
        for node in self.nodes.values():
            node.require_running()
        for name in self.nodes:
            # A start can take half a minute, and this is far cheaper than a command.
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.ports[name])):
                    return set()
        try:
            members = self.call("cluster", "status")["nodes"]
        except CommandFailed:
            return set()
        return {member["endpoint"].rstrip("/") for member in members if member["state"] == "live"}

    def is_ready(self) -> bool:
        """Whether exactly the running nodes are live."""
        return self.live_endpoints() == set(map(self.endpoint, self.nodes))

    def are_nodes_live(self) -> bool:
        """Unlike `is_ready`, this does not wait for the timeout of a node that is gone."""
        return self.live_endpoints() >= set(map(self.endpoint, self.nodes))

    def replace_killed(self) -> None:
        """Restarts each killed worker with an empty data directory."""
        killed = [worker for worker in self.workers() if worker.final]
        stop(killed)
        for worker in killed:
            shutil.rmtree(self.directory / worker.name)
        self.start_workers([worker.name for worker in killed])

    @contextmanager
    def running(self) -> Iterator[None]:
        """Starts new processes on the existing data directories."""
        try:
            self.start()
            yield
        finally:
            stop(self.workers())
            stop(list(self.nodes.values()))
            self.nodes = {}
