"""SCD 2 changes compared with the equivalent delta-rs MERGE, and a late event for a key with a long history."""

import tempfile
from pathlib import Path

import duckdb
from _orders import COLUMNS, Tidegate, arguments, cpu_seconds, export, orders, require_equal
from deltalake import DeltaTable, write_deltalake

STORED = [*COLUMNS, "valid_from", "valid_to"]
MEMORY_MIB = 256


def create(tidegate: Tidegate, name: str) -> None:
    bounds = {"start": "valid_from", "end": "valid_to"}
    tidegate.create(name, sequence_by="seq", except_column_list=["seq"], stored_as_scd_type=2, history_columns=bounds)


def merge(table: Path, changes: Path) -> None:
    """Each change is staged twice: with its key to close the current version, and without to insert the new one."""
    staged = duckdb.sql(f"SELECT id AS merge_key, * FROM '{changes}' UNION ALL SELECT NULL, * FROM '{changes}'")
    (
        DeltaTable(table)
        .merge(staged.to_arrow_table(), "t.id = s.merge_key AND t.valid_to IS NULL", source_alias="s", target_alias="t")
        .when_matched_update({"valid_to": "s.seq"})
        .when_not_matched_insert({name: f"s.{name}" for name in COLUMNS} | {"valid_from": "s.seq"})
        .execute()
    )


def changes(tidegate: Tidegate, rows: int) -> None:
    directory, count = tidegate.directory, max(rows // 1000, 1)
    base = export(f"SELECT *, 1::BIGINT AS seq FROM ({orders(rows)})", directory / "base.parquet")
    changed = f"SELECT *, 2::BIGINT AS seq FROM ({orders(rows, '1')}) ORDER BY hash(id) LIMIT {count}"
    batch = export(changed, directory / "changes.parquet")
    create(tidegate, "orders")
    tidegate.measure("apply", "orders", base)
    own, peak = tidegate.measure("apply", "orders", batch)
    initial = duckdb.sql(f"SELECT * EXCLUDE seq, seq AS valid_from, NULL::BIGINT AS valid_to FROM '{base}'")
    write_deltalake(directory / "peer", initial.to_arrow_table())
    peer = cpu_seconds(lambda: merge(directory / "peer", batch))
    require_equal(STORED, tidegate.dump("orders"), DeltaTable(directory / "peer").file_uris())
    print(f"{count:,} changes on {rows:,} rows: Tidegate {own:.2f} s CPU, {peak:.0f} MiB; results equal")
    print(f"  delta-rs MERGE {peer:.2f} s CPU, {peer / own:.1f}x Tidegate (target: at least 10x)")


def long_history(tidegate: Tidegate, versions: int) -> None:
    directory = tidegate.directory
    events = f"SELECT * REPLACE (0::BIGINT AS id), id AS seq FROM ({orders(versions + 2)})"
    create(tidegate, "hot")
    for name, condition in [
        ("initial load", f"seq NOT IN (1, {versions + 1})"),
        ("in-order event", f"seq = {versions + 1}"),
        ("late event", "seq = 1"),
    ]:
        batch = export(f"FROM ({events}) WHERE {condition}", directory / "hot.parquet")
        seconds, peak = tidegate.measure("apply", "hot", batch, "--memory", f"{MEMORY_MIB}MiB")
        print(f"one key with {versions:,} versions, {name}: {seconds:.2f} s CPU, {peak:.0f} of {MEMORY_MIB} MiB")
    expected = f"SELECT *, seq AS valid_from, lead(seq) OVER (ORDER BY seq) AS valid_to FROM ({events})"
    require_equal(STORED, tidegate.dump("hot"), [str(export(expected, directory / "expected.parquet"))])


def main() -> None:
    options = arguments(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        tidegate = Tidegate(options.bin, Path(directory))
        changes(tidegate, options.rows)
        long_history(tidegate, min(options.rows, 100_000))


if __name__ == "__main__":
    main()
