"""A small table that receives a stream of small commits."""

import random
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.node import Node

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "crates" / "client" / "python" / "src"))
import tidegate

ROWS = 2_000
CHANGES = 30
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq"}


class SmallTable:
    """Updates random keys, and remembers the rows that the table must hold."""

    def __init__(self) -> None:
        self.random = random.Random(1)
        self.expected: dict[int, int] = {}
        self.sequence = 0

    @contextmanager
    def connect(self, node: Node) -> Iterator[None]:
        with tidegate.connect(endpoint=node.command[-1]) as self.lake:
            yield
            rows = self.lake.read("t").to_pylist()
            if sorted((row["id"], row["seq"]) for row in rows) != sorted(self.expected.items()):
                sys.exit("the table does not hold the expected rows")

    def commit(self) -> float:
        """Loads the table, or updates some rows; returns the seconds until the response."""
        self.sequence += 1
        keys = self.random.sample(range(ROWS), CHANGES if self.expected else ROWS)
        self.expected.update(dict.fromkeys(keys, self.sequence))
        events = [{"id": key, "seq": self.sequence, "note": self.random.randbytes(16).hex()} for key in keys]
        start = time.perf_counter()
        self.lake.apply("t", events)
        return time.perf_counter() - start
