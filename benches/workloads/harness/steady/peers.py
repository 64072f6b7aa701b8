"""The same stream on Apache Paimon and on delta-rs, each in one process on a local disk.

A peer runs as `COMMAND load|stream|scan DIRECTORY SETTINGS`. It reads the path of one Parquet file of events from each
line of stdin. `stream` prints the bytes that it has written when it is ready and after each commit, and `scan` writes
the table's rows to `rows.parquet` in the directory.
"""

import json
import math
import os
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import duckdb

from harness.node import Node
from harness.report import shown
from harness.steady.stream import KEY_COLUMNS, Model, Shape, Stream, checksum_query

ROOT = Path(__file__).resolve().parents[4]
PEERS = ROOT / "benches/peers"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute()
PAIMON_TYPES = {"long": "BIGINT", "integer": "INT", "timestamp": "TIMESTAMP(6) WITH LOCAL TIME ZONE"}
# Paimon's buckets and caches were tuned on 10 and 100 million narrow rows.
BUCKET_ROWS = 25_000_000
TABLE_OPTIONS = {"file.format": "parquet", "sequence.field": "seq", "spill-compression": "lz4"}
STREAM_OPTIONS = {
    "deletion-vectors.enabled": "true",
    "cache-page-size": "4kb",
    "lookup.cache-spill-compression": "none",
}
LARGE_OPTIONS = {"lookup.cache-max-memory-size": "384mb", "lookup.cache.high-priority-pool-ratio": "0.6"}


class Peer(ABC):
    name: str
    # What the bytes that it writes leave out.
    omitted = ""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir()
        self.command = self.install()

    @abstractmethod
    def install(self) -> list[str]:
        """Returns the command."""

    def settings(self, shape: Shape, step: str) -> dict[str, object]:
        """A peer has no counterpart of `cluster_by` that its merges maintain, so it gets partitions instead."""
        partitions = ["day"] if shape.facts in ("partitioned", "clustered") else []
        return {"keys": list(KEY_COLUMNS[shape.key]), "partitions": partitions, "columns": shape.columns()}

    @contextmanager
    def step(self, shape: Shape, name: str) -> Iterator[tuple[IO[str], IO[str], Node]]:
        command = [*self.command, name, str(self.directory), json.dumps(self.settings(shape, name))]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdin and process.stdout
            yield process.stdin, process.stdout, Node([], process.pid)
        if process.returncode:
            sys.exit(f"the {name} of {self.name} exited with status {process.returncode}")

    def measure(self, shape: Shape, batches: int) -> str:
        stream = Stream(shape)
        model = Model(shape, batches)
        path = self.directory / "events.parquet"
        with self.step(shape, "load") as (stdin, _, _):
            for number, batch in enumerate(stream.load()):
                batch.write(part := path.with_stem(f"load-{number}"))
                print(part, file=stdin, flush=True)
                model.apply(batch)
        with self.step(shape, "stream") as (stdin, stdout, process):
            before = written = int(stdout.readline())
            start = process.cpu_seconds()
            for _number in range(batches):
                batch = stream.next_batch()
                batch.write(path)
                print(path, file=stdin, flush=True)
                model.apply(batch)
                written = int(stdout.readline())
            seconds = process.cpu_seconds() - start
            peak = process.memory_mib("VmHWM")
        with self.step(shape, "scan"):
            pass
        query = checksum_query(shape, f"read_parquet('{self.directory}/rows.parquet')")
        if (found := list(duckdb.sql(query).fetchall()[0])) != (expected := model.checksum()):
            sys.exit(f"the table of {self.name} differs from the model: expected {expected}, found {found}")
        changes = batches * shape.events
        return (
            f"{self.name} takes {shown(seconds / changes * 1e6)} CPU µs and writes "
            f"{shown((written - before) / changes)} bytes per change{self.omitted}, with a peak of {shown(peak)} MiB."
        )


class Paimon(Peer):
    name = "Paimon"
    omitted = ", excluding its index on local disk"

    def install(self) -> list[str]:
        if not all(map(shutil.which, ["java", "javac", "mvn"])):
            sys.exit("--paimon needs a JDK and Maven on PATH")
        libraries = self.directory / "lib"
        maven = ["mvn", "-q", "-B", "-f", str(PEERS / "paimon/pom.xml"), f"-Dmaven.repo.local={TARGET}/tools/maven"]
        subprocess.run([*maven, "dependency:copy-dependencies", f"-DoutputDirectory={libraries}"], check=True)
        classes = f"{libraries}:{libraries}/*"
        source = PEERS / "paimon/Steady.java"
        subprocess.run(["javac", "-proc:none", "-cp", classes, "-d", libraries, source], check=True)
        return ["java", "-XX:+UseParallelGC", "-Xmx4g", "-cp", classes, "Steady"]

    def settings(self, shape: Shape, step: str) -> dict[str, object]:
        settings = super().settings(shape, step)
        buckets = 1 if settings["partitions"] else math.ceil(shape.rows / BUCKET_ROWS)
        options = STREAM_OPTIONS | (LARGE_OPTIONS if shape.rows > BUCKET_ROWS or shape.facts else {})
        return settings | {
            "columns": {name: PAIMON_TYPES.get(kind, kind) for name, kind in shape.columns().items()},
            "options": {"bucket": str(buckets), **TABLE_OPTIONS} if step == "load" else options,
        }


class DeltaRs(Peer):
    name = "delta-rs"

    def install(self) -> list[str]:
        environment = TARGET / "peers/delta-rs"
        requirements = PEERS / "requirements/delta-rs.txt"
        subprocess.run(["bash", ROOT / "tests/interop/environment", environment, requirements], check=True)
        return [str(environment / "bin/python"), str(PEERS / "delta_rs_stream.py")]
