"""Tasks whose jobs do not finish until they are cancelled."""

from airflow import DAG
from tidegate.airflow import TidegateApplyOperator, TidegateJobOperator

with DAG("killed", schedule=None, is_paused_upon_creation=False):
    deferred = {"defer_after": 0, "poll_interval": 1}
    options = {"location": "s3://landing/{{ task.task_id }}/"}
    batch = TidegateApplyOperator(task_id="batch", table="batch", sources="s3://landing/1.jsonl", **deferred)
    export = TidegateJobOperator(task_id="export", table="export", kind="export", options=options, **deferred)
    [batch, export] >> TidegateJobOperator(
        task_id="blocking", table="export", kind="export", options=options, deferrable=False, trigger_rule="all_done"
    )
