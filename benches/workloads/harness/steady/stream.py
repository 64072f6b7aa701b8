"""A reproducible stream of changes, and a model of the table that it leaves.

Keys are numbered in the order of their insertion. The model stores a two-byte digest of the row for each number.
"""

import binascii
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from numpy.typing import NDArray

from harness.steady import facts
from harness.steady.facts import Integers, scramble

KEY_COLUMNS = {"int": {"id": "long"}, "uuid": {"id": "string"}, "composite": {"tenant": "long", "id": "long"}}
TENANTS = 1000
# The spec's fields for each layout of a fact table.
LAYOUTS = {"plain": {}, "partitioned": {"partition_by": ["day"]}, "clustered": {"cluster_by": ["day"]}}
# Both are prime. A digest fits in two bytes, and zero stands for a missing row.
DIGEST_MODULUS, WEIGHT_MODULUS = 65_521, 10_007
# A generated file of the load has 2.5 million narrow rows, or fewer wide ones.
LOAD_FILE_BYTES, NARROW_ROW_BYTES = 100_000_000, 40
# Smaller batches get the encoding of an ordinary producer, because their size decides which node applies them.
PACKED_ROWS_MIN = 500_000
# Temporary arrays of this length stay in the processor's cache.
CHECKSUM_KEYS = 1 << 16


@dataclass(frozen=True)
class Shape:
    rows: int
    events: int
    key: str
    width: int
    recent: float
    seed: int
    # The layout, if it is a fact table.
    facts: str | None = None
    # Whether most changes are inserts at the end, and the others reach rows of the last few batches.
    ascending: bool = False

    @property
    def inserts(self) -> int:
        if self.ascending:
            return self.events * 4 // 5
        return self.events // (2 if self.facts else 20)

    @property
    def deletes(self) -> int:
        return 0 if self.ascending else self.events // (50 if self.facts else 20)

    def columns(self) -> dict[str, str]:
        """The type of each stored column."""
        columns = KEY_COLUMNS[self.key] | {"seq": "long", "amount": "long", "customer": "long"}
        return columns | ({"payload": "string"} if self.width else {}) | (facts.COLUMNS if self.facts else {})

    def spec(self) -> dict[str, object]:
        return {
            "schema": [{"name": name, "type": kind} for name, kind in (self.columns() | {"op": "string"}).items()],
            "keys": list(KEY_COLUMNS[self.key]),
            "sequence_by": "seq",
            "apply_as_deletes": "op = 'D'",
            "except_column_list": ["op"],
            **LAYOUTS[self.facts or "plain"],
        }


@dataclass(frozen=True)
class Batch:
    """Events with distinct keys."""

    events: pa.Table
    numbers: Integers
    digests: NDArray[np.uint16]

    def write(self, path: Path) -> None:
        """Packed integers take a third of the CPU time of compressed ones, and less space."""
        if len(self.numbers) < PACKED_ROWS_MIN:
            pq.write_table(self.events, path, compression="zstd")
            return
        integers = [field.name for field in self.events.schema if field.type == "int64"]
        pq.write_table(
            self.events,
            path,
            compression={name: "none" if name in integers else "zstd" for name in self.events.column_names},
            use_dictionary=["op"],
            column_encoding=dict.fromkeys(integers, "DELTA_BINARY_PACKED"),
            write_statistics=["tenant", "id"],
        )


def text_column(characters: NDArray[np.uint8]) -> pa.Array:
    rows, width = characters.shape
    offsets = np.arange(rows + 1) * width
    return pa.LargeStringArray.from_buffers(rows, pa.py_buffer(offsets), pa.py_buffer(characters.ravel()))


