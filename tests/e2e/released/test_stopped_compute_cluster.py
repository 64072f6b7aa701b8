"""A stopped cluster of release 0.8.0, with three metadata nodes and a compute node, continues. Never regenerate it.

`orders` got the keys 1 to 3 in the batch b1, and b2 deleted the key 2 at sequence 5. The view `revenue` sums its totals
by region, and `page` sorts the rows after an `OFFSET`. `exports` got the keys 1 and 2 from CSV files, after its
operator had acknowledged the stops NULL_AS_TEXT in the column `note`, and COLUMN_SPLIT from `city` to `town`. The
paused mirror `shop` follows `items`, and has halted `audit` with the keys 1 and 2, because its source was truncated.
"""

import tarfile
from pathlib import Path

import pytest

# The stored Raft membership fixes the ports.
PORTS, COMPUTE_PORT = [17451, 17452, 17453], 17454
COMPUTE_ID = 16076823893542053082


def assert_batches_and_views_continue(node):
    assert node.apply("orders", "2.csv", "--batch-id", "b2")["version"] == 2
    node.apply("orders", node.write("3.csv", "id,seq,op,region,total\n1,6,U,north,50\n2,4,U,south,21\n"))
    assert [(row["id"], row["total"]) for row in node.rows("orders")] == [(1, 50), (3, 30)]

    done = node.run("sql", "REFRESH MATERIALIZED VIEW revenue; REFRESH MATERIALIZED VIEW page")
    assert "revenue was refreshed incrementally" in done.stdout + done.stderr
    assert node.rows("revenue") == [{"region": "north", "total": 80}]
    assert node.rows("page") == [{"id": 1}]


def assert_only_the_cause_that_describes_the_source_stays_accepted(node):
    node.apply("exports", node.write("null.csv", "id,seq,note,town\n3,1,\\N,x\n"))
    renamed = node.write("renamed.csv", "id,seq,note,place\n4,1,\\N,x\n")
    assert "COLUMN_SPLIT" in node.fails("apply", "exports", renamed)
    assert [row["id"] for row in node.rows("exports")] == [1, 2, 3]


def assert_the_table_stays_halted(node):
    tables = {row["table"]: row for row in node.json("pipeline", "status", "shop")["source_tables"]}
    assert [tables[name]["state"] for name in ("shop.audit", "shop.items")] == ["failed", "following"]
    assert "tidegate pipeline recopy shop --table shop.audit" in tables["shop.audit"]["remedy"]
    assert node.rows("shop.audit") == [{"id": 1}, {"id": 2}]


@pytest.mark.core
def test_the_whole_upgrade_keeps_members_tables_and_stops(cli, start_cluster):
    with tarfile.open(Path(__file__).parent / "format-4/cluster-0.8.0.tar.xz") as archive:
        archive.extractall(cli.cwd)
    cluster = start_cluster(ports=PORTS, roles=dict.fromkeys(range(3), "meta,coordinator"))
    compute = cluster.start_compute("compute", port=COMPUTE_PORT)
    assert cluster.compute_nodes() == {compute.endpoint: COMPUTE_ID}

    node = cluster.nodes[0]
    assert (cluster.status()["protocol"], cluster.upgrade()) == (12, 13)
    assert_batches_and_views_continue(node)
    assert_the_table_stays_halted(node)
    assert_only_the_cause_that_describes_the_source_stays_accepted(node)
