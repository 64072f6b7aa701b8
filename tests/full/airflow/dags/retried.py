"""Tasks whose first try fails after their batch has committed, and one whose batch is invalid."""

from datetime import timedelta
from pathlib import Path

from airflow.sdk import DAG, task
from tidegate.airflow import TidegateApplyOperator


class FailsAfterCommit(TidegateApplyOperator):
    def execute(self, context):
        return self.fail_once(context, "execute", super().execute(context))

    def execute_complete(self, context, event):
        return self.fail_once(context, "resumed", super().execute_complete(context, event))

    def fail_once(self, context, step, result):
        attempt = context["ti"].try_number
        with Path(context["params"]["directory"], f"{self.task_id}.tries").open("a") as log:
            print(attempt, step, result["version"], result["batch_id"], file=log)
        if attempt == 1:
            raise RuntimeError("the task fails before Airflow records its success")
        return result


@task
def record(result, params):
    Path(params["directory"], "xcom").write_text(f"{result['inserted']} {result['watermark']}")


with DAG("retried", params={"directory": ""}, is_paused_upon_creation=False):
    events = "{{ params.directory }}/events.jsonl"
    retry = {"retries": 1, "retry_delay": timedelta(seconds=1)}
    record(FailsAfterCommit(task_id="deferred", table="deferred", sources=events, defer_after=0, **retry).output)
    FailsAfterCommit(task_id="blocking", table="blocking", sources=f"file://{events}", deferrable=False, **retry)
    invalid = "{{ params.directory }}/invalid.jsonl"
    TidegateApplyOperator(task_id="invalid", table="blocking", sources=invalid, **retry)
