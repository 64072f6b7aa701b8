"""The two deployments that are compared: one embedded process, and a coordinator with workers."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.cluster.processes import Server, free_ports, stop, wait_for
from harness.cluster.stores import LocalStore, Store

COORDINATOR = "coordinator"
NODE_VARIABLES = {"TIDEGATE_LOG": "warn,openraft=error,tidegate_apply::job=debug", "TIDEGATE_LOG_FORMAT": "json"}
# All nodes share a few cores, so a healthy worker can miss the default timeout.
NODE_TIMEOUT = "15s"


class Deployment:
    """An embedded process for each command, with a lake of its own."""

    title, command_name = "embedded", "embedded"

    def __init__(self, binary: Path, store: Store, directory: Path) -> None:
        self.binary, self.store, self.directory = binary, store, directory
        directory.mkdir()
        self.lake = store.create(directory.name)
        # Beside the lake: in its bucket, or in this directory.
        self.exports = directory.as_uri() if isinstance(store, LocalStore) else f"{self.lake}-exports"
        self.target = ["--local", str(directory / "data"), "--lake", self.lake]
        self.nodes: dict[str, Server] = {}

    def command(self, *words: str) -> list[str]:
        return [str(self.binary), "--quiet", *self.target, *words]

    def attempt(self, *words: str) -> "subprocess.CompletedProcess[str]":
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
        return [node for name, node in self.nodes.items() if name != COORDINATOR]

    @contextmanager
    def running(self) -> Iterator[None]:
        yield

    def delete(self) -> None:
        self.store.delete(self.directory.name)
        shutil.rmtree(self.directory)


class Cluster(Deployment):
    """`variables_of` returns additional environment variables for the node of a given name."""

    command_name = "client"

    def __init__(
        self,
        binary: Path,
        store: Store,
        directory: Path,
        workers: int,
        variables_of: Callable[[str], Mapping[str, str]] = lambda name: {},
    ) -> None:
        super().__init__(binary, store, directory)
        self.title = "1 worker" if workers == 1 else f"{workers} workers"
        self.worker_names, self.variables_of = [f"worker-{number}" for number in range(1, workers + 1)], variables_of
        self.ports = {COORDINATOR: free_ports(1)[0]}
        self.target = ["--endpoint", self.endpoint(COORDINATOR)]

    def source(self, directory: Path) -> str:
        return self.store.source_url(directory)

    def endpoint(self, name: str) -> str:
        return f"http://127.0.0.1:{self.ports[name]}"

    def start_node(self, name: str) -> None:
        home, roles = self.directory / name, "meta,coordinator" if name == COORDINATOR else "worker"
        command = [str(self.binary), "--quiet", "--local", str(home), "serve", "--roles", roles, "--lake", self.lake]
        command += ["--listen", f"127.0.0.1:{self.ports[name]}", "--peers", self.endpoint(COORDINATOR)]
        timeout = {"TIDEGATE_CLUSTER_NODE_TIMEOUT": os.environ.get("TIDEGATE_CLUSTER_NODE_TIMEOUT", NODE_TIMEOUT)}
        if isinstance(self.store, LocalStore):
            exports = {"TIDEGATE_EXPORTS_DIRECTORIES": str(self.directory)}
        else:
            exports = {"TIDEGATE_EXPORTS_PREFIXES": self.exports}
        variables = {**exports, **self.store.variables, **NODE_VARIABLES, **timeout, **self.variables_of(name)}
        self.nodes[name] = Server(name, command, variables, self.directory)

    def start_workers(self, names: list[str]) -> None:
        """Each process gets a new port, which distinguishes it from its predecessor in the cluster's status."""
        unused = [port for port in free_ports(len(names) + len(self.ports)) if port not in self.ports.values()]
        for name, port in zip(names, unused, strict=False):
            self.ports[name] = port
            self.start_node(name)
        wait_for("the workers", self.is_ready)

    def is_ready(self) -> bool:
        """Whether exactly the running nodes are live."""
        for node in self.nodes.values():
            node.require_running()
        status = self.attempt("cluster", "status")
        members = [] if status.returncode else json.loads(status.stdout)["nodes"]
        live = {member["endpoint"].rstrip("/") for member in members if member["state"] == "live"}
        return live == set(map(self.endpoint, self.nodes))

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
            self.start_node(COORDINATOR)
            self.start_workers(self.worker_names)
            yield
        finally:
            stop(self.workers())
            stop(list(self.nodes.values()))
            self.nodes = {}
