"""Delta tables as sources."""

import shutil

import pyarrow
import pytest
from deltalake import DeltaTable, write_deltalake
from pipeline_events import once, pipeline

FEED = {"delta.enableChangeDataFeed": "true"}


def create_bronze(cli):
    schema = [{"name": name, "type": "long"} for name in ["id", "v"]]
    cli.create({"name": "bronze", "schema": schema, "keys": ["id"], "sequence_by": "v", "apply_as_deletes": "v = 99"})
    cli.apply("bronze", [{"id": 1, "v": 1}, {"id": 2, "v": 2}])


def test_apply_reads_the_snapshot_then_each_version_once(any_cli):
    cli = any_cli
    create_bronze(cli)
    cli.create({"name": "silver", "keys": ["id"], "source": {"format": "delta"}})
    assert cli.apply("silver", "bronze")["inserted"] == 2
    cli.apply("bronze", [{"id": 1, "v": 3}, {"id": 2, "v": 99}])
    result = cli.apply("silver", "bronze")
    assert (result["events"], result["updated"], result["deleted"]) == (2, 1, 1)
    assert cli.rows("silver") == [{"id": 1, "v": 3}]
    assert cli.json("optimize", "bronze", "--full")["version"] == 3
    again = cli.apply("silver", "bronze")
    assert (again["events"], again["version"]) == (0, result["version"])


def test_an_audit_table_keeps_every_change_and_plain_flat_rejects_updates(cli):
    create_bronze(cli)
    renames = {"columns": {"_change_type": "change", "_commit_version": "version"}}
    tables = [{"name": "audit", "source": renames}, {"name": "plain"}]
    file = pipeline(cli, {"delta": "bronze", "format": "flat"}, tables, defaults={"mode": "append"})
    once(cli, file)
    cli.apply("bronze", [{"id": 1, "v": 3}, {"id": 2, "v": 99}])
    for _ in range(2):
        assert once(cli, file, code=1)["plain"]["error"]["code"] == "APPEND_ONLY"
    assert sorted((row["version"], row["id"], row["v"], row["change"]) for row in cli.rows("audit")) == [
        (1, 1, 1, "insert"),
        (1, 2, 2, "insert"),
        (2, 1, 1, "update_preimage"),
        (2, 1, 3, "update_postimage"),
        (2, 2, 2, "delete"),
    ]


@pytest.mark.core
def test_another_engines_table_is_migrated_and_followed(cli):
    path = cli.cwd / "old table"
    first = pyarrow.table({"id": [1, 2, 3], "part": ["a b", "c", None], "tags": [["x"], [], None]})
    write_deltalake(path, first, partition_by=["part"], configuration=FEED)
    file = pipeline(cli, {"delta": str(path)}, [{"name": "copy", "keys": ["id"]}])

    def check():
        once(cli, file)
        source = DeltaTable(path).to_pyarrow_table(engine="datafusion").to_pylist()
        assert cli.rows("copy") == sorted(source, key=lambda row: row["id"])

    check()
    DeltaTable(path).update({"id": "10"}, predicate="id = 1")
    DeltaTable(path).delete("id = 2")
    write_deltalake(path, pyarrow.table({"id": [4], "part": ["a b"], "new": [1.5]}), mode="append", schema_mode="merge")
    check()
    assert DeltaTable(path).optimize.compact()["numFilesRemoved"] == 2
    assert once(cli, file)["copy"]["batches"] == 0
    write_deltalake(path, DeltaTable(path).to_pyarrow_table(engine="datafusion").slice(1), mode="overwrite")
    check()


def test_a_table_on_s3_is_a_source(cli, s3):
    write_deltalake(cli.cwd / "old", pyarrow.table({"id": [1, 2]}))
    for path in (cli.cwd / "old").rglob("*.*"):
        s3.put_object(Key=str(path.relative_to(cli.cwd)), Body=path.read_bytes())
    once(cli, pipeline(cli, {"delta": "s3://landing/old"}, [{"keys": ["id"]}]))
    assert cli.rows("old") == [{"id": 1}, {"id": 2}]


