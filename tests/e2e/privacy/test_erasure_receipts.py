"""An erasure finds a person wherever a table has them, and its receipt says what it did not reach."""

import json
from pathlib import Path

import pytest
import tidegate
from erasure_rig import codes, files_below, holders

COLUMNS = {"id": "string", "seq": "long", "email": "string", "plan": "string", "n": "long"}
NAMES = ["ann-key", "bob-key", "eve-key"]


def people(cli, **fields):
    schema = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
    spec = {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"}
    cli.create(spec | {"apply_as_deletes": "n = -1", "maintenance": "manual"} | fields)
    cli.apply("t", [{"id": name, "seq": 5, "email": f"{name[:3]}@old", "plan": "free"} for name in NAMES])


def ids(cli):
    return [row["id"] for row in cli.rows("t")]


def stored(cli, *markers):
    return holders(markers, files_below(cli.cwd / "data"))


def test_a_request_without_a_match_keeps_every_version_and_records_its_keys(any_cli):
    cli = any_cli
    people(cli, iceberg=True)
    assert "NOT_FOUND" in cli.fails("erase", "t", "--key", "ANN-KEY", "--require-match", code=None)
    assert cli.json("erase", "t", "--key", "ANN-KEY", "--dry-run")["versions_lost"] == []
    assert codes(cli.json("erase", "t", "--where", "email = 'nobody'")) == ["ERASURE_UNMATCHED"]
    assert cli.json("table", "describe", "t")["version"] == 1

    done = cli.run("erase", "t", "--key", "ANN-KEY", "-o", "json")
    receipt = json.loads(Path(json.loads(done.stdout)["receipt"]).read_text())
    assert (receipt["matched"], receipt["keys_unmatched"], codes(receipt)) == (False, 1, ["ERASURE_UNMATCHED"])
    assert "ERASURE_UNMATCHED" in done.stderr
    cli.run("restore", "t", "--version", 1)
    cli.apply("t", [{"id": "ANN-KEY", "seq": 4}])
    assert (ids(cli), cli.json("verify", "t", "--erased")["keys"]) == (NAMES, 1)

    partly = cli.json("erase", "t", "--key", "ANN-KEY", "--key", "ann-key", "--require-match")
    assert (partly["rows_deleted"], partly["keys_unmatched"], codes(partly)) == (1, 1, ["ERASURE_UNMATCHED"])
    again = cli.json("erase", "t", "--key", "ann-key")
    assert (again["matched"], again["keys_unmatched"]) == (False, 0)


@pytest.mark.parametrize("selection", [["--key", "ann-key"], ["--where", "mail = 'ann@old'"]])
@pytest.mark.core
def test_a_row_that_only_an_earlier_version_has_is_a_match(cli, selection):
    people(cli, apply_as_truncates="n = -2")
    cli.apply("t", [{"id": "all", "seq": 6, "n": -2}])
    cli.run("table", "alter", "t", "--rename-column", "email", "mail")
    assert codes(cli.json("erase", "t", *selection, "--require-match")) == []
    assert stored(cli, "ann-key", "ann@old") == []


def test_earlier_versions_are_searched_after_a_change_of_type(cli):
    cli.run("sql", "CREATE TABLE t (id STRING PRIMARY KEY, c STRING); INSERT INTO t VALUES ('7', '42'), ('x', 'abc')")
    cli.run("sql", "CREATE OR REPLACE TABLE t (id INT PRIMARY KEY, c INT); INSERT INTO t VALUES (1, 5)")
    for selection in (["--where", "c = 999"], ["--key", 999]):
        assert not cli.json("erase", "t", *selection)["matched"]
    for selection in (["--where", "c = 42"], ["--key", 7]):
        assert cli.json("erase", "t", *selection, "--dry-run")["matched"]


def test_a_key_that_only_the_log_or_the_index_has_is_a_match(cli):
    people(cli, apply_as_truncates="n = -2")
    cli.apply("t", [{"id": "all", "seq": 6, "n": -2}])
    [file] = Path(cli.location("t")).glob("*.parquet")
    file.unlink()
    cli.run("erase", "t", "--key", "ann-key", "--require-match")
    assert stored(cli, "ann-key") == []


def test_a_condition_takes_the_plain_values_of_a_hashed_column(cli):
    cli.env["MASK"] = "0123456789abcdef"
    people(cli, mask={"email": "hash", "plan": "null"}, mask_secret="env:MASK")
    cli.apply("t", [{"seq": 6, "email": "ann@old"}])
    for condition in ["email LIKE 'ann%'", "lower(email) = 'ann@old'", "plan = 'free'"]:
        assert "is masked" in cli.run("erase", "t", "--where", condition, code=1).stderr
    receipt = cli.json("erase", "t", "--where", f"EMAIL IN ('ann@old', '{cli.rows('t')[1]['email']}')")
    assert (ids(cli), receipt["rejects_deleted"], codes(receipt)) == (["eve-key"], 1, [])


@pytest.mark.parametrize(
    "fields", [{}, {"stored_as_scd_type": 2, "track_history_column_list": ["plan"]}], ids=["current", "untracked"]
)
def test_a_former_value_selects_the_key_that_it_identifies(cli, fields):
    people(cli, **fields)
    cli.apply("t", [{"id": "ann-key", "seq": 6, "email": "ann@new", "plan": "free"}])
    cli.run("optimize", "t", "--full")
    assert codes(cli.json("erase", "t", "--where", "email = 'ann@old'")) == []
    assert (ids(cli), stored(cli, "ann-key", "ann@old", "ann@new")) == (NAMES[1:], [])


def test_a_former_value_that_identifies_nobody_warns_and_keeps_the_row(cli):
    people(cli)
    cli.apply("t", [{"id": "ann-key", "seq": 6, "email": "ann@old", "plan": "closed"}])
    cli.apply("t", [{"id": "ann-key", "seq": 7, "email": "ann@new", "plan": "free"}])
    for condition in ["plan = 'closed'", "email LIKE 'ann@o%'"]:
        cost = cli.json("erase", "t", "--where", condition, "--dry-run")
        assert (cost["keys"], codes(cost)) == (0, ["ERASURE_INCOMPLETE"])
    cli.apply("t", [{"id": "bob-key", "seq": 8, "email": "ann@old"}])
    assert codes(cli.json("erase", "t", "--where", "email = 'ann@old'", code=1)) == ["ERASURE_INCOMPLETE"]
    assert ids(cli) == ["ann-key", "eve-key"]


def test_a_condition_reaches_tombstones(cli):
    people(cli)
    cli.apply("t", [{"id": key, "seq": 6, "n": -1} for key in ["ann-key", "only-deleted", "other"]])
    assert not cli.json("erase", "t", "--where", "email IS NULL")["matched"]
    assert cli.json("erase", "t", "--where", "email = 'ann@old' OR id = 'only-deleted'")["keys"] == 2
    assert stored(cli, "ann-key", "only-deleted") == []
    assert cli.json("explain", "t", "--key", "other")["state"] == "tombstone"


def test_a_reject_without_a_key_is_reported_and_erased_by_a_condition(cli):
    people(cli)
    events = [{"id": None, "seq": 6, "email": "ann@old"}, {"id": "bob-key", "seq": "x", "email": "bob@old"}]
    cli.apply("t", events)
    assert codes(cli.json("erase", "t", "--key", "ann-key", code=1)) == ["REJECTS_NOT_MATCHED"]
    assert "REJECTS_NOT_MATCHED" in codes(cli.json("erase", "t", "--where", "plan = 'other'", code=1))
    receipt = cli.json("erase", "t", "--where", "email LIKE 'ann@%'")
    assert (receipt["rejects_deleted"], codes(receipt), len(cli.json("rejects", "t"))) == (1, [], 1)
    cli.apply("t", events, "--batch-id", "replay")
    assert stored(cli, "ann@old") == []


def test_a_condition_erases_the_malformed_rejects_of_an_append_table(cli):
    schema = [{"name": "email", "type": "string"}, {"name": "n", "type": "long"}]
    cli.create({"name": "t", "schema": schema, "mode": "append", "on_invalid": "quarantine"})
    cli.apply("t", cli.write("a.csv", "email,n\neve@old,1\nann@old,many\nann@old,1,extra\nbob@old,many\n"))
    assert cli.json("erase", "t", "--where", "email = 'ann@old'")["rejects_deleted"] == 2
    assert stored(cli, "ann@old") == []


def test_a_value_in_the_watermark_is_reported_until_a_repetition_can_remove_it(cli):
    people(cli, sequence_by=["seq", "email"])
    assert codes(cli.json("erase", "t", "--key", "ann-key")) == []
    for _ in range(2):
        assert "ERASURE_INCOMPLETE" in codes(cli.json("erase", "t", "--key", "eve-key", code=1))
    cli.apply("t", [{"id": "bob-key", "seq": 6, "email": "bob@new"}])
    assert codes(cli.json("erase", "t", "--key", "eve-key")) == []
    assert stored(cli, "eve@old") == []


def test_the_search_lists_returned_keys(cli):
    people(cli)
    receipt = cli.json("erase", "t", "--key", "ann-key")
    cli.apply("t", [{"id": "ann-key", "seq": 6}])
    done = cli.run("verify", "t", "--erased", "-o", "json")
    assert json.loads(done.stdout)["returned"] == receipt["hashes"]
    assert "ERASED_KEY_RETURNED" in done.stderr


def test_a_node_reports_the_files_of_a_spark_writer_and_keeps_checkpointing(cli, serve):
    for table in ("t", "other"):
        cli.write(f"landing/spark/{table}/spark-{'0' * 32}.batch.parquet", "ann-key")
    cli.write("landing/a/b/c/file.csv", "id")
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd / "landing")})
    people(node)
    with tidegate.connect(node.endpoint) as lake:
        for dry_run in (True, False):
            with pytest.raises(tidegate.TidegateError, match="no version has a match"):
                lake.erase("t", ["typo"], require_match=True, dry_run=dry_run)
        receipt = lake.erase("t", ["ann-key"], require_match=True, allow_remains=True)
    assert receipt["sources_partly_searched"] == [f"{cli.cwd}/landing/"]
    [warning] = receipt["warnings"]
    assert str(cli.cwd / "landing/spark/t") in warning["message"]
    for seq in (6, 7, 8):
        node.apply("t", [{"id": "bob-key", "seq": seq}])
    assert "maintenance failed" not in node.log.read_text()


def test_the_uploads_of_a_lost_node_are_reported_and_deleted_once_it_is_removed(start_cluster):
    nodes = start_cluster().nodes
    cli = nodes[0]
    people(cli)
    members = cli.json("cluster", "status")["nodes"]
    [lost] = [node["node_id"] for node in members if node["endpoint"] == nodes[2].endpoint]
    nodes[2].process.kill()
    for name in ("0", ".tidegate-tmp-1"):
        cli.write(f"lake/.uploads/{lost}-1f/{name}", "ann-key")
    receipt = cli.json("erase", "t", "--key", "ann-key")
    assert (receipt["nodes_pending"], codes(receipt)) == ([lost], ["ERASURE_UNVERIFIED"])
    cli.run("cluster", "remove", lost)
    receipt = cli.json("erase", "t", "--key", "ann-key")
    assert (receipt["nodes_pending"], codes(receipt)) == ([], ["ERASURE_UNMATCHED"])
    assert holders(["ann-key"], files_below(cli.cwd / "lake")) == []
