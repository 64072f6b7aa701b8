"""Iceberg readers see the rows of the Delta table, whatever is done to it."""

import json
import shutil
from pathlib import Path

import deltalake
import iceberg_readers
import pyarrow
import pyarrow.parquet
import pytest
from open_tables_rig import COLUMNS, TYPED, alter, assert_same, check, delta_rows, events, load, spec, typed_events


@pytest.mark.core
def test_every_type_and_key_filters(cli, other_readers):
    cli.create(spec(columns=TYPED))
    assert check(cli) == 0
    load(cli, make=typed_events)
    assert check(cli, filters=["id = 4", "id >= 58", "id < 2", "place.point.y = 2"]) == 53
    assert {len(rows) for rows in other_readers(cli.location("t")).values()} == {53}


@pytest.mark.parametrize(
    ("column", "filters"),
    [
        ("day", ["day = '2026-03-02'", "day IS NULL"]),
        ("price", ["price < 0", "price = 1.28"]),
        ("flag", ["flag = true"]),
    ],
)
def test_partition_filters(cli, column, filters):
    cli.create(spec(columns=TYPED, partition_by=[column]))
    load(cli, make=typed_events)
    check(cli, filters=filters)


def test_partition_values_that_a_path_cannot_hold(cli, other_readers):
    cli.create(spec(partition_by=["note"]))
    notes = ["a b", "a_b", "a/b", "é%20", "", None]
    cli.apply("t", [event | {"note": notes[event["id"] % 6]} for event in events(range(36), 1)])
    cli.apply("t", events(range(0, 36, 5), 2, "d"))
    check(cli, filters=["note = 'a b'", "note IS NULL"])
    for reader, rows in other_readers(cli.location("t")).items():
        assert sorted(rows, key=lambda row: row["id"]) == cli.rows("t"), reader


@pytest.mark.parametrize(
    "fields",
    [
        {"stored_as_scd_type": 2, "sequence_by": ["seq", "id"]},
        {"delete_mode": "soft", "ignore_null_updates": True},
        {"mode": "append", "keys": None, "apply_as_deletes": None},
        {"schema": None, "keys": ["note", "id"]},
        {"columns": COLUMNS | {"a b": "string", "s": "struct<`c d`:array<long>>"}},
    ],
    ids=["history", "soft", "append", "inferred", "mapped"],
)
def test_kinds_of_tables(cli, fields):
    cli.create(spec(**fields))
    extra = {"a b": "x", "s": {"c d": [1]}} if "columns" in fields else {}
    load(cli, make=lambda ids, seq: events(ids, seq, **extra))
    assert check(cli, filters=["id = 4"]) > 50
    cli.run("optimize", "t", "--full")
    check(cli)


def test_a_table_without_iceberg_has_no_trace_of_it(cli):
    cli.create(spec(iceberg=None, partition_by=["op"]))
    load(cli)
    location = Path(cli.location("t"))
    assert "iceberg" not in cli.run("table", "describe", "t").stdout.replace(str(cli.cwd), "")
    assert not (location / "metadata").exists()
    schema = pyarrow.parquet.read_schema(next(location.glob("op=u/*.parquet")))
    assert "op" not in schema.names and not any(field.metadata for field in schema)


@pytest.mark.parametrize("fields", [{"partition_by": ["note"]}, {"stored_as_scd_type": 2}], ids=["parts", "history"])
def test_turning_it_on_and_off(cli, fields, other_readers):
    cli.create(spec(iceberg=None, **fields))
    load(cli)
    before, location = delta_rows(cli), Path(cli.location("t"))
    alter(cli, spec(**fields))
    check(cli)
    assert_same(before, delta_rows(cli))
    assert cli.json("changes", "t", "--from", 4) == []
    cli.apply("t", events(range(10), 4))
    check(cli)
    alter(cli, spec(iceberg=None, **fields))
    assert not list(location.glob("metadata/*")) and not list(location.glob("_tidegate/iceberg/*"))
    cli.apply("t", events(range(5), 5))
    for reader, rows in other_readers(str(location)).items():
        assert sorted(row["note"] for row in rows) == sorted(row["note"] for row in cli.rows("t")), reader
    alter(cli, spec(**fields))
    check(cli)
    cli.run("restore", "t", "--version", 4)
    check(cli)
    assert_same(before, delta_rows(cli))
    cli.run("verify", "t")


