"""What a table costs after many batches with automatic maintenance: restart, reads, and a full compaction."""

import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from harness.narrow import CHECKSUM, SPEC, base, changes, require_expected
from harness.node import node
from harness.orders import Tidegate, arguments, cpu_seconds
from harness.report import table

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import deltalake_rows, open_duckdb

BATCHES, READS = 100, 3


def scans(location: Path, directory: Path) -> dict[str, float]:
    """The median CPU seconds in which each reader scans the table, whose rows are checked."""
    database, query = open_duckdb(), f"{CHECKSUM} delta_scan('{location}')"
    require_expected(database.execute(query).fetchall(), directory)
    readers = {"DuckDB": lambda: database.execute(query).fetchall(), "delta-rs": lambda: deltalake_rows(location, None)}
    return {name: median(cpu_seconds(read) for _ in range(READS)) for name, read in readers.items()}


def main() -> None:
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        tidegate, location = Tidegate(options.bin, directory := Path(scratch)), Path(scratch, "data/lake/t")
        tidegate.create("t", **SPEC)
        tidegate.measure("apply", "t", base(options.rows, directory))
        *batches, last = (changes(options.rows, 1 + number, directory) for number in range(BATCHES + 1))
        with node(tidegate) as running:
            for batch in batches:
                running.run("apply", "t", batch)
            lines = {"One batch, maintenance included, CPU": running.cpu_seconds() / BATCHES}
        start = time.monotonic()
        with node(tidegate) as running:
            running.run("apply", "t", last)
            lines["From a node's start to its first commit, wall"] = time.monotonic() - start
        lines |= {f"{name} scan, CPU": seconds for name, seconds in scans(location, directory).items()}
        lines["optimize --full, CPU"], _ = tidegate.measure("optimize", "t", "--full")
        lines |= {f"{name} scan after that, CPU": seconds for name, seconds in scans(location, directory).items()}
    print(table([f"After {BATCHES} batches on {options.rows:,} rows", "Seconds"], list(lines.items())))


if __name__ == "__main__":
    main()
