"""The owners of key ranges answer the lookups that precede a merge."""

import pytest
from range_streams import RangeCluster, Stream

pytestmark = [pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning"), pytest.mark.background_work]


@pytest.fixture
def cluster(start_cluster, eventually, tmp_path):
    return RangeCluster(start_cluster, eventually, tmp_path, bytes_per_worker="512B")


@pytest.mark.core
def test_the_purge_horizon_is_the_highest_of_all_owners(cluster, eventually):
    cluster.load(Stream(tombstone_retention="1s"))
    cluster.apply([{"id": key, "seq": seq, "op": "D"} for key, seq in [(-50, 500), (10, 700), (69, 600)]])

    def upsert(seq):
        return cluster.apply([{"id": -50, "seq": seq, "op": "U", "part": 0, "v": "again"}])

    eventually(lambda: upsert(1).quarantined == 1)
    assert upsert(700).quarantined == 1
    assert upsert(701).inserted == 1


def test_stored_rows_show_that_a_hidden_column_was_swapped(cluster, tmp_path):
    path = tmp_path / "secret"
    path.write_text("a secret that is long enough for a mask")
    spec = {"name": "t", "keys": ["id"], "sequence_by": "seq", "mask": {"code": "hash"}, "mask_secret": f"file:{path}"}
    cluster.client.create_table(spec)
    rows = [{"id": key, "seq": 1, "code": f"hidden{key}", "note": f"public{key}"} for key in range(120)]
    cluster.apply(rows)
    cluster.wait_for_ranges()
    swapped = [row | {"seq": 2, "code": row["note"], "note": row["code"]} for row in rows[::10]]
    assert "--allow-column note" in cluster.node.fails("apply", "t", cluster.node.write("swap.jsonl", swapped), code=2)
