"""Readiness, metrics, logs, and errors that point at their cause."""

import json

import grpc
import pyarrow
import pytest
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from operations_rig import EVENT, Rig, kill, spec, status
from pyarrow import flight

SERVING, NOT_SERVING = b"\x08\x01", b"\x08\x02"


@pytest.fixture
def rig(request):
    return Rig(request)


def grpc_health(rig, node):
    trust = grpc.ssl_channel_credentials(rig.authority.path.read_bytes())
    with grpc.secure_channel(f"127.0.0.1:{node.port}", trust) as channel:
        return channel.unary_unary("/grpc.health.v1.Health/Check")(b"")


def test_every_health_signal_reports_a_lost_quorum(rig, eventually):
    *voters, worker = rig.cluster(voters=2, workers=1)
    follower, leader = sorted(voters, key=lambda node: rig.metrics(node)["tidegate_raft_is_leader"])
    assert grpc_health(rig, leader) == SERVING
    header = leader.run("cluster", "status").stdout.splitlines()[2]
    assert header.split() == ["node_id", "endpoint", "state", "roles", "version"]
    kill(follower)
    for node in (leader, worker):
        eventually(lambda node=node: rig.fetch(node, "/readyz") == (503, "no quorum\n"))
        assert grpc_health(rig, node) == NOT_SERVING
        assert rig.fetch(node, "/healthz")[0] == 200
        assert rig.metrics(node)["tidegate_ready"] == 0
    assert leader.json("cluster", "status", code=4)["problems"] == ["no quorum"]

    nodes = [leader, worker, rig.node(follower.port, **follower.config)]
    eventually(lambda: all(map(rig.is_ready, nodes)))
    for node in nodes:
        node.process.terminate()
    for node in nodes:
        assert node.process.wait() == 0
        assert "drain timed out" not in node.log.read_text()


def test_a_dead_worker_stays_listed_until_it_is_removed(rig, eventually):
    node, killed, stopped = rig.cluster(voters=1, workers=2)

    def workers():
        return [(other["endpoint"], other["state"]) for other in status(node)["nodes"][1:]]

    kill(killed)
    stopped.process.terminate()
    eventually(lambda: workers() == [(killed.endpoint, "dead")])
    kill(node)
    node = rig.node(node.port, **node.config)
    eventually(lambda: rig.is_ready(node))
    assert workers() == [(killed.endpoint, "dead")]
    node_id = status(node)["nodes"][1]["node_id"]
    assert rig.metrics(node)[f'tidegate_node_up{{node="{node_id}",address="{killed.endpoint}"}}'] == 0
    node.run("cluster", "remove", node_id)
    assert workers() == []


def test_a_node_without_its_lake_is_not_ready(rig, eventually):
    node = rig.node(lake=rig.directory / "lake")
    node.create(spec("orders"))
    (rig.directory / "lake").rename(rig.directory / "unmounted")
    eventually(lambda: rig.fetch(node, "/readyz") == (503, "the lake is unreachable\n"))
    assert "the lake is unreachable" in node.fails("cluster", "status", code=4)
    (rig.directory / "unmounted").rename(rig.directory / "lake")
    eventually(lambda: rig.is_ready(node))


@pytest.mark.core
def test_each_commit_and_failure_is_counted_and_logged_once(rig):
    node = rig.node(env={"TIDEGATE_LOG_FORMAT": "json"})
    node.create(spec("orders", on_invalid="fail"))
    for extra in (["--dry-run"], [], []):
        node.apply("orders", [EVENT, EVENT | {"id": 2}], "--batch-id", "first", *extra)
    node.fails("apply", "orders", node.write("bad.jsonl", [EVENT | {"id": None}]), "--batch-id", "bad")
    expected = {
        'tidegate_batches_total{table="orders",outcome="committed"}': 1,
        'tidegate_batches_total{table="orders",outcome="failed"}': 1,
        'tidegate_events_total{table="orders",outcome="inserted"}': 2,
        'tidegate_batch_phase_seconds_count{phase="commit"}': 1,
        'tidegate_table_rows{table="orders"}': 2,
        "tidegate_scrape_complete": 1,
    }
    metrics = rig.metrics(node)
    assert {series: metrics.get(series) for series in expected} == expected
    lines = [json.loads(line) for line in node.log.read_text().splitlines() if "tidegate::commit" in line]
    assert [(line["message"], line.get("batch_id"), line.get("version", line.get("code"))) for line in lines] == [
        ("committed", None, 0),
        ("committed", "first", 1),
        ("batch failed", "bad", "NULL_KEY"),
    ]


def test_the_compaction_backlog_grows_until_a_table_is_optimized(rig):
    node, series = rig.node(), 'tidegate_compaction_backlog_files{table="orders"}'
    node.create(spec("orders", maintenance="manual"))
    for key in range(100):
        node.apply("orders", [EVENT | {"id": key}])
        if rig.metrics(node)[series]:
            break
    assert rig.metrics(node)[series] == key + 1
    node.run("optimize", "orders")
    assert rig.metrics(node)[series] == 0


def test_a_drop_is_logged_without_authentication_and_without_colour(rig):
    node = rig.node(env={"TIDEGATE_LOG": "error"})
    node.create(spec("orders"))
    node.run("table", "drop", "--yes", "orders")
    assert 'DropTable" object="orders"' in node.log.read_text()
    assert "\x1b" not in node.log.read_text()


def test_generic_clients_get_usable_errors(rig):
    node = rig.node(limits={"flight_message_bytes": "64KiB"})
    node.create(spec("orders"))
    with grpc.insecure_channel(f"127.0.0.1:{node.port}") as channel:
        file = ProtoReflectionDescriptorDatabase(channel).FindFileContainingSymbol("google.rpc.ErrorInfo")
        assert file.package == "google.rpc"
    rows = pyarrow.Table.from_pylist([EVENT | {"note": "x" * 100_000}])
    with flight.connect(f"grpc://127.0.0.1:{node.port}") as client:
        with pytest.raises(pyarrow.ArrowInvalid, match="limits.flight_message_bytes"):
            writer, _ = client.do_put(flight.FlightDescriptor.for_path("orders"), rows.schema)
            writer.write_table(rows)
            writer.close()
