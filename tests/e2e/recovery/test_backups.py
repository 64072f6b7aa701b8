"""Metadata that is stale, lost or of an unknown format (docs/runbooks.md)."""

import json
import shutil
import signal

import deltalake
import pyarrow
import pytest
from recovery_support import Log, hinted, spec, stop, up, values


@pytest.fixture(autouse=True)
def separate_lake(cli):
    cli.env["TIDEGATE_LAKE"] = str(cli.cwd / "lake")


def back_up(cli):
    shutil.copytree(cli.cwd / "data", cli.cwd / "backup")


def roll_back(cli):
    shutil.rmtree(cli.cwd / "data")
    shutil.copytree(cli.cwd / "backup", cli.cwd / "data")


def statuses(report):
    return {entry["location"]: entry["status"] for entry in report}


@pytest.mark.parametrize("log_expires", [False, True])
def test_a_restored_backup_catches_up(cli, log_expires):
    short = {"deleted_file_retention": "0s", "log_retention": "0s", "checkpoint": {"commits": 1}}
    cli.create(spec(**(short if log_expires else {})))
    back_up(cli)
    results = [cli.apply("t", [up(n, 1, "a")], "--batch-id", f"b{n}") for n in (1, 2, 3)]
    cli.run("vacuum", "t")
    assert Log(cli).path(1).exists() != log_expires
    cli.create(spec("later"))
    roll_back(cli)

    assert cli.apply("t", "batch-3.jsonl", "--batch-id", "b3") == results[2] | {"repeated": True}
    cli.apply("t", [up(4, 1, "a")])
    cli.run("vacuum", "t")
    assert sorted(values(cli)) == [1, 2, 3, 4]
    cli.run("verify", "t", "--index")

    roll_back(cli)
    assert statuses(cli.json("recover")) == {"later": "adopted", "t": "updated"}


def test_a_copy_deletes_no_files_of_a_table_that_the_original_has_written(cli):
    cli.create(spec(deleted_file_retention="0s", maintenance="manual"))
    cli.apply("t", [up(1, 1, "a")])
    back_up(cli)
    cli.apply("t", [up(1, 2, "b")])
    files, copy = set((cli.cwd / "lake").rglob("*")), ("--local", "backup")
    for command in [
        ("vacuum", "t", "--dry-run"),
        ("vacuum", "t"),
        ("erase", "t", "--key", 1),
        ("table", "hide", "t", "--exclude", "v"),
        ("sql", "DROP TABLE t"),
        ("sql", "CREATE OR REPLACE TABLE t (id INT)"),
        ("table", "drop", "t", "--yes"),
    ]:
        refusal = cli.fails(*copy, *command)
        assert "FOREIGN_REWRITE" in refusal and "version 2" in refusal, command
    forget, release = hinted(refusal)
    cli.run(*copy, *forget, "--yes")
    assert files <= set((cli.cwd / "lake").rglob("*")) and values(cli) == {1: "b"}

    # A restored backup looks the same, and continues as the hint says.
    shutil.rmtree(cli.cwd / "backup")
    back_up(cli)
    cli.apply("t", [up(2, 1, "c")])
    roll_back(cli)
    cli.fails("vacuum", "t")
    cli.run(*release)
    cli.run("vacuum", "t")
    assert values(cli) == {1: "b", 2: "c"}
    cli.run("table", "drop", "t", "--yes")


def test_a_disk_snapshot_taken_during_a_batch_loses_no_file(cli, serve):
    node = serve(data="data")
    node.create(spec())
    events = cli.write("load.jsonl", [up(n, 1, "a") for n in range(50_000)])
    node.apply("t", events, "--batch-id", "load", "--no-wait")
    while not any((cli.cwd / "lake/t").glob("*.parquet")):
        assert node.process.poll() is None
    node.process.send_signal(signal.SIGSTOP)
    back_up(cli)
    node.process.send_signal(signal.SIGCONT)
    node.apply("t", events, "--batch-id", "load")
    stop(node)
    roll_back(cli)
    for key in (-1, -2):
        node = serve(data="data")
        node.apply("t", [up(key, 1, "a")])
        stop(node)
    assert cli.json("verify", "t", "--index")["rows"] == 50_002


def test_stale_metadata_does_not_drop_a_recreated_table(cli):
    cli.create(spec())
    back_up(cli)
    cli.run("table", "drop", "t", "--yes")
    cli.create(spec())
    cli.apply("t", [up(1, 1, "new")])
    roll_back(cli)
    [entry] = cli.json("recover", code=1)
    assert entry["status"] == "failed" and hinted(entry["error"])
    cli.run("table", "drop", "t", "--yes")
    cli.run("recover")
    assert values(cli) == {1: "new"}


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.core
def test_one_command_recovers_a_lake(cli, serve, is_served):
    for table in [spec("t"), spec("nested", location="sales/eu/nested"), spec("broken")]:
        cli.create(table)
    result = cli.apply("nested", [up(1, 1, "a")], "--batch-id", "b")
    deltalake.write_deltalake(cli.cwd / "lake/theirs", pyarrow.table({"id": [1]}))
    commit = Log(cli, "broken").path(0)
    intact = commit.read_bytes()
    commit.write_text("{")
    shutil.rmtree(cli.cwd / "data")
    node = serve() if is_served else cli

    expected = {"broken": "failed", "sales/eu/nested": "adopted", "t": "adopted", "theirs": "skipped"}
    assert statuses(node.json("recover", code=1)) == expected
    commit.write_bytes(intact)
    assert list(statuses(node.json("recover")).values()) == ["adopted", "current", "current", "skipped"]
    assert node.apply("nested", "batch-1.jsonl", "--batch-id", "b")["version"] == result["version"]


def test_a_single_node_rejects_an_empty_mount_point(cli, serve):
    node = serve()
    node.create(spec())
    stop(node)
    (cli.cwd / "lake").rename(cli.cwd / "unmounted")
    node = serve(wait=False)
    assert node.process.wait(60) != 0
    assert "mounted" in node.log.read_text()


def test_data_of_a_later_format_is_rejected(cli):
    cli.create(spec())
    domain = {"domain": "tidegate.format", "configuration": '{"version": 7}', "removed": False}
    Log(cli).commit("UPGRADE", {"domainMetadata": domain})
    expected = "expected format version 2 or earlier, found 7"
    assert expected in cli.run("table", "adopt", "t", "--local", "other", code=None).stderr
    catalog = cli.cwd / "data/raft/catalog.json"
    catalog.write_text(json.dumps(json.loads(catalog.read_text()) | {"format": 7}))
    assert "expected format version 1 or earlier, found 7" in cli.run("read", "t", code=None).stderr
