"""What a lookup by key costs on a cluster, beside PostgreSQL and DuckDB.

Measures a narrow and a wide table when they are just loaded, after a stream of changes, and while the stream runs. One
client sends one request at a time. CPU times are those of the servers; DuckDB has no server.
"""

import argparse
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
from adbc_driver_flightsql import dbapi
from cluster import isolate_environment
from harness.cluster.nodes import COORDINATOR
from harness.cluster.stores import TESTS, LocalStore
from harness.report import add_record_option, publish, table
from harness.steady.stream import Shape, Stream
from harness.steady.targets import LocalCluster

sys.path.insert(0, str(TESTS.parent / "crates" / "client" / "python" / "src"))
import tidegate

AGING_BATCHES = 60
# A batch changes this share of the rows.
BATCH_SHARE = 0.002
MANY_KEYS = 100
SETTLE_SECONDS = 3
Lookup = Callable[[list[int]], object]


@dataclass
class Figures:
    """Of one request. A field is None where it has no meaning."""

    cpu_ms: float | None
    p99_ms: float
    requests: float | None = None
    shares: dict[str, float] = field(default_factory=dict)

    def cells(self) -> list[object]:
        shares = ", ".join(f"{share:.0%}" for share in self.shares.values())
        return [self.cpu_ms, self.p99_ms, self.requests, shares]


def p99_ms(seconds: list[float]) -> float:
    return float(np.percentile(seconds, 99)) * 1000


def key_list(keys: list[int]) -> str:
    return ", ".join(map(str, keys))


class Bench:
    def __init__(self, cluster: LocalCluster, shape: Shape, directory: Path, seconds: float) -> None:
        self.cluster = cluster
        self.shape = shape
        self.directory = directory
        self.seconds = seconds
        self.stream = Stream(shape)
        self.random = np.random.default_rng(shape.seed)

    def load(self) -> None:
        self.cluster.cluster.create_table(self.cluster.table, self.shape.spec() | {"maintenance": "auto"})
        files = self.directory / "inputs/load"
        files.mkdir(parents=True)
        for number, batch in enumerate(self.stream.load()):
            batch.write(files / f"{number:06}.parquet")
        self.cluster.load(files)
        self.settle()

    def apply_batch(self) -> None:
        path = self.directory / "inputs/batch.parquet"
        self.stream.next_batch().write(path)
        self.cluster.apply(str(path), f"batch-{self.stream.sequence}")

    def settle(self) -> None:
        while not self.cluster.stays_idle(SETTLE_SECONDS):
            pass

    def latencies(self, lookup: Lookup, keys: int) -> list[float]:
        """Looks up keys that are uniformly distributed over the loaded ones."""
        seconds: list[float] = []
        deadline = time.monotonic() + self.seconds
        while (start := time.monotonic()) < deadline:
            lookup(self.random.integers(0, self.shape.rows, keys).tolist())
            seconds.append(time.monotonic() - start)
        return seconds

    def on_cluster(self, lookup: Lookup, keys: int) -> Figures:
        nodes = self.cluster.cluster.nodes
        requests = sum(self.cluster.costs().requests.values())
        before = {name: node.cpu_seconds() for name, node in nodes.items()}
        seconds = self.latencies(lookup, keys)
        used = {name: node.cpu_seconds() - before[name] for name, node in nodes.items()}
        requests = sum(self.cluster.costs().requests.values()) - requests
        total = sum(used.values())
        shares = {name: own / total for name, own in used.items()}
        return Figures(total * 1000 / len(seconds), p99_ms(seconds), requests / len(seconds), shares)

    def beside_stream(self, lookup: Lookup, keys: int) -> Figures:
        """The nodes' CPU time and requests would mostly be the stream's."""
        done = threading.Event()

        def apply() -> None:
            while not done.is_set():
                self.apply_batch()

        with ThreadPoolExecutor(1) as pool:
            stream = pool.submit(apply)
            try:
                seconds = self.latencies(lookup, keys)
            finally:
                done.set()
            stream.result()
        return Figures(None, p99_ms(seconds))

    def in_duckdb(self, keys: int) -> Figures:
        query = f"FROM {self.cluster.cluster.relation(self.cluster.table)} WHERE id IN "
        with self.cluster.store.open_reader() as reader:
            start = time.process_time()
            seconds = self.latencies(lambda own: reader.execute(f"{query}({key_list(own)})").fetchall(), keys)
            return Figures((time.process_time() - start) * 1000 / len(seconds), p99_ms(seconds))

    def copy_to(self, server: Any) -> None:
        path, relation = self.directory / "rows.csv", self.cluster.cluster.relation(self.cluster.table)
        with self.cluster.store.open_reader() as reader:
            reader.execute(f"COPY (FROM {relation} ORDER BY id) TO '{path}'")
            columns = reader.execute(f"DESCRIBE FROM {relation}").fetchall()
        types = ", ".join(f'"{name}" {kind.replace("DOUBLE", "float8")}' for name, kind, *_ in columns)
        server.sql(f"CREATE UNLOGGED TABLE t ({types}); COPY t FROM '{path}' (FORMAT csv, HEADER)")
        server.sql("ALTER TABLE t ADD PRIMARY KEY (id); VACUUM ANALYZE t")
        path.unlink()

    def in_postgres(self, server: Any, keys: int) -> Figures:
        """Runs a prepared statement with pgbench."""

        def sessions_cpu_seconds() -> float:
            # The server's counters include a session once it has ended.
            time.sleep(0.2)
            fields = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
            return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

        script, log = self.directory / "lookup.sql", self.directory / f"pgbench-{keys}"
        draws = "".join(f"\\set k{number} random(0, {self.shape.rows - 1})\n" for number in range(keys))
        script.write_text(f"{draws}SELECT * FROM t WHERE id IN ({', '.join(f':k{number}' for number in range(keys))})")
        options = ["-n", "-M", "prepared", "-f", script, "-T", max(1, round(self.seconds)), "-l", f"--log-prefix={log}"]
        start = sessions_cpu_seconds()
        server.run("pgbench", *options, server.url("postgres"))
        used = sessions_cpu_seconds() - start
        [written] = self.directory.glob(f"{log.name}.*")
        seconds = [int(line.split()[2]) / 1e6 for line in written.read_text().splitlines()]
        return Figures(used * 1000 / len(seconds), p99_ms(seconds))

    def measure(self) -> Iterator[tuple[str, int, Figures]]:
        """Yields the state of the table and the method, the keys of a request, and the figures."""
        name, port = self.cluster.table, self.cluster.cluster.ports[COORDINATOR]
        with (
            tidegate.connect(self.cluster.endpoint) as lake,
            dbapi.connect(f"grpc://127.0.0.1:{port}", autocommit=True) as connection,
            connection.cursor() as cursor,
        ):
            get_rows: Lookup = lambda keys: lake.get_rows(name, keys)  # noqa: E731
            others: dict[str, Lookup] = {
                "`read --where`": lambda keys: lake.read(name, where=f"id IN ({key_list(keys)})"),
                "prepared SQL": lambda keys: cursor.execute(f"SELECT * FROM {name} WHERE id = ?", keys).fetchall(),
            }
            self.load()
            for state, batches in [("fresh", 0), ("aged", AGING_BATCHES)]:
                for _ in range(batches):
                    self.apply_batch()
                self.settle()
                # Fills the caches.
                self.latencies(get_rows, MANY_KEYS * 10)
                for keys in (1, MANY_KEYS):
                    yield f"{state}, `GetRows`", keys, self.on_cluster(get_rows, keys)
                for method, lookup in others.items():
                    yield f"{state}, {method}", 1, self.on_cluster(lookup, 1)

            settings = {"shared_buffers": "1GB", "autovacuum": "off"}
            with closing(import_module("postgres_server").Server(self.directory, **settings)) as server:
                self.copy_to(server)
                for keys in (1, MANY_KEYS):
                    yield "PostgreSQL", keys, self.in_postgres(server, keys)
            for keys in (1, MANY_KEYS):
                yield "aged, DuckDB", keys, self.in_duckdb(keys)
            for keys in (1, MANY_KEYS):
                yield "beside a stream, `GetRows`", keys, self.beside_stream(get_rows, keys)


