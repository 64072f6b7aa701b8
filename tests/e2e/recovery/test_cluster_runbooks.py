"""The runbooks of docs/runbooks.md on a cluster of three."""

import shutil

import grpc
import pytest
from google.protobuf.wrappers_pb2 import UInt64Value
from recovery_support import spec, stop, up, values


@pytest.fixture
def cluster(start_cluster):
    started = start_cluster(env={"TIDEGATE_LOG": "info"})
    started.nodes[0].create(spec())
    started.nodes[0].apply("t", [up(0, 1, "a")])
    return started


def node_id(cluster, number):
    endpoint = cluster.nodes[number].endpoint
    return next(node["node_id"] for node in cluster.status(number)["nodes"] if node["endpoint"] == endpoint)


def roll_back(cluster, directory, *numbers):
    stop(*(cluster.nodes[n] for n in numbers))
    for n in numbers:
        shutil.rmtree(directory / f"node{n}")
        shutil.copytree(directory / f"backup{n}", directory / f"node{n}")
        cluster.start(n, wait=False)
    cluster.wait()


def test_restarting_all_nodes_and_restoring_backups(cluster, tmp_path):
    nodes = cluster.nodes
    stop(*nodes)
    for n in range(3):
        shutil.copytree(tmp_path / f"node{n}", tmp_path / f"backup{n}")
        cluster.start(n)
    cluster.wait()
    follower = next(n for n in range(3) if node_id(cluster, n) != cluster.status()["leader_node_id"])
    nodes[follower].apply("t", [up(1, 1, "a")])

    roll_back(cluster, tmp_path, follower)
    result = nodes[follower].apply("t", [up(2, 1, "a")], "--batch-id", "b")
    assert all(node.process.poll() is None for node in nodes)

    roll_back(cluster, tmp_path, 0, 1, 2)
    assert nodes[0].json("batch", "show", "t", "b") == result
    nodes[1].apply("t", [up(3, 1, "a")])
    assert sorted(values(nodes[2])) == [0, 1, 2, 3]
    nodes[2].run("verify", "t", "--index")


@pytest.mark.core
def test_a_node_with_an_empty_disk_replaces_its_voter(cluster, tmp_path, eventually):
    nodes = cluster.nodes
    lost = node_id(cluster, 2)
    stop(nodes[2])
    shutil.rmtree(tmp_path / "node2")
    cluster.start(2)
    eventually(lambda: lost not in [node["node_id"] for node in cluster.status()["nodes"]])
    eventually(lambda: cluster.status()["failure_tolerance"] == 1)

    # A plain gRPC client follows no redirect, so the followers must forward these calls.
    def is_served(port):
        with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            calls = [
                channel.unary_unary(f"/tidegate.v1.ClusterService/{method}").future(request)
                for method, request in [
                    ("UpgradeCluster", b""),
                    ("RemoveNode", UInt64Value(value=int(lost)).SerializeToString()),
                ]
            ]
            return all(call.code() == grpc.StatusCode.OK for call in calls)

    eventually(lambda: all(map(is_served, cluster.ports)))
    stop(nodes[0])
    eventually(lambda: cluster.status(1)["failure_tolerance"] == 0)
    nodes[2].apply("t", [up(1, 1, "a")])
    assert sorted(values(nodes[1])) == [0, 1]


def test_a_replaced_voter_cannot_start_from_its_old_disk(cluster, tmp_path, eventually):
    lost = node_id(cluster, 2)
    stop(cluster.nodes[2])
    old_disk = (tmp_path / "node2").rename(tmp_path / "old-disk")
    successor = cluster.start(2)
    eventually(lambda: lost not in [node["node_id"] for node in cluster.status()["nodes"]])
    successor.run("cluster", "remove", lost)
    stop(successor)
    shutil.rmtree(tmp_path / "node2")
    old_disk.rename(tmp_path / "node2")
    returned = cluster.start(2, wait=False)
    assert returned.process.wait(90) == 1
    assert "error[FENCED]" in returned.log.read_text()


def test_replacing_a_node(cluster, tmp_path):
    nodes, ids = cluster.nodes, [node_id(cluster, n) for n in range(3)]
    logs = "".join(node.log.read_text() for node in nodes)
    assert any(str(own) in logs for own in ids)
    assert not any(f"{int(own):016x}" in logs for own in ids)
    stop(nodes[2])
    nodes[0].apply("t", [up(1, 1, "a")])
    error = nodes[0].run("cluster", "remove", ids[1], code=None).stderr
    assert "would lose quorum" in error and str(ids[2]) in error

    nodes[0].run("cluster", "remove", ids[2])
    assert "NOT_FOUND" in nodes[0].run("cluster", "remove", ids[2], code=None).stderr
    shutil.rmtree(tmp_path / "node2")
    cluster.start(2)
    cluster.wait()
    nodes[2].apply("t", [up(2, 1, "a")])
    assert sorted(values(nodes[1])) == [0, 1, 2]


def test_nodes_with_another_lake_or_protocol_do_not_join(cluster, tmp_path, free_port):
    def is_rejected(node):
        code, log = node.process.wait(60), node.log.read_text()
        node.log.unlink()
        return code != 0 and "uses a different lake" in log

    # A JoinRequest without a protocol: a node id and an endpoint.
    endpoint = f"http://127.0.0.1:{free_port()}".encode()
    with grpc.insecure_channel(f"127.0.0.1:{cluster.ports[0]}", [("grpc.enable_http_proxy", 0)]) as channel:
        join = channel.unary_unary("/tidegate.internal.v1.GroupService/Join")
        with pytest.raises(grpc.RpcError, match="expected cluster protocol version .*, found 0"):
            join(bytes([0x08, 7, 0x1A, len(endpoint)]) + endpoint)

    shutil.copytree(tmp_path / "lake", tmp_path / "copy")
    assert is_rejected(cluster.start_worker("worker", lake="empty", wait=False))
    stop(cluster.nodes[2])
    assert is_rejected(cluster.start(2, lake="empty", wait=False))
    assert is_rejected(cluster.start(2, lake="copy", wait=False))
    shutil.rmtree(tmp_path / "node2")
    assert is_rejected(cluster.start(2, lake="empty", wait=False))
    cluster.nodes[0].apply("t", [up(1, 1, "a")])
    assert len(cluster.status()["nodes"]) == 3


def test_every_node_reports_a_failed_batch(cluster):
    first = cluster.nodes[0]
    first.fails("apply", "t", first.write("bad.jsonl", [up(None, 1, "a")]), "--batch-id", "bad")
    for node in cluster.nodes:
        shown = node.run("batch", "show", "t", "bad", "-o", "json", code=None)
        assert "NULL_KEY" in shown.stdout + shown.stderr
