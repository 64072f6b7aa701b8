"""Airflow drives three metadata nodes for four days and a backfill, while each kind of task and a node are killed."""

import json
import os
import signal
import subprocess

import pytest
import tidegate
from airflow_rig import running_airflow
from held_store import held_store

TABLES = """
CREATE TABLE sales (id INT PRIMARY KEY, seq INT, day DATE, amount INT) TBLPROPERTIES ('tidegate.sequence_by' = 'seq');
CREATE TABLE daily (day DATE PRIMARY KEY, total BIGINT, runs INT);
CREATE TABLE audit (day DATE, total BIGINT);
CREATE MATERIALIZED VIEW revenue AS SELECT sum(total) AS total FROM daily;
CREATE MATERIALIZED VIEW best_day TRIGGER ON UPDATE AS SELECT max(total) AS total FROM daily;
"""
# The amounts by day and key. Each day ties with the one before in some keys, which that day's rerun must not win back.
FILES = {1: {key: key for key in range(10, 40)}, 2: {key: 2 * key for key in range(30, 60)}, 4: {59: 7, 60: 9}}
LATE_FILES = {1: {100: 1000}, 3: {101: 3, 102: 4}}
KILLED_AFTER_THEIR_WORK = ["load", "merge", "refresh", "sensor", "check"]


class WarehouseModel:
    """What the tables hold if each run of a day has one effect."""

    def __init__(self):
        self.sales, self.daily, self.audit = {}, {}, []

    def run(self, day, new_rows):
        self.sales |= {key: (day, amount) for key, amount in new_rows.items()}
        total = sum(amount for sold, amount in self.sales.values() if sold == day)
        self.audit.append((day, total))
        self.daily[day] = total, sum(audited == day for audited, _ in self.audit)

    def check(self, lake):
        def rows(query):
            return sorted(lake.cursor().execute(query))

        totals = [total for total, _ in self.daily.values()]
        assert rows("SELECT id, day(day), amount FROM sales WHERE id > 1") == flattened(self.sales)
        assert rows("SELECT day(day), total, runs FROM daily") == flattened(self.daily)
        assert rows("SELECT day(day), total FROM audit") == sorted(self.audit)
        assert rows("SELECT r.total, b.total FROM revenue r, best_day b") == [(sum(totals), max(totals))]


def flattened(rows_by_key):
    return sorted((key, *values) for key, values in rows_by_key.items())


def land(cli, name, files):
    for day, amounts in files.items():
        rows = [{"id": key, "seq": 1, "day": f"2026-03-0{day}", "amount": amount} for key, amount in amounts.items()]
        cli.write(f"landing/2026-03-0{day}/{name}.jsonl", rows)


def reported_lineage(file):
    """Returns the inputs and outputs of each task's last completion."""
    events = [json.loads(line) for line in file.read_text().splitlines()]
    return {
        event["job"]["name"].removeprefix("warehouse."): [
            sorted(f"{dataset['namespace']} {dataset['name']}" for dataset in event[side])
            for side in ("inputs", "outputs")
        ]
        for event in events
        if event["eventType"] == "COMPLETE"
    }


@pytest.fixture
def store():
    with held_store() as held:
        yield held


