"""What each data file that a batch touches costs: one row of each of many files, against as many rows of one file."""

import argparse
import tempfile
from pathlib import Path
from statistics import median

from harness.node import Node, node
from harness.orders import Tidegate, export
from harness.report import table

ROUNDS = 5
# The keys of the small files are below this one, and those of the large file start at it.
LARGE = 10**12


def apply(running: Node, directory: Path, keys: range, seq: int) -> tuple[float, int]:
    """Changes these keys; returns the CPU seconds and the bytes of the commit."""
    query = f"SELECT id, 'row ' || id AS note, {seq} AS seq FROM range({keys.start}, {keys.stop}, {keys.step}) ids(id)"
    source, start = export(query, directory / "changes.parquet"), running.cpu_seconds()
    running.run("apply", "t", source)
    return running.cpu_seconds() - start, max(directory.glob("data/lake/t/_delta_log/*.json")).stat().st_size


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--files", type=int, default=5_000, help="files that a batch touches")
    options = parser.parse_args()
    files, file_rows = options.files, 4 * ROUNDS
    with tempfile.TemporaryDirectory() as scratch:
        tidegate = Tidegate(options.bin, directory := Path(scratch))
        tidegate.create("t", sequence_by="seq")
        with node(tidegate) as running:
            apply(running, directory, range(LARGE, LARGE + files * file_rows), 1)
            for first in range(0, files * file_rows, file_rows):
                apply(running, directory, range(first, first + file_rows), 1)
            lines = []
            for name, first in [(f"One row in each of {files:,} files", 0), (f"{files:,} rows in one file", LARGE)]:
                batches = (range(first + row, first + files * file_rows, file_rows) for row in range(ROUNDS))
                costs = [apply(running, directory, keys, 2) for keys in batches]
                lines.append([name, *map(median, zip(*costs, strict=True))])
    print(table(["Batch", "CPU seconds", "Bytes of the commit"], lines))


if __name__ == "__main__":
    main()
