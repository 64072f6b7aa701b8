"""Applies the batches of `benches/run steady` with delta-rs. `harness/steady/peers.py` describes the interface."""

import json
import sys
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, QueryBuilder, write_deltalake


def read_events(line: str) -> pa.Table:
    events = pq.read_table(line.strip())
    fields = [field.with_type(pa.string()) if field.type == pa.large_string() else field for field in events.schema]
    return events.cast(pa.schema(fields))


def stream(location: Path, keys: list[str], partitions: list[str], columns: list[str]) -> None:
    def report() -> None:
        print(sum(path.stat().st_size for path in location.rglob("*") if path.is_file()), flush=True)

    table = DeltaTable(location)
    values = {name: f"s.{name}" for name in columns}
    # No row changes its day, so the join may name it, and delta-rs can skip partitions.
    predicate = " AND ".join(f"t.{name} = s.{name}" for name in partitions + keys)
    report()
    for line in sys.stdin:
        merge = table.merge(read_events(line), predicate, source_alias="s", target_alias="t", streamed_exec=False)
        merge = merge.when_matched_delete("s.op = 'D' AND s.seq > t.seq")
        merge = merge.when_matched_update(values, "s.seq > t.seq")
        merge.when_not_matched_insert(values, "s.op <> 'D'").execute()
        report()


def main() -> None:
    step, directory, text = sys.argv[1:]
    settings = json.loads(text)
    location = Path(directory, "table")
    if step == "load":
        for line in sys.stdin:
            rows = read_events(line).drop(["op"])
            write_deltalake(location, rows, mode="append", partition_by=settings["partitions"] or None)
    elif step == "stream":
        stream(location, settings["keys"], settings["partitions"], list(settings["columns"]))
    else:
        query = QueryBuilder().register("t", DeltaTable(location)).execute("SELECT * FROM t")
        batches = pa.RecordBatchReader.from_stream(query)
        with pq.ParquetWriter(Path(directory, "rows.parquet"), batches.schema) as writer:
            for batch in batches:
                writer.write_batch(batch)


if __name__ == "__main__":
    main()
