"""The operators, each of which starts one job and follows it."""

import hashlib
import json
import math
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any, Literal

from .._connection import Connection
from .._errors import TidegateError
from .._job_results import VerifyResult
from .._jobs import Job, poll_delays
from .._results import BatchResult
from .._upload import paths_of
from . import _lineage
from ._failures import PermanentError, no_futile_retries
from ._hook import TidegateHook
from ._sdk import AirflowSkipException, BaseOperator, TaskDeferred
from ._settings import connect_with
from ._task_ids import task_batch_id
from ._triggers import TidegateJobTrigger, cancel_job

_WORKER_POLL_SECONDS = 2.0
_STARTS: dict[str, Callable[..., Job[Any]]] = {
    "optimize": Connection.start_optimize,
    "vacuum": Connection.start_vacuum,
    "verify": Connection.start_verify,
    "export": Connection.start_export,
    "alter": Connection.start_alter,
}


class _JobFollower(BaseOperator):  # type: ignore[misc]
    """Waits for a job in the worker and then defers, and cancels the job when it is killed."""

    def __init__(
        self, *, conn_id: str, deferrable: bool, defer_after: float, poll_interval: float, **kwargs: Any
    ) -> None:
        super().__init__(**kwargs)
        self.conn_id = conn_id
        self.deferrable = deferrable
        self.defer_after = defer_after
        self.poll_interval = poll_interval
        self._settings: Any = None
        self._job_to_cancel: str | None = None
        self._is_killed = False

    def on_kill(self) -> None:
        self._is_killed = True
        # This runs in a signal handler, or after a timeout has closed the task's connection.
        if self._job_to_cancel:
            with connect_with(self._settings) as connection:
                self.log.info("%s", cancel_job(connection, self._job_to_cancel))

    @contextmanager
    def _connect(self) -> Iterator[Connection]:
        # The settings are kept, because a signal handler cannot safely request them from Airflow.
        self._settings = TidegateHook.get_connection(self.conn_id)
        with no_futile_retries(), connect_with(self._settings) as connection:
            yield connection

    def _follow(self, connection: Connection, job_id: str, *, owns_job: bool) -> Job[Any]:
        """Returns the job once it has succeeded. Raises its error, or defers the task if it takes too long."""
        # Airflow 3 lets a killed task continue, so the cancellation may have preceded the submission.
        if self._is_killed:
            self.on_kill()

        deadline = time.monotonic() + self.defer_after if self.deferrable else math.inf
        delays = poll_delays(min(self.poll_interval, _WORKER_POLL_SECONDS))
        while (job := connection.job(job_id)) and not job.finished:
            if (remaining := deadline - time.monotonic()) <= 0:
                self._job_to_cancel = None
                trigger = TidegateJobTrigger(self.conn_id, job_id, owns_job, self.poll_interval)
                raise TaskDeferred(trigger=trigger, method_name="execute_complete", timeout=self.execution_timeout)
            time.sleep(min(next(delays), remaining))

        if job is None:
            message = f"job {job_id} is no longer retained, or was an upload whose node stopped"
            raise TidegateError("UNAVAILABLE", message, "retry the task; a batch is applied once")
        if error := _failure(job):
            raise error
        return job


