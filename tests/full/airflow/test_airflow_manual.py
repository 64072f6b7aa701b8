"""The manual's DAG runs twice in a row, and again for a late file. This runs in every supported release of Airflow."""

import json
import subprocess
from datetime import date

import pytest
import tidegate
from airflow_rig import IS_AIRFLOW_2, running_airflow
from docs.transcript import BLOCK

DAY = "2026-03-01"


@pytest.mark.timeout(1800)
def test_the_documented_dag_can_be_cleared(request, repo, serve, cli, tmp_path, monkeypatch, eventually):
    files = {title: text for _, title, text in BLOCK.findall((repo / "docs/schedulers.md").read_text())}
    dag = files["sales_dag.py"].replace("s3://example-landing", tmp_path.as_uri())
    dag_file = cli.write("dags/sales_dag.py", dag.replace("airflow.sdk", "airflow") if IS_AIRFLOW_2 else dag)
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "tidegate", "host": node.endpoint}))

    def tasks_after(*command, run="run_id = 'day'"):
        subprocess.run(["airflow", *command], check=True)
        eventually(lambda: airflow(f"SELECT 1 FROM dag_run WHERE {run} AND state IN ('success', 'failed')"), 500)
        last_tries = f"SELECT state, max(try_number) FROM task_instance WHERE {run} GROUP BY task_id"
        return airflow(f"SELECT state, count(*) FROM ({last_tries}) GROUP BY state")

    def tables():
        return lake.describe("sales").version, lake.read("daily_sales").to_pylist()

    with tidegate.connect(node.endpoint) as lake, running_airflow(request, dag_file) as airflow:
        lake.sql(files["model.sql"])
        # Today has no files.
        assert tasks_after("dags", "unpause", "sales", run="run_id LIKE 'scheduled%'") == [("skipped", 5)]

        cli.write(f"{DAY}/a.jsonl", [{"id": 1, "seq": 1, "day": DAY, "amount": 30}])
        trigger = "dags", "trigger", "sales", "--run-id", "day", "-e" if IS_AIRFLOW_2 else "-l", DAY
        clear = "tasks", "clear", "sales", "--yes", "--start-date", DAY, "--end-date", DAY
        for command in (trigger, clear):
            assert tasks_after(*command) == [("success", 5)]
            assert tables() == (1, [{"day": date(2026, 3, 1), "total": 30}])

        cli.write(f"{DAY}/b.jsonl", [{"id": 2, "seq": 1, "day": DAY, "amount": 12}])
        assert tasks_after(*clear) == [("success", 5)]
        assert tables() == (2, [{"day": date(2026, 3, 1), "total": 42}])
