"""TPC-H in two lakes, one written by Tidegate and one by delta-rs: what it costs to load, change and query them."""

import math
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import deltalake
import pandas  # noqa: F401 (PyArrow would import it during the first measurement)
import pyarrow.parquet
from duckdb import DuckDBPyConnection

from harness.orders import Tidegate, cpu_seconds
from harness.tpch.data import ALL_KEYS, CHANGED_COLUMNS

BATCHES = 50
TYPES = {"BIGINT": "long", "VARCHAR": "string", "TIMESTAMP": "timestamp_ntz"}
Row = tuple[Any, ...]


@dataclass
class Comparison:
    own: float
    peer: float

    @property
    def ratio(self) -> float:
        return self.own / self.peer


def total(parts: Sequence[Comparison]) -> Comparison:
    return Comparison(sum(part.own for part in parts), sum(part.peer for part in parts))


def are_equal(left: list[Row], right: list[Row]) -> bool:
    """Ignores the order of the rows, and the last digits of floats, which depend on the order of a sum."""

    def values(rows: list[Row]) -> list[Any]:
        ordered = sorted(rows, key=lambda row: [str(value) for value in row if not isinstance(value, float)])
        return [value for row in ordered for value in row]

    return len(left) == len(right) and all(
        math.isclose(own, peer) if isinstance(own, float) else own == peer
        for own, peer in zip(values(left), values(right), strict=True)
    )


class Lakes:
    def __init__(self, tidegate: Tidegate, database: DuckDBPyConnection) -> None:
        self.tidegate = tidegate
        self.database = database
        self.own = tidegate.directory / "data/lake"
        self.peer = tidegate.directory / "delta-rs"

    def input_file(self, query: str) -> Path:
        path = self.tidegate.directory / "input.parquet"
        self.database.execute(f"COPY ({query}) TO '{path}'")
        return path

    def load_table(self, name: str, keys: str, rows: str) -> Comparison:
        source = self.input_file(f"SELECT *, 1::BIGINT AS seq FROM {rows} ORDER BY {keys}")
        columns = self.database.execute(f"DESCRIBE FROM '{source}'").fetchall()
        schema = [{"name": column, "type": TYPES.get(kind, kind.lower())} for column, kind, *_ in columns]
        self.tidegate.create(name, schema=schema, keys=keys.split(", "), sequence_by="seq", maintenance="auto")
        own, _ = self.tidegate.measure("apply", name, source)
        peer = cpu_seconds(lambda: deltalake.write_deltalake(self.peer / name, pyarrow.parquet.read_table(source)))
        return Comparison(own, peer)

    def load(self) -> Comparison:
        return total([self.load_table(name, keys, name) for name, keys in ALL_KEYS.items()])

    def megabytes(self) -> Comparison:
        def size(lake: Path) -> float:
            return sum(file.stat().st_size for file in lake.rglob("*") if file.is_file()) / 1e6

        return Comparison(size(self.own), size(self.peer))

    def reader(self, lake: Path, tables: Iterable[str]) -> DuckDBPyConnection:
        """A connection in which views of the lake hide the generated tables."""
        reader = self.database.cursor()
        reader.execute("SET enable_progress_bar = false")
        for name in tables:
            reader.execute(f"CREATE TEMP VIEW {name} AS FROM delta_scan('{lake / name}')")
        return reader

    def query(self, queries: Sequence[str], tables: Sequence[str], rounds: int) -> Comparison:
        """The sum of each query's fastest round. The lakes take turns, and their results must be equal."""
        with self.reader(self.own, tables) as own, self.reader(self.peer, tables) as peer:
            return total([compare_query(query, own, peer, rounds) for query in queries])

    def all_queries(self) -> Comparison:
        queries = [query for (query,) in self.database.execute("SELECT query FROM tpch_queries()").fetchall()]
        return self.query(queries, list(ALL_KEYS), rounds=2)

    def changes(self, name: str, first_batch: int, last_batch: int) -> Path:
        key, price = CHANGED_COLUMNS[name]
        return self.input_file(f"""SELECT * REPLACE (cast_to_type({price} + 1, {price}) AS {price}), 2::BIGINT AS seq
            FROM {name} WHERE hash({key}) % 1000 BETWEEN {first_batch} AND {last_batch}""")

    def merge(self, name: str, source: Path) -> None:
        same_key = " AND ".join(f"t.{key} = s.{key}" for key in ALL_KEYS[name].split(", "))
        merger = deltalake.DeltaTable(self.peer / name).merge(pyarrow.parquet.read_table(source), same_key, "s", "t")
        merger.when_matched_update_all("s.seq > t.seq").when_not_matched_insert_all().execute()

    def change_table(self, name: str) -> Comparison:
        """No row changes twice, so delta-rs applies all batches after the first in one MERGE, which is not timed."""
        own = sum(self.tidegate.measure("apply", name, self.changes(name, batch, batch))[0] for batch in range(BATCHES))
        first = self.changes(name, 0, 0)
        peer = cpu_seconds(lambda: self.merge(name, first))
        self.merge(name, self.changes(name, 1, BATCHES - 1))
        return Comparison(own / BATCHES, peer)

    def change(self) -> Comparison:
        return total([self.change_table(name) for name in CHANGED_COLUMNS])

    def latest_rows(self) -> Comparison:
        """Sums the latest 1% of a copy of lineitem, whose creation time rises with its key."""
        [(rows,)] = self.database.execute("SELECT count(*) FROM lineitem").fetchall()
        start = "TIMESTAMP '2026-01-01'"
        events = f"(SELECT rowid AS id, {start} + to_seconds(rowid) AS created, * FROM lineitem)"
        self.load_table("events", "id", events)
        is_latest = f"created >= {start} + to_seconds({rows * 99 // 100})"
        query = f"SELECT count(*), sum(l_extendedprice) FROM events WHERE {is_latest}"
        return self.query([query], ["events"], rounds=5)


def timed_query(reader: DuckDBPyConnection, query: str) -> tuple[float, list[Row]]:
    start = time.process_time()
    rows = reader.execute(query).fetchall()
    return time.process_time() - start, rows


def compare_query(query: str, own: DuckDBPyConnection, peer: DuckDBPyConnection, rounds: int) -> Comparison:
    fastest = Comparison(math.inf, math.inf)
    for _ in range(rounds):
        own_seconds, own_rows = timed_query(own, query)
        peer_seconds, peer_rows = timed_query(peer, query)
        if not are_equal(own_rows, peer_rows):
            sys.exit(f"the lakes return different rows for {query}")
        fastest = Comparison(min(fastest.own, own_seconds), min(fastest.peer, peer_seconds))
    return fastest
