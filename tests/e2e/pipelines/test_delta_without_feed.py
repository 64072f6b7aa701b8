"""The changes of a Delta source without a change data feed come from its files."""

import json
import random
from collections import Counter

import pyarrow
import pytest
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from pipeline_events import once, pipeline
from support.sample_seed import SEED

MAP = pyarrow.map_(pyarrow.string(), pyarrow.int64())
SCHEMA = pyarrow.schema({"id": pyarrow.int64(), "v": pyarrow.int64(), "part": pyarrow.string(), "tags": MAP})


def rows_at(path, version=None):
    query = QueryBuilder().register("t", DeltaTable(path, version=version))
    rows = pyarrow.table(query.execute("SELECT id, v FROM t").read_all()).to_pylist()
    return Counter((row["id"], row["v"]) for row in rows)


def audit(cli, path):
    renames = {"columns": {"_change_type": "change", "_commit_version": "version"}}
    table = {"name": "audit", "mode": "append", "source": renames}
    return pipeline(cli, {"delta": str(path), "format": "flat", "starting_version": 0}, [table], name="audit")


def check_audit(cli, path):
    """The audit table has exactly the difference between each version and the one before."""
    once(cli, audit(cli, path))
    expected, before = [], Counter()
    for version in range(DeltaTable(path).version() + 1):
        after = rows_at(path, version)
        for change, rows in [("delete", before - after), ("insert", after - before)]:
            expected += [(version, change, *row) for row in rows.elements()]
        before = after
    found = [(row["version"], row["change"], row["id"], row["v"]) for row in cli.json("read", "audit")]
    assert sorted(found) == sorted(expected)


def check_copy(cli, path):
    once(cli, pipeline(cli, {"delta": str(path)}, [{"name": "copy", "keys": ["id"]}]))
    assert Counter((row["id"], row["v"]) for row in cli.rows("copy")) == rows_at(path)


@pytest.mark.parametrize("partition_by", [None, ["part"]], ids=["plain", "partitioned"])
def test_every_operation_of_delta_rs_is_followed(cli, partition_by):
    path, rng = cli.cwd / "old", random.Random(SEED)

    def rows(ids):
        parts = ["a b/é", "c", None]
        rows = [{"id": key, "v": rng.randrange(2), "part": parts[key % 3], "tags": {"k": key}} for key in ids]
        return pyarrow.Table.from_pylist(rows, SCHEMA)

    def merge(table):
        merger = table.merge(rows(rng.sample(range(1600), 50)), "s.id = t.id", source_alias="s", target_alias="t")
        merger.when_matched_update_all().when_not_matched_insert_all().execute()

    operations = 2 * [
        merge,
        lambda table: write_deltalake(table, rows([2000 + table.version()]), mode="append"),
        lambda table: write_deltalake(table, rows(range(rng.randrange(9), 1500)), mode="overwrite"),
        lambda table: table.update({"v": "v + 1"}, predicate=f"id % 97 = {rng.randrange(97)}"),
        lambda table: table.delete(f"id % 89 = {rng.randrange(89)}"),
        lambda table: table.delete("part = 'c'"),
        lambda table: table.optimize.z_order(["v"]),
        lambda table: table.version() and table.restore(rng.randrange(table.version())),
        lambda table: table.create_checkpoint(),
        lambda table: check_copy(cli, path),
    ]
    write_deltalake(path, rows(range(1500)), partition_by=partition_by)
    check_copy(cli, path)
    for operation in rng.sample(operations, len(operations)):
        operation(DeltaTable(path))
    check_copy(cli, path)
    check_audit(cli, path)


