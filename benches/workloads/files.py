"""The same batches on a table of 100 files and on one of many more, with automatic maintenance on a node.

Both tables have the same 100 partitions that change. The large one has a further file in each of its other partitions.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

from harness.node import Node, node
from harness.orders import Tidegate, export, require_equal
from harness.report import table

HOT_FILES, HOT_ROWS, COLD_FILE_ROWS = 100, 1_000_000, 10
CHANGES, LOADED_FILES = 10_000, 10_000
COLUMNS = ["id", "part", "note", "seq"]


def rows(ids: str, seq: str) -> str:
    part = f"CASE WHEN id < {HOT_ROWS} THEN id % {HOT_FILES} ELSE id // {COLD_FILE_ROWS} END"
    return f"SELECT id, {part} AS part, md5(id || '/' || {seq}) AS note, ({seq})::BIGINT AS seq FROM {ids} ids(id)"


def changed(batch: int) -> str:
    """A different run of 100 keys in every 10,000 for each batch, so that every batch touches all hot partitions."""
    return f"(SELECT * FROM range({HOT_ROWS}) own(id) WHERE id // {HOT_FILES} % {HOT_ROWS // CHANGES} = {batch})"


def idle_cpu_seconds(running: Node) -> float:
    """The node's CPU time once its background work has ended."""
    before = -1.0
    while (now := running.cpu_seconds()) - before > 0.02:
        before = now
        time.sleep(1)
    return now


def measure(binary: Path, directory: Path, files: int, batches: int) -> float:
    """Returns the mean CPU seconds of a batch, with the compactions, checkpoints and vacuums that it causes."""
    directory.mkdir()
    tidegate, source = Tidegate(binary, directory), directory / "changes.parquet"
    tidegate.create("t", sequence_by="seq", partition_by=["part"], maintenance="auto")
    end, step = HOT_ROWS + (files - HOT_FILES) * COLD_FILE_ROWS, LOADED_FILES * COLD_FILE_ROWS
    with node(tidegate) as running:
        for first in [0, *range(HOT_ROWS, end, step)]:
            last = min(first + step, end) if first else HOT_ROWS
            running.run("apply", "t", export(rows(f"range({first}, {last})", "0"), source))
        running.run("optimize", "t")
        described = json.loads(subprocess.check_output([*running.command, "table", "describe", "t", "-o", "json"]))
        print(f"{described['files']:,} files; node {running.pid}", flush=True)
        start = idle_cpu_seconds(running)
        for batch in range(batches):
            running.run("apply", "t", export(rows(changed(batch), "1"), source))
        seconds = idle_cpu_seconds(running) - start
    seq = f"(id < {HOT_ROWS} AND id // {HOT_FILES} % {HOT_ROWS // CHANGES} < {batches})::INT"
    require_equal(COLUMNS, tidegate.dump("t"), [str(export(rows(f"range({end})", seq), source))])
    return seconds / batches


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--files", type=int, default=100_000, help="files of the large table")
    parser.add_argument("--batches", type=int, default=100, choices=range(1, 101), metavar="N", help="at most 100")
    options = parser.parse_args()
    os.environ["TIDEGATE_LOG"] = "warn"
    with tempfile.TemporaryDirectory() as scratch:
        sizes = [HOT_FILES, options.files]
        costs = [measure(options.bin, Path(scratch, f"{n}"), files, options.batches) for n, files in enumerate(sizes)]
    lines = [[f"{files:,}", cost, cost / costs[0]] for files, cost in zip(sizes, costs, strict=True)]
    print(table(["Files", f"CPU seconds for {CHANGES:,} changes", "Relative"], lines))


if __name__ == "__main__":
    main()
