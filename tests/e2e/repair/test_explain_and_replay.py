"""`explain`, `rejects replay` and the limits on rejects."""

import pytest


def spec(value_type="long", **options):
    columns = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "v", "type": value_type}]
    return {"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": columns, "on_invalid": "quarantine", **options}


def alter(cli, new):
    cli.run("table", "alter", "t", "-f", cli.write("spec.json", [new]))


@pytest.mark.parametrize("scd", [1, 2])
def test_explain_finds_the_writing_batch_after_compaction(any_cli, scd):
    any_cli.create(spec(apply_as_deletes="v < 0", stored_as_scd_type=scd))
    any_cli.apply("t", [{"id": n, "seq": 1, "v": 1} for n in (1, 2, 3)], "--batch-id", "load")
    any_cli.apply("t", [{"id": 2, "seq": 5, "v": 2}], "--batch-id", "update")
    any_cli.apply("t", [{"id": 3, "seq": 6, "v": -1}], "--batch-id", "delete")
    any_cli.apply("t", [{"id": 9, "seq": 7, "v": 1, "added": "x"}])
    any_cli.run("optimize", "t", "--full")
    found = [any_cli.json("explain", "t", "--key", key) for key in ('{"id": 1}', "[2]", "3", "4")]
    assert [(key["state"], key["sequence"], key["version"], key["batch_id"]) for key in found] == [
        ("row", 1, 1, "load"),
        ("row", 5, 2, "update"),
        ("tombstone", 6, 3, "delete"),
        ("absent", None, None, None),
    ]
    assert found[1]["row"]["v"] == 2
    assert "values for id" in any_cli.fails("explain", "t", "--key", '{"di": 1}', code=2)


@pytest.mark.core
def test_replay_applies_fixed_events_once(any_cli):
    any_cli.create(spec("byte"))
    any_cli.apply("t", any_cli.write("a.csv", "id,seq,v\n1,1,1\n2,1,300\n3,1,300\n4,1,text\n"))
    any_cli.apply("t", any_cli.write("b.jsonl", '{"id":3,"seq":2,"v":5}\n{"id":5,"seq":}\n'))
    alter(any_cli, spec("long"))
    assert any_cli.json("rejects", "replay", "t", "--dry-run")["inserted"] == 1
    result = any_cli.json("rejects", "replay", "t")
    assert (result["events"], result["inserted"], result["late"], result["quarantined"]) == (3, 1, 1, 1)
    assert [row["v"] for row in any_cli.rows("t")] == [1, 300, 5]
    assert any_cli.json("rejects", "replay", "t")["events"] == 1
    left = [(row["source_file"], row["source_row"]) for row in any_cli.json("rejects", "t")]
    assert left == [("b.jsonl", 2), ("a.csv", 4)]


def test_replay_does_not_double_an_append_table(cli):
    options = {"mode": "append", "keys": [], "sequence_by": None}
    cli.create(spec("byte", **options))
    cli.apply("t", [{"v": 1}, {"v": 300}, {"v": 300}])
    alter(cli, spec("long", **options))
    assert [cli.json("rejects", "replay", "t")["events"] for _ in range(2)] == [2, 0]
    assert sorted(row["v"] for row in cli.rows("t")) == [1, 300, 300]
    assert cli.json("rejects", "t") == []


def test_replay_keeps_debezium_operations_and_order(cli):
    def event(op, key, lsn, value):
        row = {"before" if op == "d" else "after": {"id": key, "v": value}}
        return {"op": op, **row, "source": {"connector": "postgresql", "lsn": lsn}}

    options = {"sequence_by": None, "source": {"format": "debezium"}}
    cli.create(spec("byte", **options))
    cli.apply("t", [event("c", 1, 1, 1), event("u", 1, 2, 300), event("c", 2, 3, 300), event("d", 2, 4, None)])
    alter(cli, spec("long", **options))
    cli.run("rejects", "replay", "t")
    assert [(row["id"], row["v"]) for row in cli.rows("t")] == [(1, 300)]


@pytest.mark.parametrize("limit", [{"max_rejects": 1}, {"max_reject_fraction": 0.5}])
def test_too_many_rejects_fail_the_batch(cli, limit):
    cli.create(spec(**limit))
    events = [{"id": 1, "seq": 1}, {"id": 2}, {"id": 3}]
    assert "TOO_MANY_REJECTS" in cli.fails("apply", "t", cli.write("a.jsonl", events))
    assert cli.json("table", "describe", "t")["version"] == 0
    assert cli.apply("t", events[:2])["quarantined"] == 1


@pytest.mark.core
def test_explain_skips_a_batch_that_was_undone(cli):
    cli.create(spec())
    for seq in (1, 2, 3):
        cli.apply("t", [{"id": 1, "seq": seq}])
    cli.run("restore", "t", "--version", 2)
    version = cli.apply("t", [{"id": 1, "seq": 3}])["version"]
    cli.run("optimize", "t", "--full")
    assert cli.json("explain", "t", "--key", 1)["version"] == version
