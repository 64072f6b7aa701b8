"""10,000 changes on a very large table against the same on one million rows. Needs 80 bytes of disk per row."""

import statistics
import sys
import tempfile
from pathlib import Path

from _narrow import CHECKSUM, SPEC, base, changes, require_expected
from _node import node
from _orders import Tidegate, arguments

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

BATCHES = 12


def measure(binary: Path, rows: int) -> float:
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        tidegate = Tidegate(binary, directory)
        tidegate.create("t", **SPEC)
        seconds, peak = tidegate.measure("apply", "t", base(rows, directory))
        print(f"{rows:,} rows: load {seconds:.1f} s CPU, {peak:.0f} MiB", flush=True)
        seconds, peak = tidegate.measure("apply", "t", changes(rows, 1, directory))
        print(f"  one-shot command: {seconds:.3f} s CPU, {peak:.0f} MiB")
        costs = []
        with node(tidegate) as running:
            for number in range(2, 2 + BATCHES):
                source, before = changes(rows, number, directory), running.cpu_seconds()
                running.run("apply", "t", source)
                costs.append(running.cpu_seconds() - before)
            memory = f"peak {running.memory_mib('VmHWM'):.0f} MiB, heap {running.memory_mib('RssAnon'):.0f} MiB"
        print(f"  node: median {statistics.median(costs):.4f} s CPU, first {costs[0]:.3f} s; {memory}", flush=True)
        require_expected(
            open_duckdb().execute(f"{CHECKSUM} delta_scan('{directory}/data/lake/t')").fetchall(), directory
        )
        return statistics.median(costs)


if __name__ == "__main__":
    options = arguments(__doc__, rows=500_000_000)
    small, large = (measure(options.bin, rows) for rows in (1_000_000, options.rows))
    print(f"Ratio {large / small:.2f}; results equal")
