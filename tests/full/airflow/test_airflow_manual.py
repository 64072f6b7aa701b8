"""The manual's DAG runs on its schedule, and is cleared after each kind of change, in every supported Airflow."""

import json
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
import tidegate
from airflow_rig import IS_AIRFLOW_2, running_airflow
from docs.transcript import BLOCK

DAY = datetime.now(UTC).date() - timedelta(days=1)


@pytest.mark.timeout(1800)
def test_the_documented_dag_can_be_cleared(request, repo, serve, cli, tmp_path, monkeypatch, eventually):
    files = {title: text for _, title, text in BLOCK.findall((repo / "docs/schedulers.md").read_text())}
    dag = files["sales_dag.py"].replace("s3://example-landing", tmp_path.as_uri())
    dag_file = cli.write("dags/sales_dag.py", dag.replace("airflow.sdk", "airflow") if IS_AIRFLOW_2 else dag)
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "tidegate", "host": node.endpoint}))

    def tasks_after(*command):
        subprocess.run(["airflow", *command], check=True)
        eventually(lambda: airflow("SELECT 1 FROM dag_run WHERE state IN ('success', 'failed')"), 500)
        last_tries = "SELECT state, max(try_number) FROM task_instance GROUP BY task_id"
        return dict(airflow(f"SELECT state, count(*) FROM ({last_tries}) GROUP BY state"))

    def land(name, key, amount):
        cli.write(f"{DAY}/{name}", [{"id": key, "seq": 1, "day": str(DAY), "amount": amount}])

    def assert_total(total, *command):
        assert tasks_after(*command) == {"success": 5}
        assert lake.read("daily_sales").to_pylist() == [{"day": DAY, "total": total}]

    with tidegate.connect(node.endpoint) as lake, running_airflow(request, dag_file) as airflow:
        lake.sql(files["model.sql"])
        clear = "tasks", "clear", "sales", "--yes"
        land("a.jsonl", 1, 30)
        for command in ("dags", "unpause", "sales"), clear:
            assert_total(30, *command)
            assert lake.describe("sales").version == 1

        land("b.jsonl", 2, 12)
        assert_total(42, *clear)
        land("a.jsonl", 1, 3)
        assert_total(15, *clear)

        lake.sql(f"DELETE FROM sales WHERE day = '{DAY}'")
        assert tasks_after(*clear)["failed"] == 1
        [stop] = node.json("table", "describe", "sales")["stops"]
        assert "submit the batch with --force" in stop["hint"]
        node.apply("sales", tmp_path / str(DAY), "--force")
        assert_total(15, *clear)
