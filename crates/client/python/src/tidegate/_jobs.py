"""Jobs: long work that the cluster records, so that any node can report, cancel or take over."""

import json
import math
import os
import time
import uuid
from collections.abc import Iterable, Iterator
from datetime import datetime, timezone
from typing import Any, Generic, Literal, TypeVar, cast

from ._client import Client, Spec, _spec_text
from ._cluster import Cluster
from ._errors import TidegateError, from_message
from ._job_results import (
    AlterResult,
    BatchProgress,
    ExportResult,
    JobResult,
    OptimizeResult,
    Receipt,
    VacuumResult,
    VerifyResult,
    optional,
    progress_of,
    result_of,
)
from ._keys import key_json, listed_keys
from ._node import Node
from ._results import Batch, batch_from_message
from ._upload import StrPath

R = TypeVar("R", bound=JobResult)

_FIRST_POLL_SECONDS = 0.02
_MAX_POLL_SECONDS = 1.0
_PAGE_SIZE_MAX = 1000


class Job(Generic[R]):
    """A job as of the last call that read it. It works as long as its connection is open.

    A job of the kind `statement` has no `result`, and may have no `table`. Its `statement` is a word such as `INSERT`.
    """

    id: str
    table: str
    kind: Literal["batch", "optimize", "vacuum", "verify", "export", "alter", "erase", "statement"]
    statement: str | None
    state: Literal["queued", "running", "succeeded", "failed", "cancelled"]
    batch_id: str | None
    node_id: int | None
    takeovers: int
    submitted_at: datetime
    finished_at: datetime | None
    waiting_for: str | None
    progress: BatchProgress | None
    result: R | None
    error: TidegateError | None

    def __init__(self, cluster: Cluster, message: Any) -> None:
        self._cluster = cluster
        self._update(message)

    def __repr__(self) -> str:
        return f"Job(id={self.id!r}, table={self.table!r}, kind={self.kind!r}, state={self.state!r})"

    @property
    def finished(self) -> bool:
        """Whether the job has succeeded, failed or been cancelled."""
        return self.state in ("succeeded", "failed", "cancelled")

    def refresh(self) -> "Job[R]":
        """Reads the job's current status, and returns this object."""
        return self._update(self._cluster.call("JobService", "GetJob", job_id=self.id).job)

    def wait(self, timeout: float | None = None) -> R:
        """Returns the job's result or raises its error. After `timeout` seconds, raises `TIMED_OUT` instead."""
        return self._wait(timeout, ends_at_outage=False)

    def _wait(self, timeout: float | None, *, ends_at_outage: bool) -> R:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        hint = "the job continues; wait again or cancel it"
        timed_out = TidegateError("TIMED_OUT", f"job {self.id} did not finish within {timeout}s", hint)

        def poll(node: Node) -> Any:
            try:
                return node.call("JobService", "GetJob", job_id=self.id).job
            except TidegateError as error:
                if not error.retryable and error.code != "TIMED_OUT":
                    raise
                if time.monotonic() >= deadline:
                    raise timed_out from error
                if error.code == "TIMED_OUT":
                    # The node is frozen or overloaded, and another can respond.
                    raise TidegateError("UNAVAILABLE", error.message) from error
                raise

        delays = poll_delays(_MAX_POLL_SECONDS)
        while self.result is None and self.error is None:
            if self._update(self._cluster.retry(poll)).finished:
                break
            if ends_at_outage and self._outage:
                raise self._outage
            if (remaining := deadline - time.monotonic()) <= 0:
                raise timed_out
            time.sleep(min(next(delays), remaining))
        if self.error:
            raise self.error
        if self.result is None and self.kind != "statement":
            message = f"job {self.id} succeeded, but its {self.kind} result is not available"
            raise TidegateError("UNSUPPORTED", message)
        return cast(R, self.result)

    def cancel(self) -> bool:
        """Returns whether the job is cancelled. One that has finished or prepared its commit is not."""
        return self._update(self._cluster.call("JobService", "CancelJob", job_id=self.id).job).state == "cancelled"

    def _update(self, job: Any) -> "Job[R]":
        state = job.DESCRIPTOR.fields_by_name["state"].enum_type.values_by_number[job.state]
        self.id, self.table, self.kind = job.job_id, job.table, job.kind
        self.state = state.name.removeprefix("JOB_STATE_").lower()
        # During a rolling upgrade, a node's message may lack this field.
        self.statement = getattr(job, "statement", None) or None
        self.batch_id = job.batch_id or None
        self.node_id = optional(job, "node_id")
        self.takeovers = job.takeovers_count
        self.submitted_at = job.submitted_at.ToDatetime(timezone.utc)
        self.finished_at = job.finished_at.ToDatetime(timezone.utc) if job.HasField("finished_at") else None
        outage = job.outage
        self._outage = TidegateError(outage.code, outage.message, outage.hint) if outage.code else None
        self.waiting_for = job.waiting_for or None
        self.progress = progress_of(job)
        self.result = cast(R | None, result_of(job))
        if self.state == "cancelled":
            self.error = TidegateError("CANCELLED", f"job {self.id} was cancelled")
        elif job.HasField("error"):
            self.error = from_message(job.error)
        else:
            self.error = None
        return self


