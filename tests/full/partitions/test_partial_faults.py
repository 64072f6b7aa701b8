"""Commits resume while a partial fault lasts, with default timeouts, and the table stays exact."""

import json
from contextlib import ExitStack

import pytest
from chart_cluster import ChartCluster
from modeled_table import ModeledTable
from pod_network import POD_SUBNET

THREE_LIVE = ["live"] * 3


@pytest.fixture
def cluster(repo, cli, eventually):
    with ExitStack() as stack:
        cluster = ChartCluster(stack, repo, cli, eventually)
        yield cluster
        for pod in cluster.pods:
            _, liveness, _ = pod.machine.probes
            assert pod.process.returncode is not None or pod.passes(liveness)
            assert all(json.loads(line) for line in pod.log.read_text().splitlines())


def test_a_leader_restarts_at_an_address_that_dns_does_not_know(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    leader, *followers = cluster.leader_first()
    # Until it is back, the followers cannot elect one of themselves.
    cluster.cut(followers[0], followers[1:])
    leader.kill()
    stale = leader.host
    leader.host = cluster.network.add_host()
    leader.start()
    cluster.eventually(leader.is_ready)
    cluster.network.heal()
    cluster.network.drop(f"to {stale.address}")
    table.check_progress(followers)
    cluster.wait_for_warning("BROKEN_LINK", leader)

    cluster.network.names[leader.machine.host] = leader.host.address
    cluster.wait_until_ready()
    table.commit([leader])
    table.check_rows()


def test_nobody_can_call_the_leader(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    leader, *followers = cluster.leader_first()
    cluster.network.drop(f"from {POD_SUBNET} to {leader.host.address} ipproto tcp dport 7420")
    table.check_progress(followers)
    cluster.eventually(lambda: all(pod.is_ready() for pod in followers + cluster.workers))
    cluster.wait_for_warning("BROKEN_LINK", leader)
    table.check_rows()


def test_a_lost_disk_does_not_weaken_the_quorum(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    emptied, stopped, other = cluster.leader_first()
    emptied.restart_with_empty_volume()
    table.check_progress([stopped, other])
    cluster.wait_until_ready()
    cluster.eventually(lambda: cluster.states("voter") == THREE_LIVE, seconds=20)
    cluster.eventually(lambda: cluster.status()["failure_tolerance"] == 1)
    cluster.eventually(lambda: cluster.run_hook().returncode == 0)

    stopped.kill()
    table.check_progress([emptied, other])
    cluster.eventually(lambda: cluster.status()["failure_tolerance"] == 0)
    table.check_rows()


def test_the_leader_is_cut_from_the_workers(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    leader, follower, _ = cluster.leader_first()
    cluster.cut(leader, cluster.workers)
    # The first batches may finish before the leader misses the heartbeats.
    table.check_progress([follower])
    cluster.wait_for_warning("BROKEN_LINK", leader, cluster.workers[0])
    table.check_progress([follower])
    table.check_progress([follower], rows=21)
    table.check_rows()


def test_two_workers_are_cut_from_each_other(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    cluster.cut(cluster.workers[0], cluster.workers[1:])
    table.check_progress(cluster.metas, as_job=True, rows=2000)
    cluster.wait_for_warning("BROKEN_LINK", *cluster.workers)
    table.check_rows()


def test_a_coordinator_is_cut_from_the_workers(cluster):
    cluster.start()
    table = ModeledTable(cluster, change_data_feed=True, ties="later_batch")
    leader, coordinator, _ = cluster.leader_first()
    cluster.cut(coordinator, cluster.workers)
    table.check_progress([coordinator], as_job=True)
    table.check_repeat([coordinator])
    table.check_progress([leader])
    table.check_progress([coordinator, leader])
    table.check_rows()


def test_dns_answers_take_five_seconds(cluster):
    cluster.start()
    table = ModeledTable(cluster)
    cluster.network.dns_delay = 5
    for worker in cluster.workers:
        worker.kill()
        worker.start()
    table.check_progress(cluster.metas)
    cluster.wait_until_ready()

    leader, *followers = cluster.leader_first()
    leader.kill()
    table.check_progress(followers)
    leader.start()
    cluster.wait_until_ready()
    table.commit([leader])
    table.check_rows()


def test_a_worker_is_cut_from_the_store(cluster):
    cluster.start(on_s3=True)
    table = ModeledTable(cluster)
    # Only one of the workers writes a small batch, and either may be that one.
    for worker in cluster.workers:
        worker.reaches_store.clear()
        table.check_progress(cluster.metas)
        cluster.wait_for_warning("STORE_UNREACHABLE", worker)
        worker.reaches_store.set()
        cluster.wait_until_ready()
        cluster.eventually(lambda: not cluster.status()["warnings"])
    table.check_rows()


@pytest.mark.parametrize("role", ["coordinator", "leader"])
def test_a_metadata_node_is_cut_from_the_store(cluster, role):
    cluster.start(on_s3=True)
    table = ModeledTable(cluster)
    leader, follower, _ = cluster.leader_first()
    pod = leader if role == "leader" else follower
    affected_first = sorted(cluster.metas, key=lambda other: other is not pod)
    pod.reaches_store.clear()
    table.check_progress(affected_first, as_job=role == "coordinator")
    cluster.eventually(lambda: not pod.is_ready())
    table.check_progress(affected_first, as_job=role != "coordinator")
    cluster.wait_for_warning("STORE_UNREACHABLE", pod)
    cluster.result(affected_first, "sql", "DELETE FROM t WHERE id = -1")

    # The requests that were held arrive late.
    pod.reaches_store.set()
    cluster.wait_until_ready()
    table.commit(affected_first)
    table.check_rows()


def test_round_trips_of_200_ms_cause_a_warning(cluster):
    cluster.start()
    cluster.network.delay(0.2)
    cluster.eventually(lambda: "cluster.heartbeat: 400ms" in cluster.wait_for_warning("SLOW_LINK")["hint"])


def test_round_trips_of_200_ms_cause_no_election_with_the_documented_timers(cluster):
    cluster.network.delay(0.2)
    cluster.start(heartbeat="400ms", election="2400ms", node_timeout="5s")
    table = ModeledTable(cluster)
    term = cluster.status()["term"]
    for pod in cluster.metas:
        table.commit([pod])
    assert cluster.status()["term"] == term

    leader, *followers = cluster.leader_first()
    leader.kill()
    table.commit(followers)
    table.check_rows()