def test_deletion_vectors_that_grow_and_shrink_are_deletes_and_inserts(cli):
    spec = {"name": "t", "keys": ["id"], "sequence_by": "v", "apply_as_deletes": "v = 9", "change_data_feed": False}
    cli.create(spec | {"schema": [{"name": name, "type": "long"} for name in ("id", "v")]})
    cli.apply("t", [{"id": key, "v": 1} for key in range(3000)])
    path = cli.location("t")
    check_copy(cli, path)
    cli.apply("t", [{"id": 5, "v": 2}, {"id": 1500, "v": 9}])
    cli.apply("t", [{"id": 5, "v": 3}, {"id": 2999, "v": 9}])
    check_copy(cli, path)
    cli.run("restore", "t", "--version", 2)
    cli.run("optimize", "t", "--full")
    cli.run("restore", "t", "--version", 3)
    check_copy(cli, path)
    check_audit(cli, path)


@pytest.mark.core
def test_equal_rows_are_counted(cli):
    for ids in [[1, 1, 1, 2], [1, 2, 2]]:
        write_deltalake(cli.cwd / "old", pyarrow.table({"id": ids, "v": ids}), mode="overwrite")
    check_audit(cli, cli.cwd / "old")


@pytest.mark.core
def test_a_rewrite_may_change_the_columns_and_the_feed_may_begin(cli):
    path = cli.cwd / "old"
    for columns in [{"id": [1, 2, 3]}, {"id": [1, 2], "a": [None, "x"]}, {"id": [2, 4], "b": [{"c": 1}, None]}]:
        table = pyarrow.table(columns | {"v": columns["id"]})
        write_deltalake(path, table, mode="overwrite", schema_mode="overwrite")
        check_copy(cli, path)
        assert cli.rows("copy") == table.to_pylist()
    for is_enabled in [True, False]:
        DeltaTable(path).alter.set_table_properties({"delta.enableChangeDataFeed": json.dumps(is_enabled)})
        DeltaTable(path).update({"id": "id + 2"})
    check_copy(cli, path)


def overwrite(path, **columns):
    write_deltalake(path, pyarrow.table(columns), mode="overwrite", schema_mode="overwrite")


def test_an_overwrite_with_other_types_replaces_the_values(cli):
    path = cli.cwd / "old"
    overwrite(path, id=[1, 2], v=[1.5, 2.5], code=["007", "n/a"], point=[{"x": 1, "y": 2}] * 2)
    check_copy(cli, path)
    overwrite(path, id=[1, 2], v=[1, 2], code=[7, None], point=[{"x": 1}] * 2)
    check_copy(cli, path)
    assert [(row["code"], row["point"].get("y")) for row in cli.rows("copy")] == [("7", None), (None, None)]


def test_a_key_whose_new_type_changes_its_values_stops_the_table(cli):
    path = cli.cwd / "old"
    overwrite(path, id=["01"], v=[1])
    check_copy(cli, path)
    overwrite(path, id=[1], v=[1])
    file = pipeline(cli, {"delta": str(path)}, [{"name": "copy", "keys": ["id"]}])
    assert "key column id changed its type" in cli.run("pipeline", "run", "-f", file, "--once", code=1).stderr
    assert cli.rows("copy") == [{"id": "01", "v": 1}]


@pytest.mark.parametrize("has_feed", ["false", "true"])
def test_a_merge_that_adds_a_column_and_replaces_the_id_is_followed(cli, has_feed):
    path = cli.cwd / "old"
    write_deltalake(path, pyarrow.table({"id": [1], "v": [1]}), configuration={"delta.enableChangeDataFeed": has_feed})
    check_copy(cli, path)
    for key, column in [(2, "a"), (3, "b")]:
        DeltaTable(path).update({"v": "v + 1"})
        rows = pyarrow.table({"id": [key], "v": [key], column: ["x"]})
        merger = DeltaTable(path).merge(rows, "s.id = t.id", source_alias="s", target_alias="t", merge_schema=True)
        merger.when_not_matched_insert_all().execute()
    check_copy(cli, path)
    assert [(row["a"], row["b"]) for row in cli.rows("copy")] == [(None, None), ("x", None), (None, "x")]
    DeltaTable(path).restore(0)
    check_copy(cli, path)
