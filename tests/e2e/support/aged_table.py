"""A table whose replaced files only the `remove` actions of its checkpoint protect from another engine's VACUUM."""

import os
import time
from pathlib import Path

import duckdb

MONTH = 30 * 86_400


class AgedTable:
    """The table `t`. Each update replaces the vectors of all its files. `versions` has the rows of each version."""

    def __init__(self, cli, **fields):
        schema = [{"name": name, "type": "long"} for name in ("id", "seq", "part")]
        spec = {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "change_data_feed": True}
        cli.create(spec | {"maintenance": "manual", "checkpoint": {"commits": 4}} | fields)
        self.cli, self.location = cli, cli.location("t")
        self.rows, self.versions = {}, {}

        for first in range(0, 100, 20):
            self.apply(range(first, first + 20), 0)
        for seq in range(1, 6):
            self.apply(range(seq, 100, 10), seq)
        earlier = len(self.versions) - 2
        cli.run("optimize", "t", "--full")
        self.note_version()
        # This makes removed files and vectors live again, until the next compaction.
        cli.run("restore", "t", "--version", earlier)
        self.rows = dict(self.versions[earlier])
        self.note_version()
        self.apply(range(6, 100, 10), 6)
        cli.run("optimize", "t", "--full")
        self.note_version()
        while not self.checkpoint().exists():
            self.apply(range(len(self.versions), 100, 25), len(self.versions))

        # A file that is younger than the retention would be safe without any action.
        self.objects = [*Path(self.location).rglob("l[012]-*.parquet"), *Path(self.location).rglob("*.bin")]
        self.orphan = Path(self.location, "orphan.parquet")
        self.orphan.touch()
        for path in [*self.objects, self.orphan]:
            os.utime(path, (time.time() - MONTH,) * 2)

    def apply(self, keys, seq):
        self.cli.apply("t", [{"id": key, "seq": seq, "part": 0} for key in keys])
        self.rows |= dict.fromkeys(keys, seq)
        self.note_version()

    def note_version(self):
        self.versions[self.cli.json("table", "describe", "t")["version"]] = sorted(self.rows.items())

    def checkpoint(self):
        return Path(self.location, f"_delta_log/{max(self.versions):020}.checkpoint.parquet")

    def count_removes(self):
        return duckdb.sql(f"SELECT count(remove.path) FROM '{self.checkpoint()}'").fetchone()[0]

    def assert_only_the_orphan_is_gone(self):
        assert not self.orphan.exists()
        assert [path.name for path in self.objects if not path.exists()] == []
