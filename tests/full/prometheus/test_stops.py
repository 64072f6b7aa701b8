"""Each way in which a pipeline can stop fires a shipped alert. The rules wait seconds instead of minutes."""

import json
import os

import pytest
from confluent_kafka import Producer
from operations_rig import EVENT, Rig, kill, spec, start_pipeline
from prometheus_rig import hastened, prometheus


@pytest.fixture
def rig(request):
    return Rig(request)


@pytest.fixture
def templates(repo):
    return repo / "deploy/monitoring"


def start_files(node, name, settle="2s"):
    """Starts a pipeline that feeds `NAME.items` from its own directory, and returns the directory."""
    items = node.write(f"landing/{name}/items/1.jsonl", [EVENT]).parent
    source = {"format": "flat", "path": str(items.parent), "settle": settle}
    start_pipeline(node, None, name=name, source=source, tables=[{"match": "*", "name": name + ".{table}"}])
    return items


def start_kafka(node, name, broker, **properties):
    source = {"format": "flat", "kafka": {"brokers": [broker], "topics": ["items"], "properties": properties}}
    start_pipeline(node, None, name=name, source=source, tables=[{"name": f"{name}.items"}])


def status(node, name):
    return node.json("pipeline", "status", name)


def pipeline_alerts(server, name):
    alerts = server.get("alerts")["alerts"]
    return {own["labels"]["alertname"] for own in alerts if own["labels"].get("pipeline") == name} - {
        "TidegatePipelineIdle"
    }


def test_a_pipeline_that_stops_on_a_healthy_node(rig, templates, eventually):
    (landing := rig.directory / "landing").mkdir()
    node = rig.node(auth=rig.auth, tls=rig.tls, sources={"directories": [landing]})
    names = ("healthy", "invalid", "paused", "dropped", "quarantined")
    items = {name: start_files(node, name) for name in names}
    waiting = start_files(node, "waiting", settle="1h")
    os.utime(waiting / "1.jsonl", (0, 0))
    with prometheus(rig, templates, [node], hastened) as server:
        eventually(lambda: server.query("tidegate_table_rows") == [1] * 6)
        eventually(lambda: not any(pipeline_alerts(server, name) for name in names))

        node.write(items["invalid"] / "2.jsonl", [EVENT | {"id": None}])
        node.write(waiting / "2.jsonl", [EVENT])
        node.run("pipeline", "pause", "paused")
        node.run("pipeline", "drop", "dropped")
        start_kafka(node, "unreachable", f"127.0.0.1:{rig.free_port()}")
        start_kafka(node, "secretless", f"127.0.0.1:{rig.free_port()}", **{"client.id": "env:ABSENT_SECRET"})
        log = rig.directory / node.location("quarantined.items") / "_delta_log"
        actions = [json.loads(line) for line in (log / f"{0:020}.json").read_text().splitlines()]
        [metadata] = [action["metaData"] for action in actions if "metaData" in action]
        metadata["configuration"]["delta.appendOnly"] = "true"
        node.write(log / f"{len(list(log.glob('0*.json'))):020}.json", [{"metaData": metadata}])
        node.write(items["quarantined"] / "2.jsonl", [EVENT | {"id": 2}])

        for name in ("invalid", "unreachable", "secretless"):
            server.expect("PipelineFailing", pipeline=name)
        server.expect("PipelinePaused", pipeline="paused")
        server.expect("PipelineRemoved", pipeline="dropped")
        server.expect("PipelineLagging", pipeline="waiting")
        server.expect("TableQuarantined", table="quarantined.items")
        server.expect("PipelineIdle", pipeline="healthy")
        assert pipeline_alerts(server, "healthy") == set()

        node.run("pipeline", "resume", "paused")
        (items["invalid"] / "2.jsonl").unlink()
        node.write(items["healthy"] / "2.jsonl", [EVENT | {"id": 2}])
        server.expect_end("PipelineIdle", pipeline="healthy")
        server.expect_end("PipelinePaused")
        server.expect_end("PipelineFailing", pipeline="invalid")


def test_a_pipeline_whose_cluster_fails(rig, templates, eventually):
    (landing := rig.directory / "landing").mkdir()
    nodes = rig.cluster(voters=3, sources={"directories": [landing]})
    start_files(nodes[0], "shop")
    eventually(lambda: status(nodes[0], "shop")["state"] == "running")
    with prometheus(rig, templates, nodes, hastened) as server:
        eventually(lambda: server.query("tidegate_pipeline_owner"))
        owner_id = status(nodes[0], "shop")["owner"]
        [owner] = [node for node in nodes if node.json("cluster", "status")["node_id"] == owner_id]
        first, second = [node for node in nodes if node is not owner]
        kill(owner)
        server.expect("NodeDown", instance=owner.http.removeprefix("https://"))
        server.expect("MemberDead", node=str(owner_id))
        eventually(lambda: server.query(f'tidegate_pipeline_owner{{node!="{owner_id}"}}'))
        eventually(lambda: not pipeline_alerts(server, "shop"))

        (rig.directory / "lake").rename(rig.directory / "unmounted")
        server.expect("LakeUnreachable")
        kill(first)
        server.expect("NoQuorum")
        kill(second)
        server.expect("NoLeader")
        assert not server.firing("PipelineRemoved")


def test_a_leader_that_cannot_read_a_table(rig, templates, eventually):
    node = rig.node(auth=rig.auth, tls=rig.tls)
    node.create(spec("orders"))
    node.apply("orders", [EVENT])
    commit = rig.directory / node.location("orders") / f"_delta_log/{1:020}.json"
    kill(node)
    commit.write_text("corrupt")
    node = rig.node(node.port, **node.config)
    with prometheus(rig, templates, [node], hastened) as server:
        server.expect("ScrapeIncomplete")
    assert json.loads(rig.fetch(node, "/api/tables")[1])["tables"][0]["state"] in ("unreadable", "quarantined")


def test_a_prometheus_without_targets(rig, templates):
    with prometheus(rig, templates, [], hastened) as server:
        server.expect("NotScraped")


@pytest.mark.timeout(30 * 60)
def test_a_pipeline_that_hangs(rig, templates, eventually):
    """Reading a secret from a pipe without a writer blocks, as a read from a dead network mount does."""
    kafka = Producer({"test.mock.num.brokers": 1, "log_level": 0})
    (broker,) = kafka.list_topics(timeout=30).brokers.values()
    kafka.produce("items", value=json.dumps(EVENT))
    assert kafka.flush(60) == 0
    node, secret = rig.node(auth=rig.auth, tls=rig.tls), rig.cli.write("secret", "tidegate")
    settings = {"broker": f"{broker.host}:{broker.port}", "client.id": f"file:{secret}"}
    start_kafka(node, "hung", **settings)
    eventually(lambda: [table["lag_events"] for table in status(node, "hung")["tables"]] == [0])
    kill(node)
    secret.unlink()
    os.mkfifo(secret)
    node = rig.node(node.port, **node.config)
    with prometheus(rig, templates, [node], hastened) as server:
        eventually(lambda: server.query('tidegate_pipeline_state{pipeline="hung", state="running"}'))
        start_kafka(node, "never", **settings)
        server.expect("PipelineNotRunning", pipeline="never")
        server.expect("PipelineFailing", seconds=20 * 60, pipeline="hung")
        assert "TIMED_OUT" in status(node, "hung")["error"]
