"""The same small batches on a table that has applied 100 files, and on one that has applied many more, on a node.

Every file updates one of the same keys, so the two tables differ only in their ledgers and in their number of versions.
"""

import argparse
import os
import shutil
import tempfile
from pathlib import Path

from files import idle_cpu_seconds
from harness.node import node
from harness.orders import Tidegate
from harness.report import table

KEYS, LOADED_FILES = 100, 10_000


def land(directory: Path, numbers: range) -> Path:
    """Replaces the directory by one with a file of one event for each number."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for number in numbers:
        (directory / f"{number}.jsonl").write_text(f'{{"id": {number % KEYS}, "seq": {number}}}\n')
    return directory


def measure(binary: Path, directory: Path, files: int, batches: int) -> float:
    """Returns the mean CPU seconds of a batch, with the merges of the ledger that it causes."""
    directory.mkdir()
    tidegate, landing = Tidegate(binary, directory), directory / "landing"
    tidegate.create("t", sequence_by="seq")
    with node(tidegate) as running:
        for first in range(0, files, LOADED_FILES):
            running.run("apply", "t", land(landing, range(first, min(first + LOADED_FILES, files))))
        running.run("optimize", "t")

        start = idle_cpu_seconds(running)
        for number in range(files, files + batches):
            running.run("apply", "t", land(landing, range(number, number + 1)))
        return (idle_cpu_seconds(running) - start) / batches


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--files", type=int, default=1_000_000, help="files in the large ledger")
    parser.add_argument("--batches", type=int, default=200)
    options = parser.parse_args()
    os.environ["TIDEGATE_LOG"] = "warn"
    with tempfile.TemporaryDirectory() as scratch:
        sizes = [KEYS, options.files]
        costs = [measure(options.bin, Path(scratch, f"{n}"), files, options.batches) for n, files in enumerate(sizes)]
    lines = [[f"{files:,}", cost * 1000, cost / costs[0]] for files, cost in zip(sizes, costs, strict=True)]
    print(table(["Applied files", "CPU milliseconds for a batch", "Relative"], lines))


if __name__ == "__main__":
    main()
