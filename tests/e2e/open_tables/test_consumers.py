"""What streams and incremental readers depend on: snapshot operations, ids and names."""

from pathlib import Path

import deltalake
import pyarrow
import pyarrow.parquet
import pytest
from open_tables_rig import COLUMNS, check, events, load, spec
from pyiceberg.table import StaticTable

APPEND = {"mode": "append", "keys": None, "sequence_by": None, "apply_as_deletes": None}
KINDS = {"plain": {}, "partial": {"ignore_null_updates": True}, "history": {"stored_as_scd_type": 2}, "append": APPEND}


def iceberg(cli):
    return StaticTable.from_metadata(Path(cli.location("t")).as_uri())


def data_files(cli):
    return set(deltalake.DeltaTable(cli.location("t")).file_uris())


def warnings(cli):
    return [own["code"] for own in cli.json("table", "describe", "t")["warnings"]]


@pytest.mark.core
def test_appends_have_every_row_once_and_compactions_are_replacements(cli):
    cli.create(spec(**APPEND))
    for key in range(18):
        cli.apply("t", events([key], 1))
    table = iceberg(cli)
    summaries = [(own.summary.operation.value, int(own.summary["added-records"] or 0)) for own in table.snapshots()]
    assert {operation for operation, _ in summaries} == {"append", "replace"}
    assert sum(rows for operation, rows in summaries if operation == "append") == check(cli) == 18
    assert "read.parquet.vectorization.enabled" not in table.properties
    for path in data_files(cli):
        assert set(pyarrow.parquet.read_metadata(path).row_group(0).column(0).encodings) == {"PLAIN", "RLE"}


def test_a_rename_without_column_mapping_keeps_the_field_id_and_warns(cli):
    cli.create(spec())
    load(cli)
    before = iceberg(cli).schema().find_field("note").field_id
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    assert iceberg(cli).schema().find_field("remark").field_id == before
    assert warnings(cli) == ["STREAMS_INTERRUPTED"]
    check(cli)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", KINDS)
def test_column_mapping_gives_the_rows_of_a_rewrite(cli, kind):
    """The table `rewritten` has no column mapping. Names are dropped, swapped and used again."""
    fields = {"columns": {"id": "long", "seq": "long", "op": "string", "note": "string", "n": "long"}} | KINDS[kind]
    cli.create(spec(**fields))
    cli.create(spec("rewritten", iceberg=False, **fields))

    def both(action):
        for table in ("t", "rewritten"):
            action(table)
        rows = cli.rows("rewritten")
        assert sorted(cli.rows("t"), key=str) == sorted(rows, key=str)

    def alter(*arguments):
        both(lambda table: cli.run("table", "alter", table, *arguments))

    both(lambda table: cli.apply(table, events(range(9), 2, n=1)))
    both(lambda table: cli.apply(table, events(range(0, 9, 2), 5, note=None, n=2) + events([1], 5, "d")))
    files = data_files(cli)
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.column_mapping' = 'name')")
    alter("--rename-column", "note", "remark")
    alter("--rename-column", "id", "key")
    alter("--drop-column", "n")
    assert kind == "partial" or data_files(cli) == files
    alter("--add-column", "n", "string")
    alter("--rename-column", "n", "note")
    late = [{"key": key, "seq": 3, "op": "u", "remark": "late", "note": "new"} for key in range(5)]
    both(lambda table: cli.apply(table, late))
    assert "STREAMS_INTERRUPTED" not in warnings(cli)
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(cli.location("t")))
    found = pyarrow.table(query.execute("SELECT key, remark, note FROM t").read_all()).to_pylist()
    assert sorted(found, key=str) == sorted(cli.rows("t", "--columns", "key,remark,note"), key=str)
    check(cli)
    cli.run("verify", "t", "--index")