def test_compaction_restore_and_vacuum(cli):
    cli.create(spec(deleted_file_retention="0s", log_retention="0s", maintenance="manual"))
    load(cli)
    location = Path(cli.location("t"))
    for command in (["optimize", "t", "--full"], ["restore", "t", "--version", 3], ["restore", "t", "--version", 2]):
        cli.run(*command)
        check(cli)
    cli.apply("t", events(range(0, 60, 9), 5, "d"))
    planned = cli.json("vacuum", "t", "--dry-run")["paths"]
    assert "metadata/v1.metadata.json" in planned and all((location / path).exists() for path in planned)
    cli.run("vacuum", "t")
    check(cli)
    assert len(iceberg_readers.snapshots(location)) == 1
    assert len(list(location.glob("_tidegate/iceberg/*list.avro"))) == 1


def test_column_changes(cli):
    cli.create(spec(columns=COLUMNS | {"n": "integer", "s": "struct<a:float>"}))
    load(cli, make=lambda ids, seq: events(ids, seq, n=7, s={"a": 0.5}))
    alter(cli, spec(columns=COLUMNS | {"n": "long", "s": "struct<a:float,b:array<date>>", "new": "string"}))
    cli.apply("t", events([1], 4, n=2**40, s={"b": ["2026-01-01"]}, new="x"))
    check(cli)
    for change in (["--rename-column", "id", "key"], ["--drop-column", "n"], ["--add-column", "n", "string"]):
        cli.run("table", "alter", "t", *change)
        check(cli)
    assert {row["n"] for row in iceberg_readers.duckdb_rows(cli.location("t")).to_pylist()} == {None}


@pytest.mark.parametrize(("by", "scd_type"), [("alter", 1), ("batch", 1), ("alter", 2)])
def test_filters_compare_a_widened_float_as_a_double(cli, by, scd_type):
    fields = {"schema_evolution": "widen_types", "stored_as_scd_type": scd_type}
    cli.create(spec(columns=COLUMNS | {"f": "float"}, **fields))
    for key, value in enumerate([0.1, 0.05]):
        cli.apply("t", events([key], 1, f=value))
    if by == "alter":
        alter(cli, spec(columns=COLUMNS | {"f": "double"}, **fields))
    later = cli.cwd / "later.parquet"
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(events([2], 1, f=0.1)), later)
    cli.apply("t", later)
    check(cli)
    # The float nearest to 0.1 is 0.100000001490116…, which is greater than the double.
    for reader, read in iceberg_readers.READERS.items():
        for where, keys in (("f > 0.1", [0]), ("f = 0.1", [2])):
            assert read(cli.location("t"), where=where)["id"].to_pylist() == keys, f"{reader} where {where}"


def test_a_type_change_that_iceberg_lacks_names_the_choices(cli):
    cli.create(spec(columns=COLUMNS | {"n": "integer"}))
    cli.apply("t", events([1], 1, n=3))
    wider = spec(columns=COLUMNS | {"n": "double"})
    error = alter(cli, wider, code=2).stderr
    assert "column n: Iceberg cannot change a column from integer to double" in error and "iceberg: false" in error
    alter(cli, wider | {"iceberg": False})
    alter(cli, wider)
    assert check(cli) == 1


def test_a_column_named_like_a_nested_field_is_reported(cli):
    cli.create(spec(columns=COLUMNS | {"a": "struct<b:long>", "a.b": "long"}))
    assert "cannot tell the column a.b" in cli.json("table", "describe", "t")["iceberg"]["error"]
    cli.run("table", "alter", "t", "--rename-column", "a.b", "a_b")
    check(cli)


