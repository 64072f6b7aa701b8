"""Cumulative costs of a table, from the nodes' metrics and from listings of its files."""

import json
import os
import re
import ssl
import sys
import threading
import urllib.request
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from harness.cluster.processes import Server
from harness.cluster.stores import SeaweedStore, Store

CPU = "tidegate_process_cpu_seconds_total"
MEMORY = "tidegate_memory_resident_bytes"
NODE_REQUESTS = "tidegate_store_requests_total"
TABLE_REQUESTS = "tidegate_table_store_requests_total"
TABLE_BYTES = "tidegate_table_written_bytes_total"
SERIES = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)
LABEL = re.compile(r'(\w+)="([^"]*)"')
HEAP_SAMPLE_SECONDS = 0.1
COMMIT = re.compile(r"_delta_log/\d+\.json")
# The first of these parts that a path contains decides its kind. Other files hold data.
KINDS = {
    "checkpoint": "checkpoints",
    "_delta_log": "log",
    "deletion_vector": "vectors",
    "_tidegate/index": "index",
    "_tidegate": "other",
}


@dataclass
class Costs:
    """An empty field was not measured."""

    cpu_seconds: dict[str, float] = field(default_factory=dict)
    written_bytes: dict[str, float] = field(default_factory=dict)
    requests: dict[str, float] = field(default_factory=dict)
    peak_mib: dict[str, float] = field(default_factory=dict)
    # What the nodes' metrics report, if `written_bytes` comes from listings.
    metered_bytes: dict[str, float] = field(default_factory=dict)
    peak_heap_mib: dict[str, float] = field(default_factory=dict)

    def since(self, start: Costs) -> Costs:
        def increase(now: dict[str, float], before: dict[str, float]) -> dict[str, float]:
            return {name: value - before.get(name, 0) for name, value in now.items()}

        return Costs(
            increase(self.cpu_seconds, start.cpu_seconds),
            increase(self.written_bytes, start.written_bytes),
            increase(self.requests, start.requests),
            dict(self.peak_mib),
            increase(self.metered_bytes, start.metered_bytes),
            dict(self.peak_heap_mib),
        )


class HeapMeter:
    """Samples the resident memory that is not backed by files, which is what `memory_limit` covers."""

    def __init__(self) -> None:
        self.peak_mib: dict[str, float] = {}

    @contextmanager
    def sampling(self, nodes: Mapping[str, Server]) -> Iterator[None]:
        done = threading.Event()

        def repeat() -> None:
            while not done.wait(HEAP_SAMPLE_SECONDS):
                self.sample(dict(nodes))

        thread = threading.Thread(target=repeat)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def sample(self, nodes: Mapping[str, Server]) -> None:
        for name, node in nodes.items():
            # A process that has exited has no status file, or one without this field.
            with suppress(FileNotFoundError, ProcessLookupError, IndexError):
                if node.process.returncode is None:
                    self.peak_mib[name] = max(self.peak_mib.get(name, 0), node.counters.memory_mib("RssAnon"))


def fetch(url: str) -> str:
    """Uses the same token and CA certificate as the command line."""
    request = urllib.request.Request(url)
    token_file = os.environ.get("TIDEGATE_TOKEN_FILE")
    if token := Path(token_file).read_text().strip() if token_file else os.environ.get("TIDEGATE_TOKEN"):
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    tls = ssl.create_default_context(cafile=os.environ.get("TIDEGATE_CA_CERT")) if url.startswith("https:") else None
    with urllib.request.urlopen(request, timeout=60, context=tls) as response:
        return str(response.read().decode())


class Metrics:
    """Sums counters across nodes and their restarts."""

    def __init__(self, table: str) -> None:
        self.table = table
        self.latest: dict[str, dict[tuple[str, str], float]] = {}
        self.totals: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
        self.failures = 0

    def scrape(self, node: str, url: str) -> None:
        """A node that has responded before may be down, for example in a failover test."""
        try:
            text = fetch(url)
        except (OSError, ValueError) as error:
            message = f"failed to read the metrics at {url}: {error}"
            if node not in self.latest:
                sys.exit(message)
            self.failures += 1
            print(f"warning: {message}", file=sys.stderr)
            return
        counters = {}
        for name, labels, value in SERIES.findall(text):
            if name == MEMORY:
                self.totals[MEMORY][node] = max(self.totals[MEMORY][node], float(value) / 2**20)
            elif name in (CPU, NODE_REQUESTS, TABLE_REQUESTS, TABLE_BYTES):
                counters[name, labels] = float(value)
        before = self.latest.get(node, {})
        has_restarted = any(value < before.get(series, 0) for series, value in counters.items())
        for (name, labels), value in counters.items():
            by_name = dict(LABEL.findall(labels))
            # The spec names no location, so it is the table's name.
            if by_name.pop("location", self.table) == self.table:
                part = node if name == CPU else " ".join(by_name.values()) or "all"
                self.totals[name][part] += value if has_restarted else value - before.get((name, labels), 0)
        self.latest[node] = counters

    def total(self, name: str) -> dict[str, float]:
        return dict(self.totals[name])


class TableFiles:
    """Misses a file that is written and deleted between two listings."""

    def __init__(self, store: Store, location: str) -> None:
        self.store = store
        self.location = location
        self.bucket, _, self.prefix = f"{location}/".removeprefix("s3://").partition("/")
        self.sizes: dict[str, int] = {}
        self.written = Counter[str]()
        # The size of each data file of the latest version.
        self.live: dict[str, int] = {}

    def refresh(self) -> None:
        sizes = dict(self.listing())
        for path in sorted(sizes.keys() - self.sizes.keys()):
            self.written[next((kind for part, kind in KINDS.items() if part in path), "data")] += sizes[path]
            if COMMIT.fullmatch(path):
                self.replay(path)
        self.sizes = sizes

    def listing(self) -> Iterator[tuple[str, int]]:
        if isinstance(self.store, SeaweedStore):
            pages = self.store.client.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=self.prefix)
            for page in pages:
                yield from ((item["Key"].removeprefix(self.prefix), item["Size"]) for item in page.get("Contents", []))
            return
        for directory, _, names in os.walk(self.location):
            for name in names:
                path = f"{directory}/{name}"
                # A hidden file is still being written, and vacuum may delete any other.
                if not name.startswith("."):
                    with suppress(FileNotFoundError):
                        yield path.removeprefix(f"{self.location}/"), os.path.getsize(path)

    def replay(self, commit: str) -> None:
        if isinstance(self.store, SeaweedStore):
            content = self.store.client.get_object(Bucket=self.bucket, Key=self.prefix + commit)["Body"].read()
        else:
            content = Path(self.location, commit).read_bytes()
        actions = [json.loads(line) for line in content.splitlines()]
        # A new deletion vector removes and adds the same path.
        for action in actions:
            if "remove" in action:
                self.live.pop(action["remove"]["path"], None)
        self.live.update((action["add"]["path"], action["add"]["size"]) for action in actions if "add" in action)