def test_a_filter_finds_a_nan_key(cli):
    cli.create(spec(columns={"id": "double", "seq": "long", "op": "string"}))
    cli.apply("t", [{"id": key, "seq": 1, "op": "u"} for key in (1.5, "NaN")])
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(cli.location("t")))
    assert query.execute("SELECT seq FROM t WHERE id = CAST('NaN' AS double)").read_all().num_rows == 1
    assert iceberg(cli).scan(row_filter="id IS NAN").to_arrow().num_rows == 1


def test_deleted_rows_stay_hidden_in_partitions_with_escaped_paths(cli, other_readers):
    cli.create(spec(iceberg=False, partition_by=["note"]))
    cli.apply("t", events(range(4), 1, note="a b/é"))
    cli.apply("t", events([1], 2, "d"))
    for reader, rows in other_readers(cli.location("t")).items():
        assert sorted(row["id"] for row in rows) == [0, 2, 3], reader


@pytest.mark.parametrize("has_iceberg", [False, True])
def test_a_restore_keeps_column_mapping_and_its_ids(cli, other_readers, has_iceberg):
    def ids():
        fields = deltalake.DeltaTable(cli.location("t")).schema().fields
        return {field.name: field.metadata["delta.columnMapping.id"] for field in fields}

    columns = {"gone": "long"} | COLUMNS | {"place": "struct<city:string>"}
    cli.create(spec(columns=columns, iceberg=has_iceberg, change_data_feed=True))
    cli.apply("t", events(range(3), 1, gone=7, place={"city": "Oslo"}))
    rows = cli.rows("t")
    cli.run("table", "alter", "t", "--drop-column", "gone")
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.column_mapping' = 'name')")
    before = ids()
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    cli.run("restore", "t", "--version", 1)
    assert cli.rows("t") == rows and before.items() < ids().items()
    for reader, found in other_readers(cli.location("t"), polars=False).items():
        assert sorted(found, key=str) == rows, reader
    files = data_files(cli)
    cli.run("table", "alter", "t", "--rename-column", "note", "text")
    cli.run("table", "alter", "t", "--add-column", "new", "long")
    assert data_files(cli) == files and len(set(ids().values())) == 7
    assert not has_iceberg or check(cli) == 3


@pytest.mark.parametrize(
    ("kind", "has_iceberg", "reader"), [("string", False, "Velox"), ("long", True, "vectorized"), ("long", False, None)]
)
def test_files_of_an_earlier_release_warn_until_they_are_rewritten(cli, kind, has_iceberg, reader):
    def messages_after(key):
        cli.apply("t", [{"id": key, "seq": 1}])
        found = cli.json("table", "describe", "t")["warnings"]
        return [own["message"] for own in found if own["code"] == "SPLIT_PAGES"]

    fields = {"iceberg": has_iceberg, "apply_as_deletes": None, "deleted_file_retention": "0s"}
    cli.create(spec(columns={"id": "long", "seq": "long", "v": kind}, **fields))
    assert messages_after(1) == messages_after(2) == []
    version = cli.json("optimize", "t", "--full")["version"]
    assert messages_after(3) == []
    # Such a file is recognized by its missing tag.
    commit = Path(cli.location("t")) / f"_delta_log/{version:020}.json"
    commit.write_text(commit.read_text().replace("tidegate.ordinary", "tidegate.whatever"))
    assert [reader in message for message in messages_after(4)] == [True] * bool(reader)
    assert not has_iceberg or iceberg(cli).properties["read.parquet.vectorization.enabled"] == "false"
    cli.run("optimize", "t", "--full")
    cli.run("table", "acknowledge", "t")
    assert messages_after(5) == []
    cli.run("vacuum", "t")
    assert not has_iceberg or "read.parquet.vectorization.enabled" not in iceberg(cli).properties


def test_a_reserved_name_is_quoted_for_snowflake_and_files_name_their_writer(cli):
    cli.create(spec("order"))
    cli.apply("order", events([1], 1))
    assert 'TABLE "ORDER"' in cli.run("table", "connect", "order", "--engine", "snowflake").stdout
    [file] = Path(cli.location("order")).glob("*.parquet")
    assert pyarrow.parquet.read_metadata(file).created_by.startswith("Tidegate version ")
