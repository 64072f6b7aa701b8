"""Airflow retries a task, and one table version results."""

import json
import subprocess
from types import SimpleNamespace

import pytest
from airflow_rig import running_airflow


@pytest.fixture(autouse=True)
def airflow_home(tmp_path, monkeypatch):
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    return tmp_path / "airflow"


@pytest.fixture
def node(serve, tmp_path):
    return serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})


@pytest.fixture
def airflow(request, node, monkeypatch):
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "generic", "host": node.endpoint}))
    with running_airflow(request, "retried.py") as query:
        yield query


@pytest.mark.timeout(900)
def test_a_retried_task_makes_one_version(airflow, node, airflow_home, tmp_path, eventually):
    schema = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]
    for table in ["deferred", "blocking"]:
        node.create({"name": table, "keys": ["id"], "sequence_by": "seq", "schema": schema})
    # The batch is large enough to be still running when its task first looks.
    node.write("events.jsonl", [{"id": 1, "seq": -number} for number in range(200_000)] + [{"id": 2, "seq": 7}])
    node.write("invalid.jsonl", [{"id": None, "seq": 1}])

    conf = json.dumps({"directory": str(tmp_path)})
    subprocess.run(["airflow", "dags", "trigger", "retried", "--conf", conf], check=True)
    eventually(lambda: airflow("SELECT 1 FROM dag_run WHERE state IN ('success', 'failed')"), 400)

    assert airflow("SELECT task_id, state, max(try_number) FROM task_instance GROUP BY 1 ORDER BY 1") == [
        ("blocking", "success", 2),
        ("deferred", "success", 2),
        ("invalid", "failed", 1),
        ("record", "success", 1),
    ]
    for table, step in [("deferred", "resumed"), ("blocking", "execute")]:
        [batch_id] = [version["batch_id"] for version in node.json("table", "history", table) if version["version"]]
        assert (tmp_path / f"{table}.tries").read_text() == f"1 {step} 1 {batch_id}\n2 execute 1 {batch_id}\n"
    assert (tmp_path / "xcom").read_text() == "2 7"
    assert "NULL_KEY" in next(airflow_home.glob("logs/**/task_id=invalid/attempt=1.log")).read_text()


def test_batch_ids_differ_between_task_instances():
    from tidegate.airflow import task_batch_id

    task = {"dag_id": "d" * 250, "task_id": "é" * 250, "run_id": "r" * 250, "map_index": -1}
    variants = [{}, {"dag_id": "e"}, {"task_id": "u"}, {"run_id": "s"}, {"map_index": 0}]
    ids = {task_batch_id({"ti": SimpleNamespace(**task | variant)}) for variant in variants}
    assert len(ids) == len(variants)
    assert max(len(batch_id.encode()) for batch_id in ids) <= 512