@pytest.fixture
def cluster(start_cluster, store, tmp_path, monkeypatch):
    cluster = start_cluster(env=store.env | {"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})
    settings = {"conn_type": "tidegate", "host": ",".join(node.endpoint for node in cluster.nodes)}
    transport = {"type": "file", "log_file_path": str(tmp_path / "lineage.jsonl"), "append": True}
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps(settings))
    monkeypatch.setenv("AIRFLOW__OPENLINEAGE__TRANSPORT", json.dumps(transport))
    return cluster


@pytest.fixture
def lake(cluster):
    with tidegate.connect([node.endpoint for node in cluster.nodes], retry_timeout=120) as connection:
        connection.sql(TABLES)
        yield connection


@pytest.mark.timeout(3000)
def test_the_tables_equal_a_model_after_kills_and_a_backfill(request, cluster, lake, store, cli, tmp_path, eventually):
    def unfinished(kind):
        return [job for job in lake.jobs() if job.kind == kind and not job.finished]

    def await_log(task, day, try_number, text):
        pattern = f"airflow/logs/dag_id=warehouse/*03-0{day}*/task_id={task}/**/attempt={try_number}.log"
        eventually(lambda: any(text in log.read_text() for log in tmp_path.glob(pattern)), 600)

    def kill_task(task):
        os.kill(int((tmp_path / f"{task}.pid").read_text()), signal.SIGKILL)

    def await_runs():
        eventually(lambda: len(airflow("SELECT 1 FROM dag_run WHERE state IN ('success', 'failed')")) == 4, 1200)
        assert airflow("SELECT DISTINCT state FROM dag_run") == [("success",)]

    land(cli, "a", FILES)
    for task in KILLED_AFTER_THEIR_WORK:
        cli.write(f"kills/{task}-2026-03-02", "")

    with running_airflow(request, "warehouse.py") as airflow:
        # The first load is killed while its job is queued behind a held one. Its retry joins that job, and defers.
        held = lake.job(lake.submit("sales", "s3://landing/1.jsonl", "held").job_id)
        subprocess.run(["airflow", "dags", "unpause", "warehouse"], check=True)
        await_log("load", 1, 1, " is job ")
        kill_task("load")
        eventually(lambda: airflow("SELECT 1 FROM task_instance WHERE state = 'deferred' AND try_number = 2"), 300)
        assert len(unfinished("batch")) == 2
        assert held.cancel()

        # The first MERGE is killed while it is held, and its retry joins it.
        await_log("merge", 1, 1, "Running statement")
        [merge] = eventually(lambda: [job for job in unfinished("statement") if job.statement == "MERGE"])
        kill_task("merge")
        await_log("merge", 1, 2, "Running statement")
        assert [job.id for job in unfinished("statement") if job.statement == "MERGE"] == [merge.id]
        store.release.set()
        assert merge.wait(120) is None

        # The node that runs the last MERGE is killed, and stays down until the days are done.
        await_log("check", 2, 2, "Executing SQL check")
        store.release.clear()
        await_log("merge", 4, 1, "Running statement")
        [merge] = eventually(lambda: [job for job in unfinished("statement") if job.statement == "MERGE"])
        [endpoint] = [node.endpoint for node in lake.cluster_status().nodes if node.node_id == merge.node_id]
        victim = [node.endpoint for node in cluster.nodes].index(endpoint)
        cluster.nodes[victim].process.kill()
        store.release.set()
        await_runs()

        model = WarehouseModel()
        for day, rows in FILES.items():
            model.run(day, rows)
        model.check(lake)
        assert list((tmp_path / "kills").iterdir()) == []
        assert airflow("SELECT DISTINCT state FROM task_instance WHERE run_id LIKE '%03-03%'") == [("skipped",)]

        cluster.start(victim)
        land(cli, "late", LATE_FILES)
        backfill = ["--dag-id", "warehouse", "--from-date", "2026-03-01", "--to-date", "2026-03-03", "--run-backwards"]
        backfill += ["--reprocess-behavior", "completed", "--max-active-runs", "1"]
        subprocess.run(["airflow", "backfill", "create", *backfill], check=True)
        await_runs()

    for day in (3, 2, 1):
        model.run(day, LATE_FILES.get(day, {}))
    model.check(lake)

    table = f"tidegate://127.0.0.1:{cluster.ports[0]} tidegate.default."
    lineage = reported_lineage(tmp_path / "lineage.jsonl")
    assert lineage["load"] == [[f"file {tmp_path}/landing/2026-03-01"], [f"{table}sales"]]
    assert lineage["merge"] == [[f"{table}daily", f"{table}sales"], [f"{table}audit", f"{table}daily"]]
    assert lineage["refresh"] == [[f"{table}daily"], [f"{table}revenue"]]
    assert lineage["sensor"] == [[f"{table}best_day"], []]
    assert lineage["check"] == [[f"{table}daily", f"{table}revenue"], []]
