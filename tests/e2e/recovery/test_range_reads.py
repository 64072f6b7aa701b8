"""The owners of key ranges answer reads by key."""

import collections
import signal

import pytest
from range_streams import RangeCluster, Stream

pytestmark = [pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning"), pytest.mark.background_work]


@pytest.fixture
def cluster(start_cluster, eventually, tmp_path):
    return RangeCluster(start_cluster, eventually, tmp_path, log="info,tidegate_cluster::worker=debug")


def check_lookup(cluster, stream):
    keys = [stream.key_of(number) for number in reversed(range(stream.keys + 5))]
    found = cluster.client.get_rows("t", keys, columns=stream.columns)
    rows = found.rows.to_pylist()
    assert collections.Counter(tuple(row.values()) for row in rows) == stream.rows()
    present = [key for key in keys if key not in found.missing_keys]
    assert [{name: row[name] for name in keys[0]} for row in rows] == present


def answers(cluster):
    return [worker.log.read_text().count("looked up keys") for worker in cluster.workers]


@pytest.mark.parametrize("keys", [pytest.param("ascending", marks=pytest.mark.core), "composite"])
def test_owners_answer_and_a_lost_one_costs_only_time(cluster, keys):
    stream = Stream(keys)
    cluster.load(stream)
    cluster.follow(stream, 1)
    check_lookup(cluster, stream)
    assert sum(map(bool, answers(cluster))) > 1

    for worker, fault in zip(cluster.workers, [signal.SIGKILL, signal.SIGSTOP, signal.SIGKILL], strict=True):
        worker.process.send_signal(fault)
        check_lookup(cluster, stream)
    assert "failed to read the key index" not in cluster.node.log.read_text()


def test_owners_locate_the_rows_of_a_filter(cluster):
    cluster.load(Stream())
    assert [row["id"] for row in cluster.node.rows("t", "--where", "id IN (-50, 69)")] == [-50, 69]
    before = sum(answers(cluster))
    assert cluster.node.json("sql", "SELECT id FROM t WHERE id = 7") == [{"id": 7}]
    assert 0 < before < sum(answers(cluster))


def test_an_erased_or_hidden_value_is_not_served_from_a_cache(cluster):
    stream = Stream()
    cluster.load(stream)
    check_lookup(cluster, stream)
    cluster.client.erase("t", [7])
    cluster.node.run("table", "hide", "t", "--mask", "v=null")
    found = cluster.client.get_rows("t", [7, 8], columns=["id", "v"])
    assert (found.rows.to_pylist(), found.missing_keys) == ([{"id": 8, "v": None}], [7])
