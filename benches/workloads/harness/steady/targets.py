"""The clusters that receive the stream: an existing one, or one that runs on this machine."""

import json
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import duckdb

from harness.cluster.nodes import COORDINATOR, Cluster
from harness.cluster.processes import free_ports, stop, wait_for
from harness.cluster.stores import SeaweedStore, Store
from harness.orders import cpu_seconds
from harness.steady.meters import (
    CPU,
    MEMORY,
    NODE_REQUESTS,
    TABLE_BYTES,
    TABLE_REQUESTS,
    Costs,
    HeapMeter,
    Metrics,
    TableFiles,
    fetch,
)
from harness.steady.stream import Shape, checksum_query

EXIT_UNAVAILABLE = 4
# Long enough for a restart or a failover.
RETRY_SECONDS = 300
# Heartbeats take less than this share of a core on each node.
IDLE_CORES = 0.03
SCAN_ROUNDS = 3


class Target(ABC):
    def __init__(self, binary: Path, endpoint: str, table: str) -> None:
        self.command = [str(binary), "--quiet", "--endpoint", endpoint]
        self.endpoint = endpoint
        self.table = table
        self.metrics = Metrics(table)
        self.retries = 0

    def run(self, *words: str, stdin: str = "", retry: bool = False) -> Any:
        deadline = None
        while True:
            result = subprocess.run([*self.command, *words, "-o", "json"], input=stdin, capture_output=True, text=True)
            if not result.returncode:
                return json.loads(result.stdout) if result.stdout else None
            deadline = deadline or time.monotonic() + RETRY_SECONDS
            if not retry or result.returncode != EXIT_UNAVAILABLE or time.monotonic() > deadline:
                sys.exit(f"`tidegate {' '.join(words)}` failed:\n{result.stdout}{result.stderr}")
            self.retries += 1
            time.sleep(1)

    def apply(self, source: str, batch_id: str) -> int:
        """Returns the acknowledged version."""
        return int(self.run("apply", self.table, source, "--batch-id", batch_id, retry=True)["version"])

    def describe(self) -> Any:
        return self.run("table", "describe", self.table, retry=True)

    def load(self, directory: Path) -> None:
        self.apply(str(directory), directory.name)

    @abstractmethod
    def costs(self) -> Costs: ...

    @abstractmethod
    def stays_idle(self, seconds: float) -> bool: ...

    @abstractmethod
    def checksum(self, shape: Shape) -> list[int]: ...


class ExistingCluster(Target):
    def __init__(self, binary: Path, endpoint: str, metrics_urls: list[str], directory: Path) -> None:
        super().__init__(binary, endpoint, f"steady_{uuid4().hex[:8]}")
        self.metrics_urls = metrics_urls
        self.directory = directory
        nodes = sum(node["state"] == "live" for node in self.run("cluster", "status")["nodes"])
        if 0 < len(metrics_urls) < nodes:
            sys.exit(f"--metrics: expected a URL for each of the {nodes} live nodes, found {len(metrics_urls)}")
        # A wrong URL must fail before the load.
        self.costs()

    def costs(self) -> Costs:
        for url in self.metrics_urls:
            address = urlsplit(url)
            self.metrics.scrape(address.netloc + address.path.removesuffix("/metrics"), url)
        return Costs(*map(self.metrics.total, [CPU, TABLE_BYTES, TABLE_REQUESTS, MEMORY]))

    def stays_idle(self, seconds: float) -> bool:
        """Ignores CPU time, because other tables may keep the nodes busy."""
        before = self.describe()["version"], self.costs().written_bytes
        time.sleep(seconds)
        return before == (self.describe()["version"], self.costs().written_bytes)

    def checksum(self, shape: Shape) -> list[int]:
        """Downloads the rows, which needs no access to the lake."""
        path = self.directory / "rows.parquet"
        with path.open("wb") as output:
            subprocess.run([*self.command, "read", self.table, "-o", "parquet"], stdout=output, check=True)
        return list(duckdb.execute(checksum_query(shape, "read_parquet(?)"), [str(path)]).fetchall()[0])


