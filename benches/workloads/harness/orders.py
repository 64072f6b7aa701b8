"""The table, the command line and the measurements that the workloads share."""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import duckdb

COLUMNS = ["id", "customer", "status", "amount", "note", "ordered_at"]

# A child's peak memory starts at its parent's size, so a small process starts the command.
MEASURE = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
"""


def argument_parser(description: str | None, rows: int = 10_000_000) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--rows", type=int, default=rows, help="rows in the table")
    return parser


def arguments(description: str | None, rows: int = 10_000_000) -> argparse.Namespace:
    return argument_parser(description, rows).parse_args()


def orders(rows: int, revision: str = "0") -> str:
    """SQL for the orders with ids below `rows`. The amount changes with the expression `revision`."""
    return f"""
        SELECT id, (hash(id, 1) % 1000000)::BIGINT AS customer,
            ['new', 'paid', 'shipped', 'returned'][1 + id % 4] AS status,
            (hash(id, 2) % 100000 / 100 + {revision})::DECIMAL(12, 2) AS amount,
            md5(id::VARCHAR) AS note, to_timestamp(1700000000 + id) AS ordered_at
        FROM range({rows}) AS ids(id)
    """


def export(query: str, path: Path) -> Path:
    duckdb.execute(f"COPY ({query}) TO '{path}' (FORMAT parquet, COMPRESSION zstd, COMPRESSION_LEVEL 1)")
    return path


def cpu_seconds(work: Callable[[], object]) -> float:
    start = time.process_time()
    work()
    return time.process_time() - start


def require_equal(columns: list[str], left: list[str], right: list[str]) -> None:
    """Compares two sets of Parquet files by row count and checksum."""
    query = f"SELECT count(*), sum(hash({', '.join(columns)})) FROM read_parquet(?)"
    found = [duckdb.execute(query, [files]).fetchall() for files in (left, right)]
    if found[0] != found[1]:
        sys.exit(f"results differ: {found}")


@dataclass
class Tidegate:
    binary: Path
    directory: Path

    def __post_init__(self) -> None:
        self.binary = self.binary.absolute()

    def command(self, *words: object) -> list[str]:
        return [str(word) for word in (self.binary, "--local", self.directory / "data", "--quiet", *words)]

    def measure(self, *words: object) -> tuple[float, float]:
        """Runs a command; returns its CPU seconds and its peak memory in MiB."""
        seconds, peak = subprocess.check_output([sys.executable, "-c", MEASURE, *self.command(*words)]).split()
        return float(seconds), float(peak)

    def create(self, name: str, **fields: object) -> None:
        spec = self.directory / "spec.json"
        spec.write_text(json.dumps({"name": name, "keys": ["id"], "maintenance": "manual", **fields}))
        self.measure("table", "create", "-f", spec)

    def alter(self, name: str, **fields: object) -> None:
        """Changes fields of the table that was created last."""
        spec = self.directory / "spec.json"
        spec.write_text(json.dumps(json.loads(spec.read_text()) | fields))
        self.measure("table", "alter", name, "-f", spec)

    def dump(self, table: str) -> list[str]:
        path = self.directory / "dump.parquet"
        with path.open("wb") as output:
            subprocess.run(self.command("read", table, "-o", "parquet"), stdout=output, check=True)
        return [str(path)]
