"""The Spark connector with staging on S3, where a test can hold a batch or deny a request."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pyarrow as pa
import pytest
import tidegate
from support.mock_aws import DENIED
from tidegate.spark._commit import WriteId, commit
from tidegate.spark._options import Options
from tidegate.spark._staging import Staging

FIRST, SECOND = (WriteId.of_query("q", None, number) for number in range(2))


@pytest.fixture
def node(aws, s3, serve, monkeypatch):
    for name, value in (aws.env | {"AWS_ENDPOINT_URL_S3": aws.endpoint, "AWS_EC2_METADATA_DISABLED": "true"}).items():
        monkeypatch.setenv(name, value)
    node = serve("--lake", "s3://lake/tables", env={"TIDEGATE_SOURCES_PREFIXES": "s3://landing/spark"})
    node.create({"name": "t", "mode": "append", "schema": [{"name": "id", "type": "long"}]})
    node.options = Options("t", "s3a://landing/spark/", node.endpoint)
    return node


def stage(write, *ids):
    return Staging("s3://landing/spark", "t").write(write.batch_id, [pa.record_batch({"id": list(ids)})])


def staged(s3):
    return {item.key.removeprefix("spark/t/") for item in s3.objects.all()} - {""}


@pytest.mark.parametrize("earlier_commits", [True, False])
@pytest.mark.core
def test_a_restarted_driver_waits_for_the_earlier_submission(node, aws, s3, eventually, earlier_commits):
    is_held, release = threading.Event(), threading.Event()

    def hold(request, forward):
        if request.method == "PUT" and request.path.startswith("/lake/") and not is_held.is_set():
            is_held.set()
            release.wait(60)
            if not earlier_commits:
                return DENIED
        return forward()

    earlier = stage(FIRST, 1)
    aws.intercept = hold
    with tidegate.connect(node.endpoint) as lake, ThreadPoolExecutor() as threads:
        lake.submit("t", f"s3://landing/spark/t/{earlier}", FIRST.batch_id)
        eventually(is_held.is_set)
        # Neither the query itself nor another writer that takes the file for an orphan may remove it.
        commit(node.options, FIRST, [])
        commit(replace(node.options, orphan_hours=1e-9), WriteId("other"), [])
        assert staged(s3) == {earlier}
        replay = threads.submit(commit, node.options, FIRST, [name := stage(FIRST, 2)])
        with pytest.raises(TimeoutError):
            replay.result(timeout=1)
        assert staged(s3) == {earlier, name}
        release.set()
        replay.result()
    assert (node.json("read", "t"), staged(s3)) == ([{"id": 1 if earlier_commits else 2}], set())


def test_a_failed_cleanup_is_logged_and_repeated_by_the_next_commit(node, aws, s3, caplog):
    def deny_deletes(request, forward):
        return DENIED if request.method == "DELETE" and request.path.startswith("/landing/") else forward()

    aws.intercept = deny_deletes
    commit(node.options, FIRST, [name := stage(FIRST, 1)])
    assert staged(s3) == {name} and "failed to remove staged files" in caplog.text
    aws.intercept = lambda request, forward: forward()
    commit(node.options, SECOND, [stage(SECOND, 2)])
    assert (sorted(row["id"] for row in node.json("read", "t")), staged(s3)) == ([1, 2], set())


def test_many_files_are_committed_through_a_manifest(node, aws, s3):
    read = []

    def record(request, forward):
        if request.method == "GET" and request.path.startswith("/landing/"):
            read.append(request.path)
        return forward()

    names = [stage(FIRST, task) for task in range(65)]
    stage(FIRST, 0)
    aws.intercept = record
    commit(node.options, FIRST, names)
    assert any(path.endswith(".json") for path in read)
    assert (sorted(row["id"] for row in node.json("read", "t")), staged(s3)) == (list(range(65)), set())