@pytest.mark.parametrize("configuration", [FEED, None], ids=["feed", "files"])
@pytest.mark.parametrize(("fault", "code"), [("log", "EXPIRED"), ("vacuum", "EXPIRED"), ("recreated", "SOURCE_RESET")])
def test_a_feed_with_a_gap_is_an_error_until_the_target_is_reloaded(cli, fault, code, configuration):
    path = cli.cwd / "old"
    write_deltalake(path, pyarrow.table({"id": [1]}), configuration=configuration)
    file = pipeline(cli, {"delta": "./old"}, [{"keys": ["id"]}])
    once(cli, file)
    if fault == "recreated":
        shutil.rmtree(path)
    for key in [2, 3]:
        write_deltalake(path, pyarrow.table({"id": [key]}), mode="overwrite")
    if fault == "vacuum":
        DeltaTable(path).vacuum(retention_hours=0, dry_run=False, enforce_retention_duration=False)
    if fault == "log":
        DeltaTable(path).create_checkpoint()
        for version in [0, 1]:
            (path / f"_delta_log/{version:020}.json").unlink()
    assert once(cli, file, code=1)["old"]["error"]["code"] == code
    assert cli.rows("old") == [{"id": 1}]
    cli.run("table", "drop", "old", "--yes")
    once(cli, file)
    assert cli.rows("old") == [{"id": 3}]


def test_a_migrated_table_switches_to_events_at_cutover(cli):
    create_bronze(cli)
    spec = {"name": "new", "keys": ["id"], "sequence_by": ["v", "n"]}
    cli.create(spec | {"source": {"format": "delta", "metadata_columns": {"commit_version": "n"}}})
    cli.apply("new", cli.location("bronze"))
    cli.apply("bronze", [{"id": 1, "v": 3}, {"id": 2, "v": 99}])
    cli.apply("new", cli.location("bronze"))
    cli.run("table", "alter", "new", "-f", cli.write("new.yaml", [spec]))
    cli.apply("new", [{"id": 1, "v": 2, "n": 7}, {"id": 3, "v": 1, "n": 8}])
    assert cli.rows("new", "--columns", "id,v") == [{"id": 1, "v": 3}, {"id": 3, "v": 1}]


def test_a_sequence_that_would_lose_deletes_is_an_error(cli):
    create_bronze(cli)
    cli.create({"name": "new", "keys": ["id"], "sequence_by": "v", "source": {"format": "delta"}})
    cli.apply("new", "bronze")
    cli.apply("bronze", [{"id": 1, "v": 3}])
    assert cli.apply("new", "bronze")["updated"] == 1
    cli.apply("bronze", [{"id": 2, "v": 99}])
    assert "commit_version" in cli.fails("apply", "new", "bronze", code=2)


@pytest.mark.parametrize("is_batched", [False, True])
def test_a_key_stays_while_the_source_has_a_row_of_it(cli, is_batched):
    path = cli.cwd / "old"
    write_deltalake(path, pyarrow.table({"id": [1, 2, 3, 4], "v": [10, 20, 30, 40]}), configuration=FEED)
    tables = [{"name": "copy"}, {"name": "history", "stored_as_scd_type": 2}]
    file = pipeline(cli, {"delta": "./old"}, tables, defaults={"keys": ["id"]})
    once(cli, file)
    write_deltalake(path, pyarrow.table({"id": [1, 2, 4], "v": [11, 21, 41]}), mode="append")
    for predicate in ["v in (10, 21, 30, 40)", "v = 41"]:
        if not is_batched:
            once(cli, file)
        DeltaTable(path).delete(predicate)
    once(cli, file)
    assert cli.rows("copy") == [{"id": 1, "v": 11}, {"id": 2, "v": 20}]
    ends = {row["v"]: row["__END_AT"] and row["__END_AT"]["_commit_version"] for row in cli.rows("history")}
    assert ends == {10: 1, 11: None, 20: None, 21: 3 if is_batched else 2, 30: 2, 40: 1, 41: 3}


@pytest.mark.parametrize(("first", "second", "count"), [([1, 2], [3], 0), ([1, 2], [2, 3], 1), ([1, 1], [3], 1)])
def test_a_mirror_warns_when_its_source_has_two_rows_of_a_key(cli, first, second, count):
    source = cli.cwd / "source"
    file = pipeline(cli, {"delta": str(source)}, [{"name": "t", "keys": ["id"]}])
    for version, keys in enumerate([first, second]):
        rows = pyarrow.table({"id": keys, "v": [version] * len(keys)})
        write_deltalake(source, rows, mode="append", configuration=FEED)
        once(cli, file)
    found = [(own["code"], own["count"]) for own in cli.json("table", "describe", "t")["warnings"]]
    assert found == [("DUPLICATE_SOURCE_KEY", count)] * count
