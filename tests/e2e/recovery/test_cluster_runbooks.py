"""The runbooks of docs/runbooks.md on a cluster of three."""

import json
import shutil

import grpc
import pytest
from recovery_support import spec, stop, up, values


class Cluster:
    def __init__(self, cli, serve, free_port, eventually):
        self.cwd, self.serve, self.eventually = cli.cwd, serve, eventually
        self.ports = [free_port() for _ in range(4)]
        self.nodes = {}
        for n in range(3):
            self.start(n)
        self.wait()
        self.nodes[0].create(spec())
        self.nodes[0].apply("t", [up(0, 1, "a")])

    def start(self, n, *args, lake="lake"):
        peers = ",".join(f"http://127.0.0.1:{port}" for port in self.ports[:3])
        args = ["--peers", peers, "--lake", self.cwd / lake, *args]
        self.nodes[n] = self.serve(*args, data=f"node{n}", port=self.ports[n], env={"TIDEGATE_LOG": "info"}, wait=False)
        return self.nodes[n]

    def status(self, n=0):
        return json.loads(self.nodes[n].run("cluster", "status", "-o", "json", code=None).stdout or "{}")

    def wait(self):
        def is_ready(n):
            nodes = self.status(n).get("nodes", [])
            return sum(node["state"] == "live" and "voter" in node["roles"] for node in nodes) == 3

        self.eventually(lambda: all(is_ready(n) for n in range(3)))

    def id(self, n):
        return next(node["node_id"] for node in self.status(n)["nodes"] if node["endpoint"] == self.nodes[n].endpoint)

    def roll_back(self, *numbers):
        stop(*(self.nodes[n] for n in numbers))
        for n in numbers:
            shutil.rmtree(self.cwd / f"node{n}")
            shutil.copytree(self.cwd / f"backup{n}", self.cwd / f"node{n}")
            self.start(n)
        self.wait()


@pytest.fixture
def cluster(cli, serve, free_port, eventually):
    return Cluster(cli, serve, free_port, eventually)


def test_restarting_all_nodes_and_restoring_backups(cluster):
    nodes = cluster.nodes
    stop(*nodes.values())
    for n in range(3):
        shutil.copytree(cluster.cwd / f"node{n}", cluster.cwd / f"backup{n}")
        cluster.start(n)
    cluster.wait()
    follower = next(n for n in range(3) if cluster.id(n) != cluster.status()["leader_node_id"])
    nodes[follower].apply("t", [up(1, 1, "a")])

    cluster.roll_back(follower)
    result = nodes[follower].apply("t", [up(2, 1, "a")], "--batch-id", "b")
    assert all(node.process.poll() is None for node in nodes.values())

    cluster.roll_back(0, 1, 2)
    assert nodes[0].json("batch", "show", "t", "b") == result
    nodes[1].apply("t", [up(3, 1, "a")])
    assert sorted(values(nodes[2])) == [0, 1, 2, 3]
    nodes[2].run("verify", "t", "--index")


def test_replacing_a_node(cluster):
    nodes, ids = cluster.nodes, [cluster.id(n) for n in range(3)]
    logs = "".join(node.log.read_text() for node in nodes.values())
    assert any(str(node_id) in logs for node_id in ids)
    assert not any(f"{int(node_id):016x}" in logs for node_id in ids)
    stop(nodes[2])
    nodes[0].apply("t", [up(1, 1, "a")])
    error = nodes[0].run("cluster", "remove", ids[1], code=None).stderr
    assert "would lose quorum" in error and str(ids[2]) in error

    nodes[0].run("cluster", "remove", ids[2])
    shutil.rmtree(cluster.cwd / "node2")
    cluster.start(2)
    cluster.wait()
    nodes[2].apply("t", [up(2, 1, "a")])
    assert sorted(values(nodes[1])) == [0, 1, 2]


def test_nodes_with_another_lake_or_protocol_do_not_join(cluster):
    def is_rejected(node):
        code, log = node.process.wait(60), node.log.read_text()
        node.log.unlink()
        return code != 0 and "uses a different lake" in log

    # A JoinRequest of protocol 1: a node id and an endpoint.
    endpoint = f"http://127.0.0.1:{cluster.ports[3]}".encode()
    with grpc.insecure_channel(f"127.0.0.1:{cluster.ports[0]}", [("grpc.enable_http_proxy", 0)]) as channel:
        join = channel.unary_unary("/tidegate.internal.v1.GroupService/Join")
        with pytest.raises(grpc.RpcError, match="expected cluster protocol version 3, found 1"):
            join(bytes([0x08, 7, 0x1A, len(endpoint)]) + endpoint)

    shutil.copytree(cluster.cwd / "lake", cluster.cwd / "copy")
    assert is_rejected(cluster.start(3, "--roles", "worker", lake="empty"))
    stop(cluster.nodes[2])
    assert is_rejected(cluster.start(2, lake="empty"))
    assert is_rejected(cluster.start(2, lake="copy"))
    shutil.rmtree(cluster.cwd / "node2")
    assert is_rejected(cluster.start(2, lake="empty"))
    cluster.nodes[0].apply("t", [up(1, 1, "a")])
    assert len(cluster.status()["nodes"]) == 3


def test_every_node_reports_a_failed_batch(cluster):
    first = cluster.nodes[0]
    first.fails("apply", "t", first.write("bad.jsonl", [up(None, 1, "a")]), "--batch-id", "bad")
    for node in cluster.nodes.values():
        shown = node.run("batch", "show", "t", "bad", "-o", "json", code=None)
        assert "NULL_KEY" in shown.stdout + shown.stderr
