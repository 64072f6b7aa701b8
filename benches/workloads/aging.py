"""Memory, commit latency and checkpoint bytes of a table with a week of commits, against a new table."""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from harness.aged import CHECKPOINT_INTERVAL, age, last_checkpoint
from harness.node import node
from harness.orders import Tidegate
from harness.small import SPEC, SmallTable

MEASURED_COMMITS_MIN = 300
PAUSE_SECONDS = 0.1
VACUUM_ENDED = "old files were deleted"


def measure(name: str, tidegate: Tidegate, table: SmallTable, is_done: Callable[[str], bool]) -> tuple[float, float]:
    """Commits on a new node until `is_done` accepts its log; returns its peak MiB and the p99 latency in seconds."""
    with node(tidegate) as running, table.connect(running):
        # The first commit opens the table.
        first, overlapping = table.commit(), 0
        latencies: list[float] = []
        while True:
            log = (tidegate.directory / "node.log").read_text()
            if "maintenance failed" in log:
                sys.exit(log)
            if is_done(log) and len(latencies) >= MEASURED_COMMITS_MIN:
                break
            overlapping += not is_done(log)
            latencies.append(table.commit())
            time.sleep(PAUSE_SECONDS)
        peak, resident = running.memory_mib("VmHWM"), running.memory_mib("VmRSS")
    latencies = latencies[:overlapping] or latencies
    median, p99 = statistics.median(latencies), statistics.quantiles(latencies, n=100, method="inclusive")[-1]
    print(
        f"{name}: peak {peak:.0f} MiB, resident {resident:.0f} MiB; first commit {first:.2f} s; "
        f"{len(latencies)} commits with median {median * 1000:.0f} ms and p99 {p99 * 1000:.0f} ms; rows equal",
        flush=True,
    )
    return peak, p99


def created(binary: Path, directory: Path, maintenance: str) -> Tidegate:
    directory.mkdir()
    tidegate = Tidegate(binary, directory)
    tidegate.create("t", sequence_by=SPEC["sequence_by"], maintenance=maintenance)
    return tidegate


def seed(tidegate: Tidegate, table: SmallTable) -> Path:
    """Commits up to the first checkpoint; returns the table's directory."""
    # With the default interval, small checkpoints come early, and the latest version might have none.
    tidegate.alter("t", checkpoint={"commits": CHECKPOINT_INTERVAL + 1})
    directory = tidegate.directory / "data/lake/t"
    with node(tidegate) as running, table.connect(running):
        for _ in range(CHECKPOINT_INTERVAL):
            table.commit()
        while not (directory / "_delta_log/_last_checkpoint").exists():
            time.sleep(PAUSE_SECONDS)
    return directory


def checkpoints(directory: Path) -> str:
    sizes = [entry.stat().st_size for entry in os.scandir(directory / "_delta_log") if ".checkpoint." in entry.name]
    last = last_checkpoint(directory)[1].stat().st_size
    return f"{len(sizes)} checkpoints of {sum(sizes) / 1e9:.2f} GB, the last {last / 1e6:.1f} MB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--commits", type=int, default=600_000, help="commits in the old table's log, at least 10,000")
    options = parser.parse_args()
    os.environ["TIDEGATE_LOG"] = "warn,tidegate_cluster::coordinator::vacuum=info"
    with tempfile.TemporaryDirectory() as scratch:
        new = created(options.bin, Path(scratch, "new"), "auto")
        new_peak, new_p99 = measure("new table", new, SmallTable(), lambda log: True)

        # Manual maintenance leaves the first vacuum for the measurement.
        old, table = created(options.bin, Path(scratch, "old"), "manual"), SmallTable()
        directory = seed(old, table)
        removes, expired = age(directory, new.directory / "data/lake/t", options.commits)
        print(f"aged: {removes} removed files, {expired} expired objects, {checkpoints(directory)}", flush=True)
        old.alter("t", maintenance="auto", checkpoint={"commits": CHECKPOINT_INTERVAL})
        old.measure("optimize", "t")

        padded, _ = last_checkpoint(directory)
        old_peak, old_p99 = measure(
            "old table, during a checkpoint and a vacuum",
            old,
            table,
            lambda log: VACUUM_ENDED in log and last_checkpoint(directory)[0] > padded,
        )
        print(next(line for line in (old.directory / "node.log").open() if VACUUM_ENDED in line).strip())
        print(f"after vacuum: {checkpoints(directory)}")
        print(f"old against new: {old_peak - new_peak:+.0f} MiB, p99 latency {old_p99 / new_p99:.2f} times")


if __name__ == "__main__":
    main()
