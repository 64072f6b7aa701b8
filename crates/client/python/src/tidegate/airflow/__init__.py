"""Integration with Airflow 2.10 and later. Needs the `airflow` extra."""

from ._hook import TidegateHook
from ._operators import TidegateApplyOperator, TidegateJobOperator
from ._sensor import TidegateTableSensor
from ._task_ids import task_batch_id
from ._triggers import TidegateJobTrigger, TidegateTableTrigger

__all__ = [
    "TidegateApplyOperator",
    "TidegateHook",
    "TidegateJobOperator",
    "TidegateJobTrigger",
    "TidegateTableSensor",
    "TidegateTableTrigger",
    "task_batch_id",
]
