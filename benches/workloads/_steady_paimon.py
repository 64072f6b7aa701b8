"""The same stream on Apache Paimon with deletion vectors, in one Java process on a local disk."""

import math
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import numpy as np
from _node import Node
from _report import shown
from _steady_stream import Batch, Model, Shape, Stream, checksum, row_digests

ROOT = Path(__file__).resolve().parents[2]
PEER = ROOT / "benches/peers/paimon"
COLUMNS = ["id", "seq", "amount", "customer"]
END_OF_INPUT = bytes(8)
# The buckets and the caches were tuned on 10 and 100 million rows.
BUCKET_ROWS = 25_000_000
TABLE_OPTIONS = ["file.format=parquet", "sequence.field=seq", "spill-compression=lz4"]
STREAM_OPTIONS = ["deletion-vectors.enabled=true", "cache-page-size=4kb", "lookup.cache-spill-compression=none"]
LARGE_OPTIONS = ["lookup.cache-max-memory-size=384mb", "lookup.cache.high-priority-pool-ratio=0.6"]


def send(batch: Batch, pipe: IO[bytes]) -> None:
    columns = [batch.events[name].to_numpy() for name in COLUMNS]
    pipe.write(len(batch.numbers).to_bytes(8, "big"))
    pipe.write(np.column_stack([*columns, batch.digests == 0]).astype(">i8").tobytes())
    pipe.flush()


class Paimon:
    def __init__(self, directory: Path) -> None:
        """Downloads the libraries, and compiles the peer."""
        if not all(map(shutil.which, ["java", "javac", "mvn"])):
            sys.exit("--paimon needs JDK 17 and Maven on PATH")
        tools = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "tools").absolute()
        libraries = directory / "lib"
        maven = ["mvn", "-q", "-B", "-f", str(PEER / "pom.xml"), f"-Dmaven.repo.local={tools}/maven"]
        subprocess.run([*maven, "dependency:copy-dependencies", f"-DoutputDirectory={libraries}"], check=True)
        self.directory = directory
        self.classes = f"{libraries}:{libraries}/*"
        subprocess.run(["javac", "-proc:none", "-cp", self.classes, "-d", libraries, PEER / "Steady.java"], check=True)

    @contextmanager
    def step(self, name: str, options: list[str]) -> Iterator[tuple[IO[bytes], IO[bytes], Node]]:
        command = ["java", "-XX:+UseParallelGC", "-Xmx2g", "-cp", self.classes, "Steady", name, str(self.directory)]
        with subprocess.Popen([*command, *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdin and process.stdout
            yield process.stdin, process.stdout, Node([], process.pid)
        if process.returncode:
            sys.exit(f"Paimon's {name} exited with status {process.returncode}")

    def measure(self, shape: Shape, batches: int) -> str:
        stream = Stream(shape)
        model = Model(shape, batches)
        buckets = math.ceil(shape.rows / BUCKET_ROWS)
        with self.step("load", [f"bucket={buckets}", *TABLE_OPTIONS]) as (stdin, _, _):
            for batch in stream.load():
                send(batch, stdin)
                model.apply(batch)
            stdin.write(END_OF_INPUT)
        with self.step("stream", STREAM_OPTIONS + (LARGE_OPTIONS if buckets > 1 else [])) as (stdin, stdout, process):
            written = int(stdout.readline())
            start = process.cpu_seconds()
            for _number in range(batches):
                batch = stream.next_batch()
                send(batch, stdin)
                model.apply(batch)
                written = int(stdout.readline())
            seconds = process.cpu_seconds() - start
            peak = process.memory_mib("VmHWM")
            stdin.write(END_OF_INPUT)
        if (found := self.checksum()) != (expected := model.checksum()):
            sys.exit(f"Paimon's table differs from the model: expected {expected}, found {found}")
        changes = batches * shape.events
        return (
            f"Paimon takes {shown(seconds / changes * 1e6)} CPU µs and writes {shown(written / changes)} bytes "
            f"per change, excluding its index on local disk, with a peak of {shown(peak)} MiB."
        )

    def checksum(self) -> list[int]:
        total = np.zeros(3, np.int64)
        with self.step("scan", STREAM_OPTIONS) as (_, stdout, _):
            while chunk := stdout.read(8 * len(COLUMNS) << 16):
                numbers, *values = np.frombuffer(chunk, ">i8").astype(np.int64).reshape(-1, len(COLUMNS)).T
                total += checksum("int", numbers, row_digests(*values))
        return [int(value) for value in total]