class LocalCluster(Target):
    def __init__(self, binary: Path, store: Store, directory: Path, workers: int, settings: Mapping[str, str]) -> None:
        self.store = store
        self.settings = settings
        self.http_ports: dict[str, int] = {}
        self.cluster = Cluster(binary, store, directory / "steady", workers, self.variables_of)
        super().__init__(binary, self.cluster.endpoint(COORDINATOR), "steady")
        self.files = TableFiles(store, f"{self.cluster.lake}/{self.table}")
        self.heap = HeapMeter()
        # What the processes before a restart used.
        self.earlier_cpu_seconds = 0.0
        self.earlier_peak_mib = 0.0

    def variables_of(self, node: str) -> dict[str, str]:
        self.http_ports[node] = free_ports(1)[0]
        return {"TIDEGATE_HTTP_LISTEN": f"127.0.0.1:{self.http_ports[node]}", "TIDEGATE_LOG": "warn", **self.settings}

    def metrics_url(self, node: str) -> str:
        return f"http://127.0.0.1:{self.http_ports[node]}/metrics"

    @contextmanager
    def running(self, log: Path) -> Iterator[None]:
        """Collects the logs of all nodes in one file."""
        self.log = log
        log.write_text("")
        with self.cluster.running(), self.heap.sampling(self.cluster.nodes):
            for name in self.cluster.nodes:
                self.follow_log(name)
            try:
                yield
            except SystemExit:
                for name, node in self.cluster.nodes.items():
                    if tail := node.log.tail():
                        print(f"The end of the log of {name}:\n{tail}", file=sys.stderr)
                raise

    def follow_log(self, name: str) -> None:
        def append(line: str) -> None:
            with self.log.open("a") as file:
                file.write(f"{name} {line}")

        self.cluster.nodes[name].log.listener = append

    def load(self, directory: Path) -> None:
        self.apply(self.cluster.source(directory), directory.name)
        if isinstance(self.store, SeaweedStore):
            self.store.delete_sources()
        for node in self.cluster.nodes.values():
            node.reset_peak()
        self.heap.peak_mib.clear()

    @contextmanager
    def undivided(self) -> Iterator[None]:
        """Meanwhile the coordinator applies batches itself, which lets it merge sorted rows while it reads them."""
        settings = self.settings
        self.restart({**settings, "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1000GiB"}, self.cluster.worker_names[:1])
        yield
        self.restart(settings, self.cluster.worker_names)

    def restart(self, settings: Mapping[str, str], workers: list[str]) -> None:
        self.earlier_cpu_seconds += sum(node.cpu_seconds() for node in self.cluster.nodes.values())
        stop(self.cluster.workers())
        stop([self.cluster.nodes[COORDINATOR]])
        self.cluster.nodes.clear()
        # The new processes have the same names, and must not inherit the peaks of the load.
        self.heap.peak_mib.clear()
        self.settings = settings
        self.start(COORDINATOR)
        self.cluster.start_workers(workers)
        for name in workers:
            self.follow_log(name)

    def costs(self) -> Costs:
        self.files.refresh()
        costs = Costs(written_bytes=dict(self.files.written), peak_heap_mib=dict(self.heap.peak_mib))
        for name, node in self.cluster.nodes.items():
            usage = node.usage()
            costs.cpu_seconds[name] = usage.cpu_seconds
            costs.peak_mib[name] = usage.peak_mib
            if not node.final:
                self.metrics.scrape(name, self.metrics_url(name))
        costs.cpu_seconds[COORDINATOR] += self.earlier_cpu_seconds
        costs.peak_mib[COORDINATOR] = max(costs.peak_mib[COORDINATOR], self.earlier_peak_mib)
        costs.requests = self.metrics.total(NODE_REQUESTS)
        costs.metered_bytes = self.metrics.total(TABLE_BYTES)
        return costs

    def stays_idle(self, seconds: float) -> bool:
        nodes = self.cluster.nodes.values()
        before = sum(node.usage().cpu_seconds for node in nodes)
        time.sleep(seconds)
        used = sum(node.usage().cpu_seconds for node in nodes) - before
        self.files.refresh()
        return used < seconds * IDLE_CORES * max(4, len(nodes))

    def checksum(self, shape: Shape) -> list[int]:
        with self.store.open_reader() as reader:
            return list(reader.execute(checksum_query(shape, self.cluster.relation(self.table))).fetchall()[0])

    def scan_seconds(self, version: int) -> float:
        relation = f"delta_scan('{self.files.location}', version => {version})"
        query = f"SELECT customer % 10, sum(amount) FROM {relation} GROUP BY 1"
        with self.store.open_reader() as reader:
            return min(cpu_seconds(lambda: reader.execute(query).fetchall()) for _ in range(SCAN_ROUNDS))

    def start(self, name: str) -> None:
        def responds() -> bool:
            self.cluster.nodes[name].require_running()
            try:
                return bool(fetch(self.metrics_url(name)))
            except OSError:
                return False

        self.cluster.start_node(name)
        self.follow_log(name)
        wait_for(name, responds)

    def kill(self, name: str) -> None:
        self.metrics.scrape(name, self.metrics_url(name))
        self.cluster.nodes[name].kill()
        stop([self.cluster.nodes[name]])

    def add_worker(self) -> str:
        name = f"worker-{len(self.cluster.nodes)}"
        self.cluster.ports[name] = free_ports(1)[0]
        self.start(name)
        return f"{name} added"

    def kill_worker(self) -> str:
        running = [worker for worker in self.cluster.workers() if not worker.final]
        name = max(running, key=lambda worker: worker.cpu_seconds()).name
        self.kill(name)
        return f"{name} killed"

    def kill_coordinator(self) -> str:
        self.kill(COORDINATOR)
        usage = self.cluster.nodes[COORDINATOR].usage()
        self.earlier_cpu_seconds += usage.cpu_seconds
        self.earlier_peak_mib = max(self.earlier_peak_mib, usage.peak_mib)
        del self.metrics.latest[COORDINATOR]
        self.start(COORDINATOR)
        return "coordinator killed and restarted"
