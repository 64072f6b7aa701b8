"""Integration with Airflow 2.10 and later. Needs the `airflow` extra."""

import asyncio
import hashlib
import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from airflow.triggers.base import BaseTrigger, TriggerEvent
from asgiref.sync import sync_to_async

from . import Batch, Connection, TidegateError, connect

# These moved to the task SDK in different releases.
try:
    from airflow.sdk import BaseOperator
except ImportError:
    from airflow.models import BaseOperator
try:
    from airflow.sdk import BaseHook
except ImportError:
    from airflow.hooks.base import BaseHook
try:
    from airflow.sdk.exceptions import TaskDeferred
except ImportError:
    from airflow.exceptions import TaskDeferred

__all__ = ["TidegateApplyOperator", "TidegateBatchTrigger", "TidegateHook", "task_batch_id"]


def task_batch_id(context: Mapping[str, Any]) -> str:
    """Returns an id that is the same for every try of a task instance, and different for every other instance."""
    task = context["ti"]
    parts = [task.dag_id, task.task_id, task.run_id, str(-1 if task.map_index is None else task.map_index)]
    # Airflow's ids can exceed the 512 bytes of a batch id, so the digest is what keeps it unique.
    readable = "/".join(parts[:3]).encode()[:400].decode(errors="ignore")
    return f"airflow/{readable}/{hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]}"


class TidegateHook(BaseHook):  # type: ignore[misc]
    """Connects with an Airflow connection: `host` has the endpoints, `password` the token, `extra` other arguments."""

    def __init__(self, conn_id: str = "tidegate_default") -> None:
        super().__init__()
        self.conn_id = conn_id

    def get_conn(self) -> Connection:
        return _connect(self.get_connection(self.conn_id))


def _connect(settings: Any) -> Connection:
    if not settings.host:
        raise ValueError(f"connection {settings.conn_id}: expected a host such as https://tidegate:7420")
    extra = json.loads(settings.extra or "{}")
    allowed = {"token_file", "ca_cert", "client_certificate", "client_key", "timeout", "retry_timeout"}
    if unknown := sorted(extra.keys() - allowed):
        raise ValueError(f"connection {settings.conn_id}: expected extra fields {sorted(allowed)}, found {unknown}")
    endpoint = f"{settings.host}:{settings.port}" if settings.port else settings.host
    return connect(endpoint, token=settings.password, **extra)


class TidegateBatchTrigger(BaseTrigger):  # type: ignore[misc]
    """Fires when a batch is no longer running. Only the connection's id is stored, never its token."""

    def __init__(self, conn_id: str, table: str, batch_id: str, poll_interval: float) -> None:
        super().__init__()
        self.conn_id = conn_id
        self.table = table
        self.batch_id = batch_id
        self.poll_interval = poll_interval

    def serialize(self) -> tuple[str, dict[str, Any]]:
        arguments = {name: getattr(self, name) for name in ("conn_id", "table", "batch_id", "poll_interval")}
        return "tidegate.airflow.TidegateBatchTrigger", arguments

    async def run(self) -> AsyncIterator[TriggerEvent]:
        # Before Airflow 3.1 there is only the blocking call, which needs asgiref's thread in the triggerer.
        lookup = getattr(TidegateHook, "aget_connection", None) or sync_to_async(TidegateHook.get_connection)
        with _connect(await lookup(self.conn_id)) as connection:
            while True:
                # Sleep first: Airflow fails a task that resumes before its executor has reported the deferral.
                await asyncio.sleep(self.poll_interval)
                batch = await asyncio.to_thread(connection.batch, self.table, self.batch_id)
                if batch is None or batch.state != "running":
                    break
        yield TriggerEvent({"batch_id": self.batch_id})


class TidegateApplyOperator(BaseOperator):  # type: ignore[misc]
    """Applies files to a table once per task instance, and pushes the batch result to XCom.

    URLs in `sources` are read by the cluster, and local paths are uploaded. With `deferrable`, the task releases its
    worker slot if the batch is still running after `defer_after` seconds.
    """

    template_fields: Sequence[str] = ("table", "sources", "batch_id", "snapshot_version", "conn_id")

    def __init__(
        self,
        *,
        table: str,
        sources: str | Sequence[str],
        batch_id: str | None = None,
        format: str | None = None,
        snapshot_version: int | str | None = None,
        conn_id: str = "tidegate_default",
        deferrable: bool = True,
        defer_after: float = 10,
        poll_interval: float = 15,
        **kwargs: Any,
    ) -> None:
        super().__init__(**kwargs)
        self.table = table
        self.sources = sources
        self.batch_id = batch_id
        self.format = format
        self.snapshot_version = snapshot_version
        self.conn_id = conn_id
        self.deferrable = deferrable
        self.defer_after = defer_after
        self.poll_interval = poll_interval

    def execute(self, context: Mapping[str, Any]) -> dict[str, Any]:
        arguments = self.table, self.sources, str(self.batch_id or task_batch_id(context))
        options: dict[str, Any] = {"format": self.format, "snapshot_version": self.snapshot_version}
        with TidegateHook(self.conn_id).get_conn() as connection:
            if not self.deferrable:
                return asdict(connection.apply(*arguments, **options))
            batch = connection.submit(*arguments, **options)
            deadline = time.monotonic() + self.defer_after
            while batch.state == "running" and time.monotonic() < deadline:
                time.sleep(0.2)
                batch = connection.batch(self.table, batch.batch_id) or connection.submit(*arguments, **options)
        return self._finish_or_defer(batch)

    def execute_complete(self, context: Mapping[str, Any], event: Mapping[str, Any]) -> dict[str, Any]:
        with TidegateHook(self.conn_id).get_conn() as connection:
            batch = connection.batch(self.table, event["batch_id"])
        if batch is None:
            message = f"table {self.table}: batch {event['batch_id']} was lost when its node stopped"
            raise TidegateError("UNAVAILABLE", message, "retry the task; the batch is applied once")
        return self._finish_or_defer(batch)

    def _finish_or_defer(self, batch: Batch) -> dict[str, Any]:
        if batch.error:
            raise batch.error
        if batch.result is None:
            trigger = TidegateBatchTrigger(self.conn_id, self.table, batch.batch_id, self.poll_interval)
            raise TaskDeferred(trigger=trigger, method_name="execute_complete", timeout=self.execution_timeout)
        for warning in batch.result.warnings:
            self.log.warning("table %s: %s", self.table, warning)
        return asdict(batch.result)
