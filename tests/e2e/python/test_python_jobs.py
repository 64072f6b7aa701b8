"""The Python client starts, follows and cancels jobs, and upgrades a cluster."""

import json
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import tidegate
from pyarrow import parquet
from tidegate._node import Node

SCHEMA = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": SCHEMA}
EVENTS = [{"id": 1, "seq": 1}, {"id": 2, "seq": 1}]
LOCATIONS = {"TIDEGATE_SOURCES_PREFIXES": "s3://landing/", "TIDEGATE_EXPORTS_PREFIXES": "s3://landing/"}


@pytest.fixture
def lake(aws, serve, tmp_path):
    directories = {f"TIDEGATE_{setting}_DIRECTORIES": str(tmp_path) for setting in ("SOURCES", "EXPORTS")}
    with tidegate.connect(serve(env=LOCATIONS | directories).endpoint) as connection:
        connection.create_table(SPEC)
        yield connection


@pytest.fixture
def hold(aws, s3):
    """Holds downloads from and uploads to the bucket `landing` until `release` is set."""

    def intercept(request, forward):
        if request.path.startswith("/landing/") and request.method != "HEAD":
            intercept.is_held.set()
            intercept.release.wait(120)
        return forward()

    s3.put_object(Key="1.jsonl", Body="\n".join(map(json.dumps, EVENTS)))
    intercept.is_held, intercept.release = threading.Event(), threading.Event()
    aws.intercept = intercept
    yield intercept
    intercept.release.set()


@pytest.mark.core
def test_every_kind_of_job_returns_its_result(lake, tmp_path):
    for event in EVENTS:
        lake.apply("t", [event])
    verified = lake.start_verify("t", index=True).wait()
    assert (verified.version, verified.rows, verified.tombstones, verified.differences) == (2, 2, 0, [])
    assert lake.start_verify("t").wait().rows is None

    job = lake.start_optimize("t", full=True, job_id="nightly")
    optimized = job.wait(timeout=60)
    assert (optimized.version, optimized.files_removed, optimized.rows) == (3, 2, 2)
    assert (job.id, job.table, job.kind, job.state, job.error) == ("nightly", "t", "optimize", "succeeded", None)
    assert datetime.now(UTC) - timedelta(minutes=5) < job.submitted_at <= job.finished_at
    assert (job.cancel(), job.state) == (False, "succeeded")
    assert lake.start_optimize("t", full=True, job_id="nightly").wait() == optimized
    with pytest.raises(tidegate.TidegateError, match="INVALID_ARGUMENT"):
        lake.start_vacuum("t", job_id="nightly")

    assert lake.start_vacuum("t").wait() == tidegate.VacuumResult(0, 0, 0, 0, False)
    exported = lake.start_export("t", tmp_path / "day 1", version=1).wait()
    assert (exported.version, exported.rows, exported.files) == (1, 1, 1)
    assert parquet.read_table(tmp_path / "day 1").to_pylist() == EVENTS[:1]
    altered = lake.start_alter("t", SPEC | {"schema": [*SCHEMA, {"name": "city", "type": "string"}]}).wait()
    assert (altered.version, lake.read("t").column_names) == (4, ["id", "seq", "city"])

    listed = lake.jobs("t")
    assert [job.kind for job in listed] == ["alter", "export", "vacuum", "optimize", "verify", "verify"]
    assert (listed[3].result, listed[3].wait()) == (None, optimized)
    assert [job.id for job in lake.jobs(limit=2)] == [job.id for job in listed[:2]]
    assert (lake.job("nightly").result, lake.job("absent")) == (optimized, None)


def test_a_batch_by_url_is_a_job(lake, cli, monkeypatch):
    batch = lake.submit("t", cli.write("good.jsonl", EVENTS).as_uri(), "good")
    job = lake.job(batch.job_id)
    assert (job.kind, job.batch_id, job.wait().inserted) == ("batch", "good", 2)
    assert job.result == lake.batch("t", "good").result
    assert lake.job(lake.submit("t", [{"id": 3, "seq": 1}], "upload").job_id).wait().inserted == 1

    failed = lake.job(lake.submit("t", cli.write("bad.jsonl", [{"id": None, "seq": 1}]).as_uri()).job_id)
    with pytest.raises(tidegate.TidegateError, match="(?s)NULL_KEY.*bad.jsonl"):
        failed.wait()
    assert (failed.state, failed.error.code, failed.result) == ("failed", "NULL_KEY", None)

    monkeypatch.setattr("tidegate._jobs._PAGE_SIZE_MAX", 1)
    assert [listed.id for listed in lake.jobs()] == [failed.id, job.id]