class TidegateApplyOperator(_JobFollower):
    """Applies files to a table, and pushes the batch result to XCom.

    URLs in `sources` are read by the cluster, and local paths are uploaded. A retry or a rerun applies only the files
    that the table lacks, and with `force` also those whose rows were deleted. `skip_if_missing` skips the task if its
    one source has no files. With `deferrable`, the task releases its worker slot if the batch is still running after
    `defer_after` seconds.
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
        skip_if_missing: bool = False,
        force: bool = False,
        conn_id: str = "tidegate_default",
        deferrable: bool = True,
        defer_after: float = 10,
        poll_interval: float = 15,
        **kwargs: Any,
    ) -> None:
        super().__init__(
            conn_id=conn_id, deferrable=deferrable, defer_after=defer_after, poll_interval=poll_interval, **kwargs
        )
        self.table = table
        self.sources = sources
        self.batch_id = batch_id
        self.format = format
        self.snapshot_version = snapshot_version
        self.skip_if_missing = skip_if_missing
        self.force = force

    def execute(self, context: Mapping[str, Any]) -> dict[str, Any]:
        # Every attempt has the same id, so a retry gets the running or committed batch of an earlier one.
        batch_id = str(self.batch_id or task_batch_id(context))
        options: dict[str, Any] = {"format": self.format, "snapshot_version": self.snapshot_version}
        options["force"] = self.force
        new_files = self.snapshot_version is None and bool(self._paths())

        with self._skipping_if_missing(), self._connect() as connection:
            batch = connection.submit(self.table, self.sources, batch_id, new_files=new_files, **options)
            if batch.result:
                return self._report(batch.result)
            if batch.job_id is None:
                message = f"table {self.table}: batch {batch_id} is running without a job"
                raise TidegateError("UNAVAILABLE", message, "upgrade the nodes, and retry the task")

            self._job_to_cancel = batch.job_id
            self.log.info("table %s: batch %s is job %s", self.table, batch.batch_id, batch.job_id)
            return self._report(self._follow(connection, batch.job_id, owns_job=True).wait())

    def execute_complete(self, context: Mapping[str, Any], event: Mapping[str, Any]) -> dict[str, Any]:
        with self._skipping_if_missing(), self._connect() as connection:
            return self._report(self._follow(connection, event["job_id"], owns_job=True).wait())

    def get_openlineage_facets_on_start(self) -> Any:
        table = _lineage.table_datasets(TidegateHook.get_connection(self.conn_id), [self.table])
        return _lineage.operator_lineage(_lineage.file_datasets(self._paths()), table)

    def _paths(self) -> list[str]:
        return paths_of(self.sources) or []

    @contextmanager
    def _skipping_if_missing(self) -> Iterator[None]:
        paths = self._paths()
        if self.skip_if_missing and len(paths) > 1:
            message = f"skip_if_missing: expected one source, found {len(paths)}"
            raise PermanentError("INVALID_ARGUMENT", message, "use a task for each source")

        try:
            yield
        except (TidegateError, FileNotFoundError) as error:
            if self.skip_if_missing and paths and _says_missing(error, paths[0]):
                raise AirflowSkipException(f"source {paths[0]} has no files") from error
            raise

    def _report(self, result: BatchResult) -> dict[str, Any]:
        if result.repeated:
            self.log.info("table %s: nothing is new since version %s", self.table, result.version)
        for warning in result.warnings:
            self.log.warning("table %s: %s", self.table, warning)
        return asdict(result)


class TidegateJobOperator(_JobFollower):
    """Runs one job per task instance, and pushes its result and `job_id` to XCom.

    `kind` is `optimize`, `vacuum`, `verify`, `export` or `alter`, and `options` are the arguments of the connection's
    `start_` method for that kind. A verification that finds differences fails the task.
    """

    template_fields: Sequence[str] = ("table", "options", "conn_id")

    def __init__(
        self,
        *,
        table: str,
        kind: Literal["optimize", "vacuum", "verify", "export", "alter"],
        options: Mapping[str, Any] | None = None,
        conn_id: str = "tidegate_default",
        deferrable: bool = True,
        defer_after: float = 10,
        poll_interval: float = 15,
        **kwargs: Any,
    ) -> None:
        super().__init__(
            conn_id=conn_id, deferrable=deferrable, defer_after=defer_after, poll_interval=poll_interval, **kwargs
        )
        if kind not in _STARTS:
            raise ValueError(f"kind: expected one of {', '.join(_STARTS)}, found {kind!r}")
        self.table = table
        self.kind = kind
        self.options = options

    def execute(self, context: Mapping[str, Any]) -> dict[str, Any]:
        options = dict(self.options or {})
        # A template renders a number as text.
        if isinstance(options.get("version"), str):
            options["version"] = int(options["version"])
        # With the work in the id, a retry does not attach to a job that had other arguments.
        work = json.dumps([self.table, self.kind, options], sort_keys=True, default=str)
        prefix = f"{task_batch_id(context)}/{hashlib.sha256(work.encode()).hexdigest()[:8]}/"

        with self._connect() as connection:
            if job := self._earlier_job(connection, prefix, context["ti"]):
                self._job_to_cancel = job.id
            else:
                # If the cluster returns another caller's job for the same work, no job has this id.
                self._job_to_cancel = f"{prefix}{context['ti'].try_number}"
                job = _STARTS[self.kind](connection, self.table, **options, job_id=self._job_to_cancel)

            self.log.info("table %s: %s is job %s", self.table, self.kind, job.id)
            job = self._follow(connection, job.id, owns_job=job.id.startswith(prefix))
            return {"job_id": job.id, **asdict(job.wait())}

    def execute_complete(self, context: Mapping[str, Any], event: Mapping[str, Any]) -> dict[str, Any]:
        with self._connect() as connection:
            job = self._follow(connection, event["job_id"], owns_job=event["owns_job"])
            return {"job_id": job.id, **asdict(job.wait())}

    def get_openlineage_facets_on_start(self) -> Any:
        table = _lineage.table_datasets(TidegateHook.get_connection(self.conn_id), [self.table])
        if self.kind == "export" and self.options:
            return _lineage.operator_lineage(table, _lineage.file_datasets([os.fspath(self.options["location"])]))
        if self.kind == "verify":
            return _lineage.operator_lineage(table, [])
        return _lineage.operator_lineage([], table)

    def _earlier_job(self, connection: Connection, prefix: str, task: Any) -> Job[Any] | None:
        """Returns the job of an earlier try, unless it has to run again."""
        # Clearing a task raises `max_tries`, and asks for a new job.
        first_try = max(task.max_tries - (self.retries or 0) + 1, 1)
        for number in range(task.try_number - 1, first_try - 1, -1):
            if job := connection.job(f"{prefix}{number}"):
                return None if _failure(job) else job
        return None


def _failure(job: Job[Any]) -> TidegateError | None:
    if isinstance(job.result, VerifyResult) and job.result.differences_count:
        message = f"table {job.table}: expected no differences, found {job.result.differences_count}"
        return TidegateError("CORRUPT", message, causes=job.result.differences)
    return job.error


def _says_missing(error: TidegateError | FileNotFoundError, source: str) -> bool:
    """Whether the source itself has no files. One of its files that vanished during the batch is a failure."""
    if isinstance(error, FileNotFoundError):
        return bool(error.filename == source)
    is_empty = error.message.endswith(("contains no data files", "no objects found"))
    return error.code == "NOT_FOUND" and (is_empty or error.message.startswith(f"source {source}: "))