def key_columns(key: str, numbers: Integers) -> dict[str, object]:
    if key == "int":
        return {"id": numbers}
    if key == "composite":
        return {"tenant": numbers % TENANTS, "id": numbers // TENANTS}
    halves = np.column_stack([scramble(numbers), scramble(~numbers)]).astype(">u8")
    digits = np.frombuffer(binascii.hexlify(halves.tobytes()), np.uint8).reshape(-1, 32)
    return {"id": text_column(np.insert(digits, [8, 12, 16, 20], ord("-"), axis=1))}


def row_digests(sequences: Integers, amounts: Integers, customers: Integers, payloads: Integers | int = 0) -> Integers:
    return np.asarray((sequences * 257 + amounts * 31 + customers + payloads) % DIGEST_MODULUS + 1, np.int64)


def checksum(key: str, numbers: Integers, digests: Integers) -> Integers:
    """The row count, the sum of the digests, and their sum weighted by key. Checksums of parts add up."""
    if key == "uuid":
        numbers = (scramble(numbers) >> np.uint64(32)).astype(np.int64)
    return np.array([np.count_nonzero(digests), digests.sum(), digests @ (numbers % WEIGHT_MODULUS)])


def digest_sql(shape: Shape) -> str:
    """`row_digests` in DuckDB's SQL."""
    payload = "ascii(payload) * 128 + ascii(payload[-1]) + strlen(payload)" if shape.width else "0"
    if shape.facts:
        payload += f" + {facts.CHECKED_VALUES}"
    return f"((seq * 257 + amount * 31 + customer + {payload}) % {DIGEST_MODULUS} + 1)"


def checksum_query(shape: Shape, relation: str) -> str:
    """`checksum` in DuckDB's SQL."""
    number = {"int": "id", "uuid": "('0x' || id[1:8])::BIGINT", "composite": f"(id * {TENANTS} + tenant)"}[shape.key]
    digest = digest_sql(shape)
    return f"SELECT count(*), sum({digest}), sum({digest} * ({number} % {WEIGHT_MODULUS})) FROM {relation}"


class Stream:
    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.random = np.random.default_rng(shape.seed)
        self.keys = shape.rows
        self.sequence = 0

    def load(self) -> Iterator[Batch]:
        row_bytes = facts.ROW_BYTES if self.shape.facts else NARROW_ROW_BYTES
        step = max(1, LOAD_FILE_BYTES // (row_bytes + self.shape.width))
        for start in range(0, self.shape.rows, step):
            yield self.batch_of(np.arange(start, min(self.shape.rows, start + step)), deletes=0)

    def next_batch(self) -> Batch:
        """The shape's inserts and deletes, and otherwise updates. Updating a deleted key inserts it."""
        inserts = self.shape.inserts
        numbers = np.concatenate([self.changed_keys(self.shape.events - inserts), self.keys + np.arange(inserts)])
        self.keys += inserts
        return self.batch_of(numbers, deletes=self.shape.deletes)

    def changed_keys(self, count: int) -> Integers:
        if self.shape.ascending:
            # Ages fall off exponentially, with a mean of two batches. An age that is drawn twice counts once.
            ages = self.random.exponential(self.shape.events * 2, count * 3).astype(np.int64) % self.keys
            return np.asarray(self.keys - 1 - ages[np.sort(np.unique(ages, return_index=True)[1])][:count], np.int64)
        if self.shape.facts:
            return facts.updated_keys(self.random, count, self.shape.rows, self.keys)
        recent = int(count * self.shape.recent)
        older_keys = self.keys - self.keys // 100 if recent else self.keys
        numbers = self.random.choice(older_keys, count - recent, replace=False)
        if recent:
            latest = older_keys + self.random.choice(self.keys - older_keys, recent, replace=False)
            numbers = self.random.permutation(np.concatenate([numbers, latest]))
        return numbers

    def batch_of(self, numbers: Integers, deletes: int) -> Batch:
        self.sequence += 1
        count = len(numbers)
        sequences = np.full(count, self.sequence)
        amounts = self.random.integers(0, 10**6, count)
        customers = self.random.integers(0, 10**5, count)
        operations = np.full((count, 1), ord("U"), np.uint8)
        operations[:deletes] = ord("D")
        columns = key_columns(self.shape.key, numbers)
        columns.update(seq=sequences, amount=amounts, customer=customers, op=text_column(operations).cast(pa.string()))
        payloads: Integers | int = 0
        if width := self.shape.width:
            characters = self.random.integers(ord("0"), ord("0") + 64, (count, width), np.uint8)
            columns["payload"] = text_column(characters)
            payloads = characters[:, 0].astype(np.int64) * 128 + characters[:, -1] + width
        if self.shape.facts:
            values = facts.columns(numbers, self.sequence, self.shape.rows)
            columns.update(values)
            payloads = payloads + facts.checked_values(values)
        digests = row_digests(sequences, amounts, customers, payloads).astype(np.uint16)
        digests[:deletes] = 0
        return Batch(pa.table(columns), numbers, digests)


class Model:
    def __init__(self, shape: Shape, batches: int) -> None:
        self.shape = shape
        self.keys = 0
        # Pages take memory only once they are written.
        self.digests = np.zeros(shape.rows + batches * shape.inserts, np.uint16)

    def apply(self, batch: Batch) -> None:
        self.keys = max(self.keys, int(batch.numbers.max()) + 1)
        self.replaced = batch.numbers, self.digests[batch.numbers]
        self.digests[batch.numbers] = batch.digests

    def undo(self) -> None:
        """Reverts the last batch."""
        numbers, digests = self.replaced
        self.digests[numbers] = digests

    def checksum(self) -> list[int]:
        total = np.zeros(3, np.int64)
        for start in range(0, self.keys, CHECKSUM_KEYS):
            digests = self.digests[start : start + CHECKSUM_KEYS].astype(np.int64)
            total += checksum(self.shape.key, np.arange(start, start + len(digests)), digests)
        return [int(value) for value in total]
