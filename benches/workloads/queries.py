"""SQL beside the current DuckDB: TPC-H's queries, writes, windows and functions, on a small and a large input."""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from duckdb import DuckDBPyConnection
from harness.mirror_tools import install
from harness.node import Node, node
from harness.orders import Tidegate
from harness.report import add_record_option, publish, table
from harness.statements import FUNCTIONS, WRITES, TimedStatement
from harness.tpch.data import ALL_KEYS, generate
from pyarrow import flight

PEER = "duckdb==2.0.1"
# The faster round counts, because the first one also fills caches.
ROUNDS = 2

type ResultRows = list[list[Any]]


@dataclass
class CpuTimes:
    own: float
    peer: float

    @property
    def ratio(self) -> float:
        return self.own / self.peer


class NodeClient:
    def __init__(self, running: Node) -> None:
        self.running = running
        self.client = flight.connect(running.command[-1].replace("http", "grpc"))

    def run(self, sql: str) -> ResultRows:
        result = self.client.do_get(flight.Ticket(json.dumps({"sql": sql}))).read_all()
        rows = zip(*(column.to_pylist() for column in result.columns), strict=True)
        plain: ResultRows = json.loads(json.dumps(list(rows), default=str))
        return plain

    def measure(self, statement: TimedStatement) -> tuple[float, ResultRows]:
        seconds = []
        for _ in range(ROUNDS):
            self.run(statement.before)
            start = self.running.cpu_seconds()
            rows = self.run(statement.sql)
            seconds.append(self.running.cpu_seconds() - start)
        return min(seconds), self.run(statement.check) if statement.check else rows


def load(database: DuckDBPyConnection, tidegate: Tidegate) -> None:
    for name, keys in ALL_KEYS.items():
        path = tidegate.directory / f"{name}.parquet"
        database.execute(f"COPY (FROM {name} ORDER BY {keys}) TO '{path}'")
        columns = ", ".join(f"{column} {kind}" for column, kind, *_ in database.execute(f"DESCRIBE {name}").fetchall())
        create = f"CREATE TABLE {name} ({columns.replace('VARCHAR', 'STRING')}, PRIMARY KEY ({keys}))"
        tidegate.measure("sql", f"{create}; INSERT INTO {name} SELECT * FROM read_files('{path}')")


def run_peer(directory: Path, statements: dict[str, TimedStatement]) -> dict[str, Any]:
    described = {
        name: {"before": statement.before, "timed": statement.peer_sql or statement.sql, "check": statement.check}
        for name, statement in statements.items()
    }
    output = subprocess.check_output(
        [sys.executable, "-P", Path(__file__).resolve().parent / "harness/duckdb_peer.py"],
        input=json.dumps({"tables": list(ALL_KEYS), "statements": described, "rounds": ROUNDS}).encode(),
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(install(PEER, "--no-deps"))},
    )
    results: dict[str, Any] = json.loads(output)["results"]
    return results


def are_equal(own: ResultRows, peer: ResultRows) -> bool:
    """Spark's quotients have six decimal places, where DuckDB's are doubles."""

    def number(value: object) -> float | None:
        try:
            return float(str(value))
        except ValueError:
            return None

    def is_same(left: object, right: object) -> bool:
        x, y = number(left), number(right)
        return left == right if x is None or y is None else math.isclose(x, y, rel_tol=1e-12, abs_tol=1e-6)

    def order(row: list[Any]) -> list[str]:
        return [str(value) if (x := number(value)) is None else f"{x:.3f}" for value in row]

    pairs = zip(sorted(own, key=order), sorted(peer, key=order), strict=False)
    return len(own) == len(peer) and all(all(map(is_same, left, right, strict=True)) for left, right in pairs)


def measure(binary: Path, scale: float, only: str) -> dict[str, CpuTimes]:
    with tempfile.TemporaryDirectory() as scratch:
        tidegate = Tidegate(binary, Path(scratch))
        with generate(scale) as database:
            load(database, tidegate)
            queries = database.execute("SELECT query_nr, query FROM tpch_queries()").fetchall()
        statements = {f"Query {number}": TimedStatement(sql) for number, sql in queries} | WRITES | FUNCTIONS
        statements = {name: statement for name, statement in statements.items() if only in name}
        peer = run_peer(tidegate.directory, statements)

        times = {}
        with node(tidegate) as running:
            client = NodeClient(running)
            for name, statement in statements.items():
                seconds, rows = client.measure(statement)
                if not are_equal(rows, peer[name]["rows"]):
                    raise SystemExit(f"{name}: the results differ")
                found = times[name] = CpuTimes(seconds, peer[name]["seconds"])
                spent = f"{found.own:.3f} s, DuckDB {found.peer:.3f} s"
                print(f"scale {scale:g}, {name}: {spent}, {found.ratio:.1f}", flush=True)
        return times


def summarized(times: dict[str, CpuTimes]) -> dict[str, CpuTimes]:
    queries = [found for name, found in times.items() if name.startswith("Query")]
    others = {name: found for name, found in times.items() if not name.startswith("Query")}
    if not queries:
        return others
    total = CpuTimes(sum(found.own for found in queries), sum(found.peer for found in queries))
    return {"TPC-H's queries": total, "The worst of them": max(queries, key=lambda found: found.ratio)} | others


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--scales", type=float, nargs="+", default=[1], help="1 has 8.7 million rows")
    parser.add_argument("--only", default="", help="a part of the names of the statements to run")
    add_record_option(parser)
    options = parser.parse_args()

    results = [summarized(measure(options.bin, scale, options.only)) for scale in options.scales]
    header = ["CPU seconds"]
    for scale in options.scales:
        header += [f"Scale {scale:g}", "DuckDB"]
    rows = [
        [name, *(cell for times in results for cell in (times[name].own, times[name].peer))]
        for name in results[0]
    ]
    publish("queries", table(header, rows), options.bin, options.record)


if __name__ == "__main__":
    main()
