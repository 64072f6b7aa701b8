"""A long log is checkpointed exactly, and a new worker does not replay it."""

from pathlib import Path

import deltalake
import pyarrow
import pytest
from support.aged_table import AgedTable
from support.long_log import LongLog


@pytest.mark.core
def test_a_checkpoint_has_the_latest_unexpired_remove_of_each_file(cli):
    table = LongLog(cli, checkpointed=10_000, committed=5_000)
    cli.apply("t", table.rows[-1:])
    assert table.check_next_checkpoint() == 14_400
    assert cli.rows("t") == table.rows


def test_a_checkpoint_protects_each_object_once_from_the_vacuum_of_delta_rs(cli):
    table = AgedTable(cli, partition_by=["part"])
    assert table.count_removes() <= len(table.objects)
    feed = cli.json("changes", "t", "--from", 1)
    deltalake.DeltaTable(table.location).vacuum(dry_run=False, full=True)
    table.assert_only_the_orphan_is_gone()

    assert cli.json("changes", "t", "--from", 1) == feed
    for version, expected in table.versions.items():
        query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(table.location, version=version))
        rows = pyarrow.table(query.execute("SELECT id, seq FROM t ORDER BY id").read_all()).to_pylist()
        assert [tuple(row.values()) for row in rows] == expected


def test_a_new_worker_gets_the_snapshot_from_the_coordinator(start_cluster, other_readers):
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env={"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1"})
    node = cluster.nodes[0]
    node.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    first_worker = cluster.start_worker("first")
    cluster.wait(workers=1)
    for seq in (1, 2, 3):
        node.apply("t", [{"id": key, "seq": seq} for key in range(seq, 6)])
    first_worker.process.terminate()
    first_worker.process.wait()

    # This commit makes the log long, and would fail a replay.
    commit = Path(node.location("t")) / f"_delta_log/{1:020}.json"
    original = commit.read_bytes()
    commit.write_bytes(b"invalid\n" * (3 << 20))
    worker = cluster.start_worker("second", env={"TIDEGATE_LOG": "tidegate_cluster=info"})
    cluster.wait(workers=1)
    node.apply("t", [{"id": key, "seq": 4} for key in (4, 5)])
    assert "received the table's snapshot" in worker.log.read_text()

    commit.write_bytes(original)
    for rows in other_readers(node.location("t"), polars=False).values():
        assert sorted((row["id"], row["seq"]) for row in rows) == [(1, 1), (2, 2), (3, 3), (4, 4), (5, 4)]
    node.run("verify", "t", "--index")