def summary(tables: dict[str, dict[tuple[str, int], Figures]]) -> str:
    """The CPU time and latency of each lookup on each table. One method suffices to compare fresh and aged tables."""
    header = ["Lookup", "Keys", *(title for name in tables for title in (f"CPU ms, {name} rows", "p99 ms"))]
    rows = [
        [*case, *(cell for cases in tables.values() for cell in (cases[case].cpu_ms, cases[case].p99_ms))]
        for case in next(iter(tables.values()))
        if not case[0].startswith("fresh") or "GetRows" in case[0]
    ]
    return table(header, rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--rows", type=int, default=10_000_000, help="narrow rows; the wide table has a tenth of them")
    parser.add_argument("--workers", type=int, default=2, help="default: 2")
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement (default: 3)")
    parser.add_argument("--only", choices=["narrow", "wide"], help="measure one table")
    add_record_option(parser)
    options = parser.parse_args()
    sys.path[:0] = [str(TESTS / "e2e"), str(TESTS / "e2e/postgres")]
    isolate_environment()

    tables: dict[str, dict[tuple[str, int], Figures]] = {}
    for width, rows, layout in [("narrow", options.rows, None), ("wide", options.rows // 10, "plain")]:
        if options.only not in (None, width):
            continue
        shape = Shape(rows, max(1, int(rows * BATCH_SHARE)), "int", 0, 0, 1, layout)
        with tempfile.TemporaryDirectory(prefix="tidegate-lookups-") as scratch:
            directory = Path(scratch).resolve()
            store = LocalStore(directory / "lakes", directory / "inputs")
            cluster = LocalCluster(options.bin.absolute(), store, directory, options.workers, {})
            with cluster.running(directory / "nodes.log"):
                for case, keys, figures in Bench(cluster, shape, directory, options.seconds).measure():
                    tables.setdefault(f"{rows:,} {width}", {})[case, keys] = figures
                    print(width, case, keys, *figures.cells(), flush=True)
    header = ["Rows", "Lookup", "Keys", "CPU ms", "p99 ms", "Store requests", "CPU of the coordinator and each worker"]
    lines = [[name, *case, *figures.cells()] for name, cases in tables.items() for case, figures in cases.items()]
    print(table(header, lines))
    publish("lookups", summary(tables), options.bin, options.record)


if __name__ == "__main__":
    main()
