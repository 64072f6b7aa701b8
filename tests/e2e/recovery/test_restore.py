"""`tidegate restore`."""

import pytest
from recovery_support import Log, delete, spec, up, values


@pytest.mark.parametrize("feed", [True, "inferred"])
def test_corrected_events_apply_after_a_restore(any_cli, other_readers, feed):
    cli = any_cli
    cli.create(spec(change_data_feed=feed))
    good = cli.write("good.jsonl", [up(1, 1, "a"), up(2, 1, "b"), up(3, 1, "c"), delete(4, 5)])
    cli.apply("t", good, "--batch-id", "good")
    cli.apply("t", [up(1, 900, "bad"), delete(2, 900), up(4, 900, "bad")], "--batch-id", "daily")
    cli.run("optimize", "t", "--full")

    version = cli.json("restore", "t", "--version", 1)["version"]

    assert cli.rows("t") == cli.rows("t", "--version", 1)
    for rows in other_readers(cli.location("t")).values():
        assert sorted(row["v"] for row in rows) == ["a", "b", "c"]
    changes = cli.json("changes", "t", "--from", version)
    assert sorted((row["id"], row["_change_type"], row["v"]) for row in changes) == [
        (1, "update_postimage", "a"),
        (1, "update_preimage", "bad"),
        (2, "insert", "b"),
        (4, "delete", "bad"),
    ]
    assert "NOT_FOUND" in cli.fails("batch", "show", "t", "daily")
    assert cli.apply("t", good, "--batch-id", "good")["version"] == 1
    fixed = cli.apply("t", [up(1, 6, "A"), up(2, 6, "B"), up(4, 4, "late")], "--batch-id", "daily")
    assert (fixed["version"], fixed["watermark"]) == (version + 1, 6)
    assert values(cli) == {1: "A", 2: "B", 3: "c"}
    cli.run("verify", "t", "--index")

    cli.run("restore", "t", "--version", 2)
    assert values(cli) == {1: "bad", 3: "c", 4: "bad"}
    assert cli.json("batch", "show", "t", "daily")["version"] == 2


@pytest.mark.core
def test_inferred_columns_are_undone(cli):
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq", "partition_by": ["op"], "change_data_feed": True})
    cli.apply("t", [up(1, 1, "a")])
    cli.apply("t", [up(1, 2, "b") | {"junk": 1}])
    cli.run("restore", "t", "--version", 1)
    assert cli.rows("t") == [up(1, 1, "a")]
    cli.run("restore", "t", "--version", 0)
    cli.apply("t", [up("key", 1, 7)])
    assert cli.rows("t") == [up("key", 1, 7)]


def test_an_append_table_accepts_undone_records_again(cli):
    cli.create({"name": "t", "mode": "append"})
    cli.apply("t", [{"id": 1, "v": "a"}])
    second = cli.write("second.jsonl", [{"id": 2, "v": "b"}])
    cli.apply("t", second)
    cli.run("restore", "t", "--version", 1)
    assert cli.apply("t", second)["version"] == 4
    assert len(cli.rows("t")) == 2


def test_vacuum_keeps_restored_files_and_expired_versions_are_rejected(cli):
    cli.create(spec(deleted_file_retention="0s", maintenance="manual"))
    cli.apply("t", [up(1, 1, "a"), delete(2, 1)])
    cli.apply("t", [up(1, 2, "b")])
    cli.run("restore", "t", "--version", 1)
    assert cli.json("vacuum", "t")["files"] > 0
    assert "EXPIRED" in cli.fails("restore", "t", "--version", 2)
    assert "INVALID_VERSION" in cli.run("restore", "t", "--version", 9, code=None).stderr
    assert (Log(cli).head(), values(cli)) == (3, {1: "a"})
    cli.run("verify", "t", "--index")


@pytest.mark.core
def test_history_is_rewound(cli):
    for name in ("t", "expected"):
        cli.create(spec(name, stored_as_scd_type=2, change_data_feed=True))
        cli.apply(name, [up(1, 1, "a"), up(1, 5, "b"), delete(2, 5)])
    cli.apply("t", [up(1, 3, "bad"), delete(1, 9), up(2, 9, "bad")])
    cli.run("restore", "t", "--version", 1)
    for name in ("t", "expected"):
        cli.apply(name, [up(1, 2, "c"), up(1, 7, "d"), up(2, 1, "e")])
    assert cli.rows("t") == cli.rows("expected")
    cli.run("verify", "t", "--index")
