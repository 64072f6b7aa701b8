"""`table hide` removes a stored column's values from every file."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest
from erasure_rig import KINDS, People, files_below, holders
from hidden_rig import HIDDEN, MARKER, SECRET, debezium, hashed, leaks, person, stored

PLAIN = {"name": "t", "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"}
HIDE = ["table", "hide", "t", "--mask", "email=hash", "--exclude", "ssn", "--mask-secret", "env:MASK"]


@pytest.fixture(autouse=True)
def secret(cli) -> None:
    cli.env["MASK"] = SECRET


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_table_keeps_its_rows_and_loses_the_values(cli, kind: str) -> None:
    people = People(cli, kind).load()
    expected = [row | {"note": row["note"] and hashed(row["note"])} for row in people.rows()]
    for row in expected:
        del row["n"]
    receipt = cli.json("table", "hide", kind, "--mask", "note=hash", "--exclude", "n", "--mask-secret", "env:MASK")
    assert (receipt["columns"], receipt["search"]["findings"]) == (["n", "note"], [])
    assert people.rows() == sorted(expected, key=repr)
    people.replay(first_version=10)
    assert people.rows() == sorted(expected, key=repr)
    assert holders([key[::-1] for key in people.ids], files_below(cli.cwd / "data")) == []
    cli.run("verify", kind)


@pytest.mark.core
def test_an_edited_spec_names_the_command_and_rejects_stay_replayable(any_cli) -> None:
    cli = any_cli
    cli.create(PLAIN | {"expectations": [{"name": "low", "expect": "id < 9", "on_violation": "quarantine"}]})
    cli.apply("t", [person(1), person(9)])
    cli.apply("t", cli.write("cut.jsonl", f'{json.dumps(person(2))}\n{{"ssn": "{MARKER}\n'))
    alter = ["table", "alter", "t", "-f", cli.write("t.json", json.dumps(PLAIN | HIDDEN))]
    assert shlex.split(re.search("`tidegate (.*?)`", cli.fails(*alter, code=2))[1]) == HIDE
    assert cli.json(*HIDE, "--dry-run")["versions_lost"] == [0, 2]
    assert cli.rows("t")[0] == person(1)
    receipt = cli.json(*HIDE)
    assert leaks(cli) == []
    cli.run(*alter)
    cli.run("rejects", "replay", "t")
    assert cli.json(*HIDE)["files_deleted"] == 0
    assert len(cli.rows("t", "--version", receipt["oldest_version"])) == 2
    assert cli.rows("t") == [stored(person(key)) for key in (1, 2, 9)]


def test_a_misspelled_name_or_a_key_keeps_every_version(cli) -> None:
    cli.create(PLAIN)
    cli.apply("t", [person(1)])
    assert "keys uses it" in cli.fails("table", "hide", "t", "--exclude", "id", code=None)
    assert "type string" in cli.fails("table", "hide", "t", "--mask", "n=hash", code=None)
    assert "MASK_UNUSED" in cli.run("table", "hide", "t", "--exclude", "snn").stderr
    assert cli.rows("t", "--version", 1) == [person(1)]


def test_a_job_continues_after_its_consumer_has_read_the_change(cli) -> None:
    cli.create(PLAIN | {"change_data_feed": True})
    cli.apply("t", [person(1)])
    pipeline = {"name": "p", "source": {"delta": "t"}, "tables": [{"name": "copy"}]}
    run = ["pipeline", "run", "-f", cli.write("p.json", json.dumps(pipeline)), "--once"]
    cli.run(*run)
    assert "CONSUMER_BEHIND" in cli.fails(*HIDE, code=None)
    cli.run(*run)
    assert [table["table"] for table in cli.json(*HIDE, code=1)["downstream"]] == ["copy"]
    cli.run("table", "hide", "copy", "--derived")
    cli.apply("t", [person(2)])
    cli.run(*run)
    assert cli.rows("copy") == cli.rows("t") == [stored(person(1)), stored(person(2))]
    assert leaks(cli) == []


def test_a_key_change_takes_the_masked_value_of_a_row_that_was_deleted_before(cli) -> None:
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "debezium"}})
    cli.apply("t", [debezium(person(1))])
    cli.apply("t", [debezium({"id": 1}, 2, op="d")])
    cli.run(*HIDE)
    cli.apply("t", [debezium(person(2, email="__debezium_unavailable_value"), 2)])
    assert cli.rows("t") == [stored(person(1, id=2))]
    assert leaks(cli) == []


def test_a_stray_copy_of_a_file_fails_the_job(cli) -> None:
    cli.create(PLAIN)
    cli.apply("t", [person(1)])
    [file] = Path(cli.location("t")).glob("*.parquet")
    stray = Path(shutil.copy(file, file.with_name("_backup.parquet")))
    assert stray.name in cli.fails(*HIDE, code=None)
    stray.unlink()
    cli.run(*HIDE)
    assert leaks(cli) == []


def test_a_column_that_a_restore_undid_is_removed(cli) -> None:
    cli.create(PLAIN)
    cli.apply("t", [{"id": 1, "seq": 1}])
    cli.apply("t", [person(2)])
    cli.run("restore", "t", "--version", 1)
    assert cli.json(*HIDE)["matched"]
    cli.apply("t", [person(3)])
    assert leaks(cli) == []


def test_a_view_is_refreshed_and_cleaned(cli) -> None:
    cli.create(PLAIN)
    cli.apply("t", [person(1)])
    cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT id, email FROM t")
    cli.run(*HIDE)
    assert cli.json("read", "v") == [{"id": 1, "email": stored(person(1))["email"]}]
    cli.run("table", "hide", "v", "--derived")
    assert leaks(cli) == []


def test_a_replacement_cannot_store_a_hidden_column_again(cli) -> None:
    replace = "CREATE OR REPLACE TABLE t AS SELECT 1 AS id, 'a' AS ssn"
    cli.run("sql", replace)
    cli.run("table", "hide", "t", "--mask", "ssn=null")
    assert "hidden column ssn" in cli.fails("sql", replace, code=None)
    assert cli.json("read", "t") == [{"id": 1, "ssn": None}]
