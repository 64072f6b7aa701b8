"""Gives a table the `remove` actions of a long stream, and checks its next checkpoint with DuckDB."""

import json
import time
from pathlib import Path

import duckdb

FILES = 2_000
REMOVES_PER_COMMIT = 20_000
FIELDS = "remove.path, remove.deletionTimestamp, remove.size, remove.deletionVector"


def removes(start: int, end: int, time_ms: int) -> str:
    """A query of distinct actions. Their numbers are random, so that 20 million need a multipart upload to publish."""
    return f"""
        SELECT {{
            path: 'old-' || n % {FILES} || '.parquet', deletionTimestamp: {time_ms}::BIGINT, dataChange: false,
            size: (hash(n) >> 16)::BIGINT,
            deletionVector: {{
                storageType: 'u', pathOrInlineDv: printf('%020d', n // {FILES}), "offset": (hash(-n) >> 33)::INT,
                sizeInBytes: (hash(n << 20) >> 33)::INT, cardinality: (hash(n << 30) >> 33)::BIGINT
            }}
        }} AS remove FROM range({start}, {end}) AS numbers(n)"""


class LongLog:
    """The table `t`, whose next commit causes a checkpoint.

    A hundredth of the `checkpointed` actions have expired, and a tenth of the `committed` ones repeat earlier actions.
    """

    def __init__(self, cli, checkpointed: int, committed: int) -> None:
        first = checkpointed - committed // 10
        starts = range(first, first + committed, REMOVES_PER_COMMIT)
        # The latest commit stays as it is, because its digest is recorded.
        interval = len(starts) + 2
        self.next_version = 2 * interval
        self.rows = [{"id": version, "seq": 1} for version in range(1, self.next_version + 1)]
        checkpoint = {"commits": interval, "log_bytes": 1 << 50}
        schema = [{"name": name, "type": "long"} for name in ("id", "seq")]
        spec = {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}
        cli.create(spec | {"checkpoint": checkpoint})
        self.location = cli.location("t")
        self.log = Path(self.location) / "_delta_log"
        for row in self.rows[:-1]:
            cli.apply("t", [row])

        now_ms = int(time.time() * 1000)
        expired = checkpointed // 100
        scratch = cli.cwd / "scratch"
        parts = [f"FROM '{self.checkpoint(interval)}'", removes(0, expired, 1), removes(expired, checkpointed, now_ms)]
        query = " UNION ALL BY NAME ".join(parts)
        [(size,)] = duckdb.execute(f"COPY ({query}) TO '{scratch}' (FORMAT parquet)").fetchall()
        scratch.replace(self.checkpoint(interval))
        (self.log / "_last_checkpoint").write_text(json.dumps({"version": interval, "size": size}))
        for version, start in enumerate(starts, interval + 1):
            query = removes(start, min(start + starts.step, starts.stop), now_ms + 1)
            duckdb.execute(f"COPY ({query}) TO '{scratch}' (FORMAT json)")
            with (self.log / f"{version:020}.json").open("ab") as commit:
                commit.write(scratch.read_bytes())
        self.expected = f"{removes(expired, first, now_ms)} UNION ALL {removes(first, starts.stop, now_ms + 1)}"

    def checkpoint(self, version: int) -> Path:
        return self.log / f"{version:020}.checkpoint.parquet"

    def check_next_checkpoint(self) -> int:
        """Returns the number of its `remove` actions."""
        summary = f"SELECT count(*), sum(hash({FIELDS})) FROM ({{}}) WHERE remove IS NOT NULL"
        found = duckdb.execute(summary.format(f"FROM '{self.checkpoint(self.next_version)}'")).fetchall()
        assert found == duckdb.execute(summary.format(self.expected)).fetchall()
        return found[0][0]
