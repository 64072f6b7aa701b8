"""TPC-H's 22 queries as materialized views: a refresh on a node, against DuckDB and Tidegate recomputing them."""

import argparse
import itertools
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from duckdb import DuckDBPyConnection
from harness.node import Node, node
from harness.orders import Tidegate
from harness.report import add_record_option, publish, shown, table
from harness.tpch.data import ALL_KEYS, generate

CHANGED_ORDERS = 1000
CHANGES = {"recent": "Recent orders", "scattered": "Scattered orders", "customer": "One customer"}


@dataclass
class Sample:
    refresh_ms: float
    duckdb_ms: float
    was_recomputed: bool


@dataclass
class View:
    name: str
    query: str
    columns: str
    recompute_ms: float = 0
    unchanged_ms: float = 0
    # By kind of change. A view that reads no changed table has none.
    samples: dict[str, list[Sample]] = field(default_factory=dict)

    def refresh_ms(self, change: str) -> float:
        return statistics.median(sample.refresh_ms for sample in self.samples[change])

    def duckdb_ms(self, changes: Iterable[str]) -> float:
        return statistics.median(sample.duckdb_ms for change in changes for sample in self.samples[change])

    def cell(self, change: str) -> str:
        if change not in self.samples:
            return ""
        was_recomputed = any(sample.was_recomputed for sample in self.samples[change])
        return shown(self.refresh_ms(change)) + (" (recomputed)" if was_recomputed else "")


def load(tidegate: Tidegate, database: DuckDBPyConnection) -> None:
    """Moves the generated tables to the lake, from which DuckDB then reads them."""
    source = tidegate.directory / "input.parquet"
    for name, key in ALL_KEYS.items():
        described = database.execute(f"DESCRIBE {name}").fetchall()
        database.execute(f"COPY {name} TO '{source}'; DROP TABLE {name}")
        columns = ", ".join(f"{column} {kind.replace('VARCHAR', 'STRING')}" for column, kind, *_ in described)
        create = f"CREATE TABLE {name} ({columns}, PRIMARY KEY ({key})) TBLPROPERTIES (tidegate.maintenance = manual)"
        tidegate.measure("sql", f"{create} AS SELECT * FROM read_files('{source}'); OPTIMIZE {name}")
        database.execute(f"CREATE VIEW {name} AS FROM delta_scan('{tidegate.directory}/data/lake/{name}')")


def statements(database: DuckDBPyConnection, change: str, number: int) -> str:
    """Changes columns that most queries read, in rows that no earlier round has moved to a small file."""
    if change == "customer":
        segment = "if(c_mktsegment = 'BUILDING', 'MACHINERY', 'BUILDING')"
        values = f"c_mktsegment = {segment}, c_nationkey = (c_nationkey + 1) % 25"
        # Every third customer has no orders.
        return f"UPDATE customer SET {values} WHERE c_custkey = {3 * number + 1}"
    order = "o_orderkey DESC" if change == "recent" else "hash(o_orderkey)"
    chosen = f"SELECT o_orderkey FROM orders ORDER BY {order} LIMIT {CHANGED_ORDERS} OFFSET {number * CHANGED_ORDERS}"
    keys = ", ".join(str(key) for (key,) in database.execute(chosen).fetchall())
    return f"""UPDATE orders SET o_orderdate = date_add(o_orderdate, 1), o_orderpriority = '2-HIGH'
        WHERE o_orderkey IN ({keys});
        UPDATE lineitem SET l_extendedprice = l_extendedprice + 1, l_shipdate = date_add(l_shipdate, 1)
        WHERE l_orderkey IN ({keys})"""


def timed(server: Node, statement: str) -> tuple[float, str]:
    """The node's CPU milliseconds for a statement, and its message."""
    command = [word for word in server.command if word != "--quiet"] + ["sql", statement]
    start = server.cpu_seconds()
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{statement}\n{done.stderr}")
    return (server.cpu_seconds() - start) * 1000, done.stderr


def compare(database: DuckDBPyConnection, lake: Path, view: View) -> float:
    """Requires a view to equal DuckDB's result, and returns the CPU milliseconds of DuckDB's query."""
    start = time.process_time()
    expected = database.execute(view.query).fetchall()
    seconds = time.process_time() - start
    found = database.execute(f"FROM delta_scan('{lake / view.name}')").fetchall()
    if len(found) != len(expected):
        sys.exit(f"{view.name} has {len(found)} rows, but DuckDB's result has {len(expected)}")
    for rows in zip(sorted(expected), sorted(found), strict=True):
        for wanted, stored in zip(*rows, strict=True):
            # DuckDB returns averages and quotients of decimals as doubles.
            if not (math.isclose(wanted, stored, abs_tol=1e-6) if isinstance(wanted, float) else wanted == stored):
                sys.exit(f"{view.name} differs from DuckDB's result: {rows}")
    return seconds * 1000


