"""Looks up keys beside a stream, and compares each answer with the model at the version that it names."""

import bisect
import sys
import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa

from harness.steady.facts import Integers
from harness.steady.stream import Model, digest_sql, key_columns
from harness.steady.targets import RETRY_SECONDS

sys.path.insert(0, str(Path(__file__).resolve().parents[4] / "crates" / "client" / "python" / "src"))
import tidegate

# The model has only the latest rows, so earlier versions are kept for this many keys.
WATCHED_KEYS = 10_000
REQUEST_SIZES = [1, 100]
PAUSE_SECONDS = 0.02


@dataclass(frozen=True)
class Answer:
    version: int
    # Positions among the watched keys, and the digest that was found for each.
    positions: Integers
    digests: Integers


class CheckedLookups:
    def __init__(self, endpoint: str, table: str, model: Model) -> None:
        self.endpoint = endpoint
        self.table = table
        self.model = model
        self.random = np.random.default_rng(model.shape.seed)
        self.numbers = self.random.choice(len(model.digests), min(WATCHED_KEYS, len(model.digests)), replace=False)
        self.keys = pa.table(key_columns(model.shape.key, self.numbers)).to_pylist()
        # The versions that changed rows, and the watched digests at each.
        self.versions: list[int] = []
        self.states: list[Integers] = []
        self.unchecked = deque[Answer]()
        self.checked = 0
        self.checked_versions: set[int] = set()

    def record(self, version: int) -> None:
        """Notes that the model equals a version, and checks the answers up to it."""
        self.versions.append(version)
        self.states.append(self.model.digests[self.numbers].astype(np.int64))
        while self.unchecked and self.unchecked[0].version <= version:
            self.check(self.unchecked.popleft())

    def check(self, answer: Answer) -> None:
        expected = self.states[bisect.bisect_right(self.versions, answer.version) - 1][answer.positions]
        if wrong := [self.keys[position] for position in answer.positions[expected != answer.digests]]:
            sys.exit(f"a lookup at version {answer.version} differs from the model for the keys {wrong}")
        self.checked += 1
        self.checked_versions.add(answer.version)

    def look_up(self, lake: tidegate.Connection, database: duckdb.DuckDBPyConnection) -> Answer:
        size = min(int(self.random.choice(REQUEST_SIZES)), len(self.keys))
        positions = self.random.choice(len(self.keys), size, replace=False)
        keys = [self.keys[position] for position in positions]
        acknowledged = self.versions[-1]
        found = lake.get_rows(self.table, keys)
        if found.version < acknowledged:
            sys.exit(f"a lookup read version {found.version} after version {acknowledged} was acknowledged")

        digests = np.zeros(size, np.int64)
        rows = database.from_arrow(found.rows).select(digest_sql(self.model.shape)).fetchall()
        digests[[key not in found.missing_keys for key in keys]] = [digest for (digest,) in rows]
        return Answer(found.version, positions, digests)

    @contextmanager
    def running(self) -> Iterator[None]:
        done = threading.Event()

        def repeat() -> None:
            with tidegate.connect(self.endpoint, retry_timeout=RETRY_SECONDS) as lake, duckdb.connect() as database:
                while not done.wait(PAUSE_SECONDS):
                    self.unchecked.append(self.look_up(lake, database))

        with ThreadPoolExecutor(1) as pool:
            lookups = pool.submit(repeat)
            try:
                yield
            finally:
                done.set()
            lookups.result()
        while self.unchecked:
            self.check(self.unchecked.popleft())

    def summary(self) -> str:
        return f"{self.checked:,} lookups at {len(self.checked_versions):,} versions match the model."
