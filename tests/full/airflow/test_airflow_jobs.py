"""The operators follow, attach to and cancel jobs. These tests run in every supported release of Airflow."""

import asyncio
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import tidegate
from airflow_rig import deferred_trigger, first_event, running_airflow
from held_store import held_store

SCHEMA = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]


@pytest.fixture
def store():
    with held_store() as held:
        yield held


@pytest.fixture
def connect(tmp_path, monkeypatch):
    """Makes these nodes Airflow's default connection, and creates the tables `batch` and `export`."""
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))

    def open_connection(*nodes):
        host = ",".join(node.endpoint for node in nodes)
        monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "generic", "host": host}))
        connection = tidegate.connect(host)
        for table in ("batch", "export"):
            connection.create_table({"name": table, "keys": ["id"], "sequence_by": "seq", "schema": SCHEMA})
        connection.apply("export", [{"id": 1, "seq": 1}])
        return connection

    return open_connection


@pytest.fixture
def lake(connect, serve, store, tmp_path):
    with connect(serve(env=store.env | {"TIDEGATE_EXPORTS_DIRECTORIES": str(tmp_path)})) as connection:
        yield connection


@pytest.fixture
def operators(connect):
    from tidegate import airflow

    return airflow


def context(try_number, max_tries=9, task_id="t"):
    ids = {"dag_id": "d", "task_id": task_id, "run_id": "r", "map_index": -1}
    return {"ti": SimpleNamespace(**ids, try_number=try_number, max_tries=max_tries)}


def test_a_retry_attaches_to_a_job_unless_it_failed(operators, lake):
    def task():
        options = {"kind": "export", "options": {"location": "s3://landing/out/"}, "defer_after": 0}
        return operators.TidegateJobOperator(task_id="t", table="export", retries=9, poll_interval=0.1, **options)

    first = deferred_trigger(task(), context(1))
    assert deferred_trigger(task(), context(2)).job_id == first.job_id
    # Another task shares the job, and leaves it running when it is killed.
    other = deferred_trigger(task(), context(1, task_id="other"))
    asyncio.run(other.on_kill())
    assert (other.job_id, [job.finished for job in lake.jobs()]) == (first.job_id, [False])

    asyncio.run(first.on_kill())
    with pytest.raises(tidegate.TidegateError, match="CANCELLED"):
        task().execute_complete({}, first_event(first))
    third = deferred_trigger(task(), context(3))
    assert [(job.id, job.finished) for job in lake.jobs()] == [(third.job_id, False), (first.job_id, True)]


def test_a_succeeded_job_runs_again_only_if_its_task_is_cleared(operators, lake, tmp_path):
    def run(context, kind, **options):
        arguments = {"table": "export", "kind": kind, "options": options, "deferrable": False}
        return operators.TidegateJobOperator(task_id="t", retries=9, **arguments).execute(context)

    first = run(context(1), "optimize", full=True)
    assert (first["version"], run(context(3), "optimize", full=True)) == (2, first)
    assert run(context(4, max_tries=12), "optimize", full=True)["version"] == 3
    assert run(context(1), "export", location=str(tmp_path / "out"), version="1")["version"] == 1
    with pytest.raises(ValueError, match="kind: expected one of optimize"):
        run(context(1), "compact")

    location = Path(lake.describe("export").location.removeprefix("file://"))
    hidden = [file.rename(file.with_suffix(".hidden")) for file in list(location.glob("*.parquet"))]
    with pytest.raises(tidegate.TidegateError, match="(?s)CORRUPT.*expected no differences.*parquet"):
        run(context(1), "verify")
    for file in hidden:
        file.rename(file.with_suffix(".parquet"))
    assert run(context(2), "verify")["differences"] == []


def test_a_kill_before_the_submission_cancels_the_batch(operators, lake):
    task = operators.TidegateApplyOperator(task_id="t", table="batch", sources="s3://landing/1.jsonl")
    task.on_kill()
    with pytest.raises(tidegate.TidegateError, match="CANCELLED"):
        task.execute(context(1))
    assert [job.state for job in lake.jobs()] == ["cancelled"]


def test_a_batch_is_one_job_through_a_retry_and_its_coordinators_death(
    operators, connect, start_cluster, store, eventually
):
    def task(**options):
        return operators.TidegateApplyOperator(task_id="t", table="batch", sources="s3://landing/1.jsonl", **options)

    def kill_the_owner(job):
        eventually(store.is_held.is_set)
        # The retry attaches meanwhile.
        time.sleep(1)
        [endpoint] = [node.endpoint for node in lake.cluster_status().nodes if node.node_id == job.refresh().node_id]
        next(node for node in cluster.nodes if node.endpoint == endpoint).process.kill()
        store.release.set()

    cluster = start_cluster(env=store.env)
    # Airflow 2 lets an operator execute only in the main thread.
    with connect(*cluster.nodes) as lake, ThreadPoolExecutor() as pool:
        trigger = deferred_trigger(task(defer_after=0, poll_interval=0.1), context(1))
        [job] = lake.jobs("batch")
        killed = pool.submit(kill_the_owner, job)
        retried = task(deferrable=False).execute(context(2))
        killed.result()
        assert task().execute_complete({}, first_event(trigger)) == retried
        assert (retried["version"], retried["inserted"]) == (1, 1)
        assert [(own.id, own.takeovers > 0) for own in lake.jobs("batch")] == [(job.id, True)]


@pytest.mark.timeout(900)
def test_a_task_that_is_marked_as_failed_cancels_its_job(request, lake, tmp_path, eventually):
    def unfinished():
        return [job for job in lake.jobs() if not job.finished]

    with running_airflow(request, "killed.py") as airflow:
        subprocess.run(["airflow", "dags", "trigger", "killed"], check=True)
        for count, kind in [(2, "deferred"), (1, "running")]:
            tasks = f"SELECT 1 FROM task_instance WHERE state = '{kind}'"
            eventually(lambda tasks=tasks, count=count: len(airflow(tasks)) == len(unfinished()) == count, 400)
            jobs = unfinished()
            if kind == "deferred":
                eventually(lambda: len(airflow("SELECT 1 FROM trigger WHERE triggerer_id IS NOT NULL")) == 2)
                eventually(lambda: started_triggers(tmp_path / "airflow") == 2)
            airflow(f"UPDATE task_instance SET state = 'failed' WHERE state = '{kind}'")
            eventually(lambda jobs=jobs: all(job.refresh().state == "cancelled" for job in jobs))
    logs = "".join(log.read_text() for log in tmp_path.glob("airflow/logs/dag_id=killed/**/attempt=1.log"))
    assert [f"is job {job.id}" in logs for job in lake.jobs()] == [True] * 3


def started_triggers(home):
    """Airflow 2 reports the start in the triggerer's log, and Airflow 3 in the trigger's."""
    own_logs = sum("starting" in log.read_text() for log in home.glob("logs/dag_id=killed/**/*.trigger.*"))
    return max(own_logs, (home / "triggerer.log").read_text().count(") starting"))
