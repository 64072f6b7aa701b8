"""The triggers, which poll while a task is deferred."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from airflow.triggers.base import BaseTrigger, TriggerEvent
from asgiref.sync import sync_to_async

from .._connection import Connection
from ._hook import TidegateHook
from ._settings import connect_with
from ._table_goal import TableGoal


class _PollingTrigger(BaseTrigger):  # type: ignore[misc]
    """Only the connection's id is stored, never its token."""

    def __init__(self, conn_id: str, poll_interval: float) -> None:
        super().__init__()
        self.conn_id = conn_id
        self.poll_interval = poll_interval

    async def _poll(self, find_event: Callable[[Connection], TriggerEvent | None]) -> TriggerEvent:
        with await self._connect() as connection:
            while True:
                # Sleep first: Airflow fails a task that resumes before its executor has reported the deferral.
                await asyncio.sleep(self.poll_interval)
                if event := await asyncio.to_thread(find_event, connection):
                    return event

    async def _connect(self) -> Connection:
        # Before Airflow 3.1 there is only the blocking call, which needs asgiref's thread in the triggerer.
        lookup = getattr(TidegateHook, "aget_connection", None) or sync_to_async(TidegateHook.get_connection)
        return connect_with(await asyncio.shield(lookup(self.conn_id)))


class TidegateTableTrigger(_PollingTrigger):
    """Fires when a table has reached a sensor's goal."""

    def __init__(self, conn_id: str, goal: dict[str, Any], poll_interval: float) -> None:
        super().__init__(conn_id, poll_interval)
        self.goal = goal

    def serialize(self) -> tuple[str, dict[str, Any]]:
        arguments = {name: getattr(self, name) for name in ("conn_id", "goal", "poll_interval")}
        return "tidegate.airflow.TidegateTableTrigger", arguments

    async def run(self) -> AsyncIterator[TriggerEvent]:
        yield await self._poll(self._find_event)

    def _find_event(self, connection: Connection) -> TriggerEvent | None:
        progress = TableGoal(**self.goal).check(connection)
        return None if progress.missing else TriggerEvent(progress.as_xcom())


class TidegateJobTrigger(_PollingTrigger):
    """Fires when a job has finished. A job that the task did not start is not cancelled with it."""

    def __init__(self, conn_id: str, job_id: str, owns_job: bool, poll_interval: float) -> None:
        super().__init__(conn_id, poll_interval)
        self.job_id = job_id
        self.owns_job = owns_job

    def serialize(self) -> tuple[str, dict[str, Any]]:
        arguments = {name: getattr(self, name) for name in ("conn_id", "job_id", "owns_job", "poll_interval")}
        return "tidegate.airflow.TidegateJobTrigger", arguments

    async def run(self) -> AsyncIterator[TriggerEvent]:
        try:
            event = await self._poll(self._find_event)
        except asyncio.CancelledError:
            if not hasattr(BaseTrigger, "on_kill"):
                await _uninterrupted(self._cancel_if_killed())
            raise
        yield event

    async def on_kill(self) -> None:
        if self.owns_job:
            with await self._connect() as connection:
                self.log.info("%s", await asyncio.to_thread(cancel_job, connection, self.job_id))

    def _find_event(self, connection: Connection) -> TriggerEvent | None:
        job = connection.job(self.job_id)
        if job and not job.finished:
            return None
        return TriggerEvent({"job_id": self.job_id, "owns_job": self.owns_job})

    async def _cancel_if_killed(self) -> None:
        # Before Airflow 3.3, only the task's state distinguishes a kill from a restart of the triggerer.
        if not await sync_to_async(_is_active)(self.task_instance):
            await self.on_kill()


def cancel_job(connection: Connection, job_id: str) -> str:
    """Returns a line for the log."""
    if (job := connection.job(job_id)) is None:
        return f"this task has no job {job_id} to cancel"
    job.cancel()
    return f"table {job.table}: requested to cancel job {job_id}; its state is {job.state}"


async def _uninterrupted(work: Awaitable[None]) -> None:
    """Airflow 3.0 cancels a trigger repeatedly, and its triggerer exits if that interrupts a request to it."""
    task = asyncio.ensure_future(work)
    while not task.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.shield(task)
    task.result()


def _is_active(task: Any) -> bool:
    """Whether a task instance still waits for its work, or is about to."""
    if hasattr(task, "current_state"):
        states = [task.current_state()]
    else:
        from airflow.sdk.execution_time.task_runner import RuntimeTaskInstance

        runs = RuntimeTaskInstance.get_task_states(
            dag_id=task.dag_id, map_index=task.map_index, task_ids=[task.task_id], run_ids=[task.run_id]
        )
        states = list(runs.get(task.run_id, {}).values())
    return any(state in ("deferred", "scheduled", "queued", "running") for state in states)