def test_adopting_a_moved_table_and_dropping_it(cli):
    cli.create(spec())
    load(cli)
    location = Path(cli.location("t"))
    cli.run("table", "drop", "t", "--keep-files")
    shutil.move(location, location.with_name("moved"))
    cli.run("table", "adopt", "moved")
    check(cli)
    cli.run("table", "drop", "t", "--yes")
    assert not location.with_name("moved").exists()


def test_a_failed_publication_fails_no_batch_and_holds_vacuum_back(cli):
    cli.create(spec(deleted_file_retention="0s", maintenance="manual"))
    load(cli)
    location, published = Path(cli.location("t")), delta_rows(cli)
    obstacle = location / "metadata/v5.metadata.json"
    obstacle.mkdir()
    done = cli.run("apply", "t", cli.write("more.jsonl", events(range(30), 4)))
    assert "publication failed" in done.stderr
    cli.run("optimize", "t", "--full")
    status = cli.json("table", "describe", "t")["iceberg"]
    assert (status["version"], status["lag_versions"]) == (3, 2) and status["lag_seconds"] > 0 and status["error"]
    assert "COMMIT_CONFLICT" in cli.fails("vacuum", "t", code=None)
    assert_same(published, iceberg_readers.pyiceberg_rows(location))
    obstacle.rmdir()
    cli.run("vacuum", "t")
    check(cli)


def test_rows_of_another_writer_are_published_once_reconciled(cli):
    cli.create(spec())
    load(cli)
    location = Path(cli.location("t"))
    pyarrow.parquet.write_table(pyarrow.table({"id": [900], "seq": [1]}), location / "part-0.parquet")
    time = next(deltalake.DeltaTable(location).history(1))["inCommitTimestamp"] + 1
    add = {"path": "part-0.parquet", "partitionValues": {}, "modificationTime": time, "dataChange": True}
    add |= {"size": (location / "part-0.parquet").stat().st_size, "stats": json.dumps({"numRecords": 1})}
    commit = [{"commitInfo": {"inCommitTimestamp": time, "operation": "WRITE"}}, {"add": add}]
    cli.write(location / f"_delta_log/{4:020}.json", commit)
    assert cli.json("table", "describe", "t")["iceberg"]["lag_versions"] == 1
    cli.apply("t", events([1], 9))
    assert check(cli, filters=["id = 900"]) == 54


def test_table_properties(cli):
    cli.run("sql", "CREATE TABLE t TBLPROPERTIES ('iceberg' = 'true') AS SELECT 1 AS id UNION ALL SELECT 2")
    cli.run("sql", "DELETE FROM t WHERE id = 1")
    assert check(cli) == 1
    replace = "CREATE OR REPLACE TABLE t TBLPROPERTIES ('delta.universalFormat.enabledFormats' = 'iceberg') AS SELECT"
    cli.run("sql", f"{replace} 'x' AS other")
    assert check(cli) == 1
    assert iceberg_readers.load(cli.location("t")).schema().find_field("other").field_id > 1
    cli.run("sql", "CREATE OR REPLACE TABLE t AS SELECT true AS third")
    assert not list(Path(cli.location("t")).glob("metadata/*"))


def test_pipeline_defaults(cli):
    cli.write("landing/orders/1.jsonl", events(range(9), 1))
    defaults = {field: value for field, value in spec().items() if field != "name"}
    source = {"format": "flat", "path": str(cli.cwd / "landing")}
    pipeline = {"name": "p", "source": source, "defaults": defaults, "tables": [{"match": "*", "name": "{table}"}]}
    run = ["pipeline", "run", "-f", cli.write("p.json", json.dumps(pipeline)), "--once"]
    cli.run(*run)
    assert check(cli, "orders") == 9
    # A run without new input still repairs the publication.
    shutil.rmtree(Path(cli.location("orders"), "_tidegate/iceberg"))
    cli.run(*run)
    assert check(cli, "orders") == 9
