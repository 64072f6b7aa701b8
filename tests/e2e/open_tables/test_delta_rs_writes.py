"""What happens when delta-rs writes or vacuums a table, as the manual describes it."""

from pathlib import Path

import pyarrow
import pytest
from deltalake import DeltaTable, write_deltalake

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}
VACUUM = {"retention_hours": 0, "enforce_retention_duration": False, "dry_run": False, "full": True}


def event(key, seq, n):
    return {"id": key, "seq": seq, "part": "a", "n": n}


def create_with_vector(cli, **fields):
    cli.create(SPEC | fields)
    cli.apply("t", [event(key, 2, key) for key in (1, 2, 3)])
    cli.apply("t", [event(1, 3, 10)])
    return DeltaTable(cli.location("t"))


def values(cli):
    """The values by key, on which Tidegate and delta-rs must agree."""
    theirs = DeltaTable(cli.location("t")).to_pyarrow_table(engine="datafusion").to_pylist()
    own = sorted((row["id"], row["n"]) for row in cli.json("read", "t"))
    assert sorted((row["id"], row["n"]) for row in theirs) == own
    return own


@pytest.mark.core
def test_changes_to_a_partitioned_table_are_reconciled(cli):
    table = create_with_vector(cli, partition_by=["part"])
    table.delete("id = 2")
    table.update({"n": "30"}, predicate="id = 3")
    write_deltalake(table, pyarrow.Table.from_pylist([event(4, 9, 4)]), mode="append")
    table.optimize.compact()
    # The older events lose to the tombstone and the update. An inserted row has the lowest sequence.
    cli.apply("t", [event(key, 1, 0) for key in (2, 3, 4)])
    assert values(cli) == [(1, 10), (3, 30), (4, 0)]


def test_a_clustered_table_is_rejected(cli):
    table = create_with_vector(cli)
    with pytest.raises(Exception, match="ClusteredTable"):
        table.delete("id = 2")
    assert values(cli) == [(1, 10), (2, 2), (3, 3)]


@pytest.mark.parametrize(
    "fields",
    [
        {"keys": ["id"], "mode": "insert_only"},
        {"keys": ["id"], "sequence_by": "seq", "stored_as_scd_type": 0},
        {"mode": "append"},
    ],
)
def test_a_delete_quarantines_a_table_without_tombstones(cli, fields):
    cli.create({"name": "t", "partition_by": ["part"]} | fields)
    version = cli.apply("t", [event(key, 1, key) for key in (1, 2)])["version"]
    DeltaTable(cli.location("t")).delete("id = 2")
    events = cli.write("more.jsonl", [event(3, 1, 3)])
    assert "FOREIGN_REWRITE" in cli.run("apply", "t", events, code=None).stderr
    cli.run("restore", "t", "--version", version)
    cli.run("apply", "t", events)
    assert values(cli) == [(1, 1), (2, 2), (3, 3)]


def test_a_full_vacuum_keeps_live_deletion_vectors_but_not_iceberg_metadata(cli):
    create_with_vector(cli, partition_by=["part"], iceberg=True)
    cli.apply("t", [event(2, 3, 20)])
    location = Path(cli.location("t"))
    assert len(list(location.glob("deletion_vector_*"))) == 2
    DeltaTable(location).vacuum(**VACUUM)
    assert len(list(location.glob("deletion_vector_*"))) == 1
    assert not list(location.glob("metadata/*"))
    assert values(cli) == [(1, 10), (2, 20), (3, 3)]
    cli.apply("t", [event(3, 3, 30)])
    assert (location / "metadata/version-hint.text").exists()
