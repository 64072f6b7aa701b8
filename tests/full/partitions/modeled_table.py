"""A table that gets random batches, and a dictionary of the rows that it should have."""

import json
import os
import random
import subprocess
import time
from typing import Any

import deltalake
import pyarrow
import pytest
from chart_cluster import ChartCluster, Pod

RESUME_SECONDS = float(os.environ.get("TIDEGATE_TEST_RESUME_SECONDS", "15"))
# For batches whose time is not under test.
PATIENCE_SECONDS = 90.0
COLUMNS = {"id": "long", "seq": "long", "op": "string", "v": "string"}


class ModeledTable:
    def __init__(self, cluster: ChartCluster, **fields: Any) -> None:
        self.cluster = cluster
        self.random = random.Random(1)
        self.batches = 0
        self.rows: dict[int, str] = {}
        self.versions: dict[int, dict[int, str]] = {}
        schema = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
        spec = {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'"}
        (cluster.landing / "t.json").write_text(json.dumps(spec | fields))
        cluster.result(cluster.metas, "table", "create", "-f", "/landing/t.json")
        self.location = cluster.result(cluster.metas, "table", "describe", "t")["location"]
        self.commit(cluster.metas)

    def next_batch(self, rows: int) -> list[str]:
        """Writes inserts, updates and deletes to two files, one for each worker, and applies them to the model."""
        self.batches += 1
        lines = []
        for key in self.random.sample(range(2 * rows), rows):
            value = self.random.randbytes(400).hex()
            operation = "D" if self.random.random() < 0.1 else "U"
            lines.append(json.dumps({"id": key, "seq": self.batches, "op": operation, "v": value}) + "\n")
            if operation == "D":
                self.rows.pop(key, None)
            else:
                self.rows[key] = value
        names = [f"{self.batches}-{half}.jsonl" for half in range(2)]
        for half, name in enumerate(names):
            (self.cluster.landing / name).write_text("".join(lines[half::2]))
        return [f"/landing/{name}" for name in names]

    def commit(self, at: list[Pod], *, as_job: bool = False, rows: int = 400, within: float = PATIENCE_SECONDS) -> None:
        """Applies one batch, and repeats it under its id after an error, as a producer would."""
        began = time.monotonic()
        sources = [f"file://{path}" if as_job else path for path in self.next_batch(rows)]
        errors = []
        while (left := began + within - time.monotonic()) > 0:
            try:
                done = self.cluster.run(at, "apply", "t", *sources, "--batch-id", f"b{self.batches}", timeout=left)
            except subprocess.TimeoutExpired:
                break
            if done.returncode == 0:
                self.versions[json.loads(done.stdout)["version"]] = dict(self.rows)
                print(f"batch {self.batches} committed after {time.monotonic() - began:.1f} s; errors: {errors}")
                return
            errors.append(done.stderr)
            time.sleep(0.2)
        pytest.fail(f"batch {self.batches} did not commit within {within} s: {errors[-3:]}")

    def check_progress(self, at: list[Pod], **options: Any) -> None:
        """Commits resume in time after the fault that has just begun, and then continue."""
        for _ in range(2):
            self.commit(at, within=RESUME_SECONDS, **options)

    def check_repeat(self, at: list[Pod]) -> None:
        """A producer that has missed the result of the last job gets it by submitting the batch again."""
        sources = [f"file:///landing/{path.name}" for path in sorted(self.cluster.landing.glob(f"{self.batches}-*"))]
        done = self.cluster.run(at, "apply", "t", *sources, "--batch-id", f"b{self.batches}", timeout=PATIENCE_SECONDS)
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout)["version"] == max(self.versions)

    def check_rows(self) -> None:
        """delta-rs finds each batch in its acknowledged version, and nothing else in the latest."""
        directory = self.cluster.local_copy(self.location)
        assert len(self.versions) == self.batches
        for version, expected in [*self.versions.items(), (None, self.rows)]:
            query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(directory, version=version))
            rows = pyarrow.table(query.execute("SELECT id, v FROM t").read_all()).to_pylist()
            assert sorted((row["id"], row["v"]) for row in rows) == sorted(expected.items()), f"version {version}"