def test_a_wait_times_out_and_a_cancelled_job_commits_nothing(lake, hold, eventually):
    job = lake.job(lake.submit("t", "s3://landing/1.jsonl", "b").job_id)
    eventually(hold.is_held.is_set)
    with pytest.raises(tidegate.TidegateError, match="(?s)TIMED_OUT.*the job continues"):
        job.wait(timeout=0.1)
    assert (job.state, job.finished, job.finished_at, job.progress.events_read) == ("running", False, None, 0)
    assert job.cancel()
    with pytest.raises(tidegate.TidegateError, match="CANCELLED"):
        job.wait()

    again = lake.job(lake.submit("t", "s3://landing/1.jsonl", "b").job_id)
    assert again.id != job.id
    assert (lake.cancel_batch("t", "b").state, again.refresh().state) == ("cancelled", "cancelled")
    assert lake.cancel_batch("t", "absent") is None
    hold.release.set()
    assert lake.apply("t", [{"id": 3, "seq": 1}]).version == 1


def test_a_start_whose_response_is_lost_makes_one_job(lake, monkeypatch):
    call, lost = Node.call, []

    def lose_first_response(node, service, method, /, **fields):
        response = call(node, service, method, **fields)
        if method == "SubmitJob" and not lost:
            lost.append(response.job.job_id)
            lake.job(lost[0]).wait()
            raise tidegate.TidegateError("UNAVAILABLE", "connection reset")
        return response

    monkeypatch.setattr(Node, "call", lose_first_response)
    assert [lake.start_verify("t").id] == lost == [job.id for job in lake.jobs()]


def test_a_call_that_the_node_lacks_is_unsupported(lake):
    for service, method in [("LaterService", "Get"), ("JobService", "LaterMethod")]:
        with pytest.raises(tidegate.TidegateError, match=f"(?s)UNSUPPORTED.*{service}/{method}.*upgrade the node"):
            lake._cluster.call(service, method)
    assert lake.jobs() == []


def test_a_verification_reports_differences(lake):
    lake.apply("t", EVENTS)
    [file] = Path(lake.describe("t").location.removeprefix("file://")).glob("*.parquet")
    file.unlink()
    result = lake.start_verify("t").wait()
    assert result.differences_count > 0 and file.name in result.differences[0]


def test_waiting_survives_the_coordinator(hold, start_cluster, eventually):
    nodes = {node.endpoint: node for node in start_cluster(env=LOCATIONS).nodes}
    with tidegate.connect(list(nodes), retry_timeout=120) as lake:
        lake.create_table(SPEC)
        job_id = lake.submit("t", "s3://landing/1.jsonl", "b").job_id
        eventually(hold.is_held.is_set)
        status, owner = lake.cluster_status(), lake.job(job_id).node_id
        assert {(node.program_version, node.protocol) for node in status.nodes} == {
            (status.program_version, status.protocol)
        }
        assert lake.upgrade_cluster() == tidegate.ClusterUpgrade(status.protocol, status.protocol)
    [coordinator] = [node.endpoint for node in status.nodes if node.node_id == owner]
    endpoints = sorted(nodes, key=lambda endpoint: endpoint != coordinator)

    with (
        ThreadPoolExecutor() as pool,
        tidegate.connect(endpoints, retry_timeout=120) as patient,
        tidegate.connect(endpoints, retry_timeout=120, timeout=2) as hasty,
    ):
        jobs = [connection.job(job_id) for connection in (patient, hasty)]
        # The second connection leaves the node while it is frozen, and the first when it dies.
        nodes[coordinator].process.send_signal(signal.SIGSTOP)
        waits = [pool.submit(job.wait, 200) for job in jobs]
        eventually(lambda: hasty.endpoint != coordinator)
        nodes[coordinator].process.kill()
        hold.release.set()
        assert [(wait.result().version, wait.result().inserted) for wait in waits] == [(1, 2), (1, 2)]
        assert jobs[0].takeovers > 0 and jobs[0].node_id != owner
        assert patient.describe("t").version == 1


def test_an_erasure_is_the_same_job_in_either_form_of_its_request(lake):
    lake.apply("t", EVENTS)
    erasure = {"keys": ['{"id": 1}']}

    def submit(**work):
        return lake._cluster.call("JobService", "SubmitJob", table="t", job_id="person", **work).job

    first = submit(erase=erasure)
    assert submit(erase_with={"erasure": erasure}).submitted_at == first.submitted_at
    with pytest.raises(tidegate.TidegateError, match="other work"):
        submit(erase_with={"erasure": erasure, "cascade": True})