class JobClient(Client):
    """Starting a job returns at once. Repeating a `job_id` returns the job that has it, whatever its state."""

    def start_optimize(self, table: str, *, full: bool = False, job_id: str | None = None) -> Job[OptimizeResult]:
        """Starts compacting a table. `full` rewrites every file."""
        return self._start(table, job_id, optimize={"full": full})

    def start_vacuum(self, table: str, *, job_id: str | None = None) -> Job[VacuumResult]:
        """Starts deleting the files that no retained version needs."""
        return self._start(table, job_id, vacuum={})

    def start_verify(self, table: str, *, index: bool = False, job_id: str | None = None) -> Job[VerifyResult]:
        """Starts checking a table's files, and its key index if `index` is set. Differences do not fail the job."""
        return self._start(table, job_id, verify={"index": index})

    def start_export(
        self, table: str, location: StrPath, *, version: int | None = None, job_id: str | None = None
    ) -> Job[ExportResult]:
        """Starts writing a version as plain Parquet files, to a URL or to a directory of the nodes."""
        url = os.fspath(location)
        if not url:
            raise ValueError("location: expected a URL or a directory, found an empty string")
        if "://" not in url:
            url = f"file://{os.path.abspath(url)}"
        return self._start(table, job_id, export={"location": url, "version": version})

    def start_alter(self, table: str, spec: Spec, *, job_id: str | None = None) -> Job[AlterResult]:
        """Like `alter_table`, but returns at once. Renaming or dropping a column rewrites the table."""
        return self._start(table, job_id, alter={"spec": _spec_text(spec)})

    def erase(
        self,
        table: str,
        keys: Iterable[Any] = (),
        *,
        where: str | None = None,
        block: bool = False,
        force: bool = False,
        require_match: bool = False,
        cascade: bool = False,
        allow_remains: bool = False,
        dry_run: bool = False,
    ) -> Receipt:
        """Removes keys, and those of the rows that match `where`, from all files. Deletes the earlier versions.

        Returns the receipt, or with `dry_run` the cost. A key is a dict by column, or the value of a single column.
        Without a match, all versions stay and the receipt has a warning; `require_match` raises NOT_FOUND instead.
        Materialized views are always cleaned, and `cascade` also erases the rows in the other derived tables.
        Raises ERASURE_INCOMPLETE if the receipt lists values that remain, unless `allow_remains` is set.
        """
        request = _erasure_job(
            keys,
            where,
            block=block,
            force=force,
            require_match=require_match,
            cascade=cascade,
            allow_remains=allow_remains,
        )
        if not dry_run:
            job: Job[Receipt] = self._start(table, None, erase_with=request)
            return job._wait(None, ends_at_outage=True)
        response = self._cluster.call("MaintenanceService", "EraseWith", table=table, job=request, dry_run=True)
        return dict(json.loads(response.report))

    def start_erase(
        self,
        table: str,
        keys: Iterable[Any] = (),
        *,
        where: str | None = None,
        block: bool = False,
        force: bool = False,
        require_match: bool = False,
        cascade: bool = False,
        allow_remains: bool = False,
        job_id: str | None = None,
    ) -> Job[Receipt]:
        """Like `erase`, but returns once the keys are selected."""
        request = _erasure_job(
            keys,
            where,
            block=block,
            force=force,
            require_match=require_match,
            cascade=cascade,
            allow_remains=allow_remains,
        )
        return self._start(table, job_id, erase_with=request)

    def job(self, job_id: str) -> Job[JobResult] | None:
        """Returns a job, or None if the cluster does not know it or no longer retains it."""
        try:
            return Job(self._cluster, self._cluster.call("JobService", "GetJob", job_id=job_id).job)
        except TidegateError as error:
            if error.code == "NOT_FOUND":
                return None
            raise

    def jobs(self, table: str | None = None, *, limit: int | None = None) -> list[Job[JobResult]]:
        """Returns unfinished jobs, then finished ones, latest first. `refresh` adds a job's progress and result."""
        if limit is not None and limit < 0:
            raise ValueError(f"limit: expected 0 or more, found {limit}")
        size = min(limit or _PAGE_SIZE_MAX, _PAGE_SIZE_MAX)
        # A job that finishes between two requests can be on both pages.
        found: dict[str, Job[JobResult]] = {}
        token = ""
        while True:
            page = self._cluster.call("JobService", "ListJobs", table=table, page_size=size, page_token=token)
            found.update((job.job_id, Job(self._cluster, job)) for job in page.jobs)
            if not (token := page.next_page_token) or (limit is not None and len(found) >= limit):
                return list(found.values())[:limit]

    def cancel_batch(self, table: str, batch_id: str) -> Batch | None:
        """Cancels a batch by its id. Returns its status, or None if the cluster does not know it."""
        try:
            response = self._cluster.call("BatchService", "CancelBatch", table=table, batch_id=batch_id)
        except TidegateError as error:
            if error.code == "NOT_FOUND":
                return None
            raise
        return batch_from_message(response.batch)

    def _start(self, table: str, job_id: str | None, **work: Any) -> Job[Any]:
        # With an id from the client, a retry after a lost response finds the job of the first attempt.
        job_id = job_id or str(uuid.uuid4())
        response = self._cluster.call("JobService", "SubmitJob", table=table, job_id=job_id, **work)
        return Job(self._cluster, response.job)


def _erasure_job(
    keys: Iterable[Any], where: str | None, *, block: bool, force: bool, **options: bool
) -> dict[str, Any]:
    erasure = {"keys": list(map(key_json, listed_keys(keys))), "condition": where, "block": block, "force": force}
    return {"erasure": erasure, **options}


def poll_delays(longest: float) -> Iterator[float]:
    """Yields growing delays, so that short work is noticed early and long work causes few calls."""
    delay = _FIRST_POLL_SECONDS
    while True:
        yield (delay := min(delay, longest))
        delay *= 1.5