def create_view(server: Node, database: DuckDBPyConnection, number: int) -> View:
    [(query,)] = database.execute("SELECT query FROM tpch_queries() WHERE query_nr = ?", [number]).fetchall()
    columns = ", ".join(f"c{position}" for position, _ in enumerate(database.sql(query).columns))
    view = View(f"q{number}", query, columns)
    create_ms, _ = timed(server, f"CREATE MATERIALIZED VIEW {view.name} ({columns}) AS {query}")
    print(f"{view.name}: created in {shown(create_ms)} CPU ms", flush=True)
    return view


def measure(options: argparse.Namespace, scale: float) -> tuple[list[View], float]:
    """The measured views, and the node's peak memory in MiB."""
    with tempfile.TemporaryDirectory() as scratch, generate(scale) as database:
        tidegate, lake = Tidegate(options.bin, Path(scratch)), Path(scratch, "data/lake")
        load(tidegate, database)
        with node(tidegate) as server:
            views = [create_view(server, database, number) for number in options.queries]
            for change, number in itertools.product(options.changes, range(options.rounds)):
                server.run("sql", statements(database, change, number))
                for view in views:
                    refresh_ms, message = timed(server, f"REFRESH MATERIALIZED VIEW {view.name}")
                    sample = Sample(refresh_ms, compare(database, lake, view), "was recomputed" in message)
                    print(f"{change}, {shown(refresh_ms)} CPU ms:", "; ".join(message.splitlines()), flush=True)
                    if "no new input" not in message:
                        view.samples.setdefault(change, []).append(sample)
            for view in views:
                view.unchanged_ms, _ = timed(server, f"REFRESH MATERIALIZED VIEW {view.name}")
                # REFRESH FULL would also rebuild the state, which a view that always recomputes does not have.
                full = f"CREATE MATERIALIZED VIEW full_{view.name} ({view.columns}) REFRESH POLICY FULL AS {view.query}"
                view.recompute_ms, _ = timed(server, full)
            return views, server.memory_mib("VmHWM")


def report(scale: float, views: list[View], changes: list[str]) -> str:
    """Prints the figures of each query, and returns their summary."""
    header = [f"CPU ms at scale {scale:g}", "DuckDB", "Recomputing", "No change", *map(CHANGES.__getitem__, changes)]
    rows = []
    for view in views:
        duckdb_ms = view.duckdb_ms(view.samples) if view.samples else None
        rows.append([view.name, duckdb_ms, view.recompute_ms, view.unchanged_ms, *map(view.cell, changes)])
    print(table(header, rows), "A cell is empty if the view reads no changed table.", sep="\n\n")
    recomputed = [shown(pick([view.recompute_ms for view in views])) for pick in (min, max)]
    lines = [f"At scale {scale:g}, recomputing a view takes {' to '.join(recomputed)} CPU ms."]
    if changed := [view for view in views if "recent" in view.samples]:
        median = statistics.median(view.refresh_ms("recent") / view.duckdb_ms(["recent"]) for view in changed)
        lines.append(f"For recent orders, the median refresh takes **{median:.2f}** of DuckDB's time.")
    if changed := [view for view in views if "scattered" in view.samples]:
        worst, name = max((view.refresh_ms("scattered") / view.recompute_ms, view.name) for view in changed)
        lines.append(f"For scattered orders, the worst ({name}) takes **{worst:.2f}** of the time of recomputing.")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--scales", type=float, nargs="+", default=[1], help="TPC-H scale factors")
    parser.add_argument("--queries", type=int, nargs="+", choices=range(1, 23), default=range(1, 23), metavar="NUMBER")
    parser.add_argument("--changes", nargs="+", choices=CHANGES, default=list(CHANGES), help="the kinds of change")
    parser.add_argument("--rounds", type=int, default=3, help="refreshes of each view for each kind of change")
    # At scale 1, a join of q18 needs more than the share that queries have of 4 GiB, as a plain SELECT does.
    parser.add_argument("--memory-mib", type=int, default=12288, help="the node's memory limit")
    add_record_option(parser)
    options = parser.parse_args()
    os.environ["TIDEGATE_MEMORY_LIMIT"] = f"{options.memory_mib}MiB"
    os.environ["TIDEGATE_LIMITS_QUERY_MEMORY"] = os.environ["TIDEGATE_MEMORY_LIMIT"]
    reports, peaks = [], []
    for scale in options.scales:
        views, peak = measure(options, scale)
        reports.append(report(scale, views, options.changes))
        peaks.append(peak)
    memory = f"{max(peaks):,.0f} of {options.memory_mib:,} MiB"
    summary = f"Every result equals DuckDB's. The node's peak memory was {memory}."
    publish("views", "\n\n".join([*reports, summary]), options.bin, options.record)
    if max(peaks) > options.memory_mib:
        sys.exit("the node exceeded its memory limit")


if __name__ == "__main__":
    main()
