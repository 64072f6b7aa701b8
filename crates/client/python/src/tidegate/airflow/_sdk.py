"""The names that moved to Airflow's task SDK, which happened in different releases."""

try:
    from airflow.sdk import BaseOperator, BaseSensorOperator, get_current_context
except ImportError:
    from airflow.models import BaseOperator
    from airflow.operators.python import get_current_context
    from airflow.sensors.base import BaseSensorOperator
try:
    from airflow.sdk.exceptions import AirflowException, AirflowFailException, AirflowSkipException, TaskDeferred
except ImportError:
    from airflow.exceptions import AirflowException, AirflowFailException, AirflowSkipException, TaskDeferred

__all__ = [
    "AirflowException",
    "AirflowFailException",
    "AirflowSkipException",
    "BaseOperator",
    "BaseSensorOperator",
    "TaskDeferred",
    "get_current_context",
]
