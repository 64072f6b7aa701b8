"""Requests of 10,000 changes to an S3 server on loopback with 30 ms of added latency, against delta-rs."""

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import deltalake
import duckdb
import pyarrow.parquet
from harness.narrow import CHECKSUM, SPEC, base, changes, require_expected
from harness.node import node
from harness.orders import Tidegate, arguments

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import deltalake_rows
from recorded_s3 import RecordedS3, recorded_s3, round_trips

BATCHES = 9
# Long enough for a node's requests after its answer, which count as downloads but not as round trips.
SETTLE_SECONDS = 0.7


def measure(name: str, store: RecordedS3, batches: list[Path], apply: Callable[[Path], object]) -> None:
    figures = []
    for batch in batches:
        store.take()
        start = time.time()
        apply(batch)
        end = time.time()
        time.sleep(SETTLE_SECONDS)
        requests = store.take()
        waited = round_trips([request for request in requests if request.end <= end])
        figures.append((len(requests), waited, sum(request.downloaded for request in requests) / 1e6, end - start))
    rows = duckdb.from_arrow(deltalake_rows(f"s3://lake/{name}/t", None))
    require_expected(rows.query("found", f"{CHECKSUM} found").fetchall(), batches[0].parent)
    count, trips, megabytes, seconds = map(statistics.median, zip(*figures, strict=True))
    print(f"{name}: {count} requests, {trips} round trips, {megabytes:.2f} MB read, {seconds:.2f} s; results equal")


def loaded(binary: Path, name: str, source: Path) -> Tidegate:
    tidegate = Tidegate(binary, source.parent / name)
    tidegate.directory.mkdir()
    os.environ["TIDEGATE_LAKE"] = f"s3://lake/{name}"
    tidegate.create("t", **SPEC)
    tidegate.measure("apply", "t", source)
    return tidegate


def merge(table: deltalake.DeltaTable, batch: Path) -> None:
    values = {name: f"s.{name}" for name in ("id", "seq", "amount")}
    merger = table.merge(pyarrow.parquet.read_table(batch), "t.id = s.id", source_alias="s", target_alias="t")
    merger.when_matched_delete("s.op = 'D'").when_matched_update(values).when_not_matched_insert(
        values, "s.op = 'U'"
    ).execute()


def main() -> None:
    options = arguments(__doc__, rows=4_000_000)
    for name in [name for name in os.environ if name.startswith(("AWS_", "TIDEGATE_"))]:
        del os.environ[name]
    with tempfile.TemporaryDirectory() as scratch, recorded_s3(Path(scratch), 0.03) as store:
        os.environ.update(store.env, AWS_EC2_METADATA_DISABLED="true")
        source = base(options.rows, Path(scratch))
        batches = [changes(options.rows, number, Path(scratch)) for number in range(1, BATCHES + 1)]
        with node(loaded(options.bin, "node", source)) as running:
            measure("node", store, batches, lambda batch: running.run("apply", "t", batch))
        tidegate = loaded(options.bin, "one-shot", source)
        measure("one-shot", store, batches, lambda batch: tidegate.measure("apply", "t", batch))
        deltalake.write_deltalake("s3://lake/delta-rs/t", pyarrow.parquet.read_table(source).drop(["op"]))
        table = deltalake.DeltaTable("s3://lake/delta-rs/t")
        measure("delta-rs", store, batches, lambda batch: merge(table, batch))


if __name__ == "__main__":
    main()
