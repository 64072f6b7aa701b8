"""10,000 changes on a very large table against the same on one million rows. Needs 50 bytes of disk per row.

A warm batch runs on a node, with the key index in the page cache. A cold batch runs as a one-shot command after the
table was evicted from the page cache, as a daily job would.
"""

import os
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from harness.narrow import CHECKSUM, SPEC, base, changes, require_expected
from harness.node import Node, node
from harness.orders import Tidegate, arguments

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

WARM_BATCHES, COLD_BATCHES = 9, 3


def warm(table: Path) -> None:
    for path in table.rglob("*.run"):
        with path.open("rb", buffering=0) as file:
            while file.read(1 << 20):
                pass


def evict(table: Path) -> None:
    for path in filter(Path.is_file, table.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def warm_batch(running: Node, source: Path) -> tuple[float, float, float]:
    cpu, start = running.cpu_seconds(), time.monotonic()
    running.run("apply", "t", source)
    return running.cpu_seconds() - cpu, time.monotonic() - start, running.memory_mib("VmHWM")


def cold_batch(tidegate: Tidegate, table: Path, source: Path) -> tuple[float, float, float]:
    evict(table)
    start = time.monotonic()
    cpu, peak = tidegate.measure("apply", "t", source)
    return cpu, time.monotonic() - start, peak


def report(name: str, costs: list[tuple[float, float, float]]) -> float:
    cpu, wall, peak = zip(*costs, strict=True)
    print(f"  {name}: median {median(cpu):.3f} s CPU, {median(wall):.3f} s wall; peak {max(peak):.0f} MiB", flush=True)
    return float(median(cpu))


def measure(binary: Path, rows: int) -> tuple[float, float]:
    """The median CPU seconds of a warm and of a cold batch."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        tidegate, table = Tidegate(binary, directory), directory / "data" / "lake" / "t"
        tidegate.create("t", **SPEC)
        seconds, peak = tidegate.measure("apply", "t", base(rows, directory))
        print(f"{rows:,} rows: load {seconds:.1f} s CPU, {peak:.0f} MiB", flush=True)
        sources = [changes(rows, 1 + number, directory) for number in range(WARM_BATCHES + COLD_BATCHES)]
        warm(table)
        with node(tidegate) as running:
            warm_cpu = report("warm", [warm_batch(running, source) for source in sources[:WARM_BATCHES]])
        cold_cpu = report("cold", [cold_batch(tidegate, table, source) for source in sources[WARM_BATCHES:]])
        require_expected(open_duckdb().execute(f"{CHECKSUM} delta_scan('{table}')").fetchall(), directory)
        return warm_cpu, cold_cpu


if __name__ == "__main__":
    options = arguments(__doc__, rows=500_000_000)
    small, large = (measure(options.bin, rows) for rows in (1_000_000, options.rows))
    print(f"Ratio {large[0] / small[0]:.2f} warm, {large[1] / small[1]:.2f} cold; results equal")
