"""The source files of the scaling workloads, and the rows that a table must hold after each."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import duckdb

from harness.payments import Checksum, checksum, debezium, payments, write

FILES = 32
# One row in so many differs between the two snapshots.
SNAPSHOT_STRIDE = 100
NEW_KEY = "00000000-0000-0000-0000-000000000000"


@dataclass(frozen=True)
class Input:
    directory: Path
    expected: Checksum


def split(numbers: range, parts: int) -> list[range]:
    return [numbers[len(numbers) * part // parts : len(numbers) * (part + 1) // parts] for part in range(parts)]


def second_snapshot(numbers: range) -> str:
    changed = payments(numbers[-numbers.start % SNAPSHOT_STRIDE :: SNAPSHOT_STRIDE], 2)
    return f"(FROM {payments(numbers, 1)} AS stored ANTI JOIN {changed} AS changed USING (id) UNION ALL FROM {changed})"


class Inputs:
    """Writes each input when it is first used."""

    def __init__(self, rows: int, directory: Path) -> None:
        self.numbers, self.directory, self.database = range(rows), directory, duckdb.connect()
        for connection in self.database, duckdb.default_connection():
            connection.execute("SET enable_progress_bar = false")

    def create(self, name: str) -> Path:
        (self.directory / name).mkdir(parents=True)
        return self.directory / name

    def write_files(self, name: str, numbers: range, relation: Callable[[range], str], suffix: str = "parquet") -> Path:
        directory = self.create(name)
        for part, share in enumerate(split(numbers, FILES)):
            write(relation(share), directory / f"{part:02}.{suffix}")
        return directory

    def of_files(self, directory: Path) -> Checksum:
        return checksum(self.database, f"'{directory}/*.parquet'")

    @cached_property
    def base(self) -> Input:
        directory = self.write_files("base", self.numbers, lambda share: payments(share, 1))
        return Input(directory, self.of_files(directory))

    @cached_property
    def csv(self) -> Input:
        path = write(f"'{self.base.directory}/*.parquet'", self.create("csv") / "base.csv")
        return Input(path.parent, self.base.expected)

    @cached_property
    def half(self) -> Input:
        directory = self.write_files("half", self.numbers[::2], lambda share: payments(share, 2))
        return Input(directory, self.of_files(directory) + checksum(self.database, payments(self.numbers[1::2], 1)))

    @cached_property
    def snapshot(self) -> Input:
        directory = self.write_files("snapshot", self.numbers, second_snapshot)
        return Input(directory, self.of_files(directory))

    @cached_property
    def key_change(self) -> Input:
        """Inserts a row and changes its key. The new row's note is unavailable, and must come from the old row."""
        row = payments(range(-1, 0), 1)
        path = write(debezium(row), self.create("key-change") / "events.jsonl")
        template = json.loads(path.read_text())
        old = template["after"]

        def event(op: str, lsn: int, before: object, after: object) -> str:
            source = template["source"] | {"lsn": lsn, "txId": lsn, "sequence": json.dumps([str(lsn - 1), str(lsn)])}
            return json.dumps(template | {"op": op, "before": before, "after": after, "source": source}) + "\n"

        new = old | {"id": NEW_KEY, "note": "__debezium_unavailable_value"}
        path.write_text(event("c", 1, None, old) + event("d", 2, {"id": old["id"]}, None) + event("c", 2, None, new))
        return Input(path.parent, checksum(self.database, f"(SELECT * REPLACE ('{NEW_KEY}' AS id) FROM {row})"))

    @cached_property
    def events(self) -> Input:
        """Debezium events for a quarter of the rows, which follow the key change."""
        quarter = self.numbers[::4]
        directory = self.write_files("events", quarter, lambda share: debezium(payments(share, 1)), "jsonl")
        return Input(directory, self.key_change.expected + checksum(self.database, payments(quarter, 1)))
