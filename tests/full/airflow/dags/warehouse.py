"""A daily load, MERGE, view and check. A write that runs twice shows in `runs` and in `audit`."""

import os
import signal
from datetime import datetime, timedelta
from pathlib import Path

from airflow.providers.common.sql.operators.sql import SQLCheckOperator, SQLExecuteQueryOperator
from airflow.sdk import DAG
from tidegate.airflow import TidegateApplyOperator, TidegateTableSensor

DIRECTORY = Path(os.environ["AIRFLOW_HOME"]).parent
# The file has one row. The test holds it, to keep the statement running.
MERGE = """
MERGE INTO daily t
USING (SELECT day, sum(amount) AS total FROM sales, (SELECT 1 FROM read_files('s3://landing/1.jsonl') WHERE id = 1)
       WHERE day = '{{ ds }}' GROUP BY day) s
ON t.day = s.day
WHEN MATCHED THEN UPDATE SET total = s.total, runs = t.runs + 1
WHEN NOT MATCHED THEN INSERT (day, total, runs) VALUES (s.day, s.total, 1)
"""
AUDIT = "INSERT INTO audit SELECT day, total FROM daily WHERE day = '{{ ds }}'"


def record_process(context):
    (DIRECTORY / f"{context['ti'].task_id}.pid").write_text(str(os.getpid()))


def die_if_marked(context, result):
    """Kills the task after its work, but before Airflow records its success."""
    marker = DIRECTORY / "kills" / f"{context['ti'].task_id}-{context['ds']}"
    if marker.exists():
        marker.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


defaults = {"conn_id": "tidegate_default", "retries": 2, "retry_delay": timedelta(seconds=1)}
defaults |= {"pre_execute": record_process, "post_execute": die_if_marked}
days = {"schedule": "@daily", "start_date": datetime(2026, 3, 1), "end_date": datetime(2026, 3, 4), "catchup": True}

with DAG("warehouse", **days, max_active_runs=1, default_args=defaults):
    files = (DIRECTORY / "landing").as_uri() + "/{{ ds }}/"
    (
        TidegateApplyOperator(task_id="load", table="sales", sources=files, skip_if_missing=True, poll_interval=1)
        >> SQLExecuteQueryOperator(task_id="merge", sql=[MERGE, AUDIT])
        >> SQLExecuteQueryOperator(task_id="refresh", sql="REFRESH MATERIALIZED VIEW revenue")
        >> TidegateTableSensor(task_id="sensor", table="best_day", current=True, poke_interval=1)
        >> SQLCheckOperator(task_id="check", sql="SELECT total = (SELECT sum(total) FROM daily) FROM revenue")
    )
