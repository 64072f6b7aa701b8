"""A job changes half of a table: alone, and while small batches commit to the same table. Prints the longest wait of a
small batch, and the job's CPU time. DuckDB checks the rows."""

import argparse
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import duckdb
from harness.cluster.nodes import Cluster
from harness.cluster.stores import LocalStore
from harness.report import add_record_option, publish, table

FILES = 16
SMALL_BATCH_ROWS = 200


@dataclass(frozen=True)
class Run:
    seconds: float
    cpu_seconds: float
    latencies: list[float]


class Scenario:
    def __init__(self, cluster: Cluster, inputs: Path, rows: int, pause: float) -> None:
        self.cluster = cluster
        self.inputs = inputs
        self.rows = rows
        self.pause = pause
        for part in range(FILES):
            start = rows * part // FILES
            end = rows * (part + 1) // FILES
            self.write(f"base/{part}", f"range({start}, {end})", seq=1)
            self.write(f"half/{part}", f"range({start}, {end}, 2)", seq=2)

    def write(self, name: str, keys: str, seq: int) -> Path:
        path = self.inputs / f"{name}.parquet"
        path.parent.mkdir(parents=True, exist_ok=True)
        columns = f"range AS id, {seq}::bigint AS seq, md5((range + {seq})::text) AS v"
        duckdb.sql(f"COPY (SELECT {columns} FROM {keys}) TO '{path}'")
        return path

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.cluster.nodes.values())

    def load(self, name: str) -> None:
        self.cluster.create_table(name, {"sequence_by": "seq"})
        self.cluster.run("apply", name, self.cluster.source(self.inputs / "base"))

    def upload(self, name: str, number: int) -> float:
        """Changes keys all over the table, and returns the seconds that this took."""
        keys = f"range({number}, {self.rows}, {self.rows // SMALL_BATCH_ROWS + 1})"
        path = self.write(f"stream/{number}", keys, seq=3 + number)
        start = time.monotonic()
        self.cluster.run("apply", name, str(path))
        return time.monotonic() - start

    def change_half(self, name: str) -> float:
        start = time.monotonic()
        self.cluster.run("apply", name, self.cluster.source(self.inputs / "half"))
        return time.monotonic() - start

    def measure_job(self, name: str, has_stream: bool) -> Run:
        start = self.cpu_seconds()
        latencies: list[float] = []
        with ThreadPoolExecutor(1) as threads:
            job = threads.submit(self.change_half, name)
            while has_stream and not job.done():
                latencies.append(self.upload(name, len(latencies)))
                time.sleep(self.pause)
        return Run(job.result(), self.cpu_seconds() - start, latencies)

    def measure_stream(self, name: str, batches: int) -> Run:
        start = self.cpu_seconds()
        latencies = [self.upload(name, number) for number in range(batches)]
        return Run(sum(latencies), self.cpu_seconds() - start, latencies)

    def check(self, name: str) -> None:
        latest = f"SELECT id, max(seq) AS seq, arg_max(v, seq) AS v FROM '{self.inputs}/*/*.parquet' GROUP BY id"
        reader = self.cluster.store.open_reader()
        expected, found = (
            reader.execute(f"SELECT count(*), sum(hash(id, seq, v)) FROM {relation}").fetchall()
            for relation in (f"({latest})", self.cluster.relation(name))
        )
        if found != expected:
            sys.exit(f"table {name}: expected the count and checksum {expected}, found {found}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--pause", type=float, default=0.25, help="the seconds between small batches")
    add_record_option(parser)
    arguments = parser.parse_args()
    duckdb.sql("SET enable_progress_bar = false")

    with tempfile.TemporaryDirectory(prefix="tidegate-passing-") as scratch:
        directory = Path(scratch)
        store = LocalStore(directory / "lakes", directory / "inputs")
        cluster = Cluster(arguments.bin.resolve(), store, directory / "cluster", arguments.workers)
        scenario = Scenario(cluster, directory / "inputs", arguments.rows, arguments.pause)
        with cluster.running():
            scenario.load("together")
            scenario.load("apart")
            together = scenario.measure_job("together", has_stream=True)
            # The stream meets the same table in both runs.
            stream = scenario.measure_stream("apart", len(together.latencies))
            alone = scenario.measure_job("apart", has_stream=False)
        scenario.check("together")

    runs = {"The job alone": alone, "The small batches alone": stream, "Both": together}
    rows = [
        [title, run.seconds, run.cpu_seconds, len(run.latencies), max(run.latencies, default=None)]
        for title, run in runs.items()
    ]
    wait_share = max(together.latencies) / together.seconds
    cpu_ratio = (together.cpu_seconds - stream.cpu_seconds) / alone.cpu_seconds
    text = table(["Run", "Seconds", "CPU seconds", "Small batches", "Slowest (s)"], rows)
    text += f"\n\nThe slowest small batch takes {wait_share:.0%} of the job's time."
    text += f" Without the small batches' own CPU time, the job takes {cpu_ratio:.2f} times as much as alone."
    publish("passing", text, arguments.bin, arguments.record)


if __name__ == "__main__":
    main()
