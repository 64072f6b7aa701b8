"""What the calls on pipelines return."""

from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any

from ._errors import TidegateError, from_message
from ._job_results import optional
from ._results import BatchWarning, StorageUsage, storage_from_message, warnings_from_message


@dataclass(frozen=True)
class Verification:
    """The latest comparison of a table with its source. `status` is equal, different, skipped or failed."""

    status: str
    differences: int
    reason: str | None
    finished_at: datetime | None
    equal_at: datetime | None
    bytes_per_day: int | None = None


@dataclass(frozen=True)
class PipelineTable:
    """A target table. A lag that is unknown is None. Only a mirror's tables have a `state`."""

    state: str | None
    lag_seconds: float | None
    lag_events: int | None
    error: TidegateError | None
    warnings: list[BatchWarning]
    verification: Verification | None


@dataclass(frozen=True)
class SourceTable:
    """What a mirror does with a source table in one target. `remedy` is the command, SQL or edit that ends `state`."""

    source: str
    table: str
    state: str
    reason: str
    remedy: str
    is_stale: bool
    since: datetime | None


@dataclass(frozen=True)
class PipelineStatus:
    """A pipeline with its target tables by name. `error` and `warnings` belong to no single table."""

    name: str
    source: str
    state: str
    error: TidegateError | None
    warnings: list[BatchWarning]
    tables: dict[str, PipelineTable]
    source_tables: list[SourceTable]
    retained_log_bytes: int | None
    safe_log_bytes: int | None
    storage: StorageUsage | None = None


@dataclass(frozen=True)
class PipelineEvent:
    """A line of `tidegate pipeline events`."""

    time: datetime | None
    kind: str
    table: str | None
    message: str
    code: str | None
    hint: str | None
    by: str | None


@dataclass(frozen=True)
class CleanResult:
    """The retired tables that were dropped, the reason for each that was kept, and the acknowledged warnings."""

    dropped: list[str]
    kept: dict[str, str]
    warnings: list[BatchWarning]
    table_warnings: dict[str, list[BatchWarning]]


def status_from_message(pipeline: Any) -> PipelineStatus:
    return PipelineStatus(
        name=pipeline.name,
        source=pipeline.source,
        state=pipeline.state,
        error=error_of(pipeline),
        warnings=warnings_from_message(pipeline),
        tables={table.table: _table(table) for table in pipeline.tables},
        source_tables=[
            SourceTable(row.source, row.table, row.state, row.reason, row.remedy, row.is_stale, _time(row, "since"))
            for row in pipeline.source_tables
        ],
        retained_log_bytes=optional(pipeline, "retained_log_bytes"),
        safe_log_bytes=optional(pipeline, "safe_log_bytes"),
        storage=storage_from_message(pipeline),
    )


def event_from_message(event: Any) -> PipelineEvent:
    details = {name: optional(event, name) for name in ("table", "code", "hint", "by")}
    return PipelineEvent(time=_time(event, "occurred_at"), kind=event.kind, message=event.message, **details)


def clean_from_message(response: Any) -> CleanResult:
    return CleanResult(
        dropped=[table.table for table in response.tables if table.dropped],
        kept={table.table: table.kept_reason for table in response.tables if table.kept_reason},
        warnings=warnings_from_message(response),
        table_warnings={table.table: warnings_from_message(table) for table in response.tables if table.warnings},
    )


def error_of(message: Any) -> TidegateError | None:
    error = optional(message, "error")
    return None if error is None else from_message(error)


def _table(table: Any) -> PipelineTable:
    verification = optional(table, "verification")
    return PipelineTable(
        state=optional(table, "state"),
        lag_seconds=optional(table, "lag_seconds"),
        lag_events=optional(table, "lag_events"),
        error=error_of(table),
        warnings=warnings_from_message(table),
        verification=None if verification is None else _verification(verification),
    )


def _verification(result: Any) -> Verification:
    return Verification(
        status=result.status,
        differences=result.differences_count,
        reason=optional(result, "reason"),
        finished_at=_time(result, "finished_at"),
        equal_at=_time(result, "equal_at"),
        bytes_per_day=optional(result, "bytes_per_day"),
    )


def _time(message: Any, name: str) -> datetime | None:
    timestamp = optional(message, name)
    return None if timestamp is None else datetime.fromtimestamp(timestamp.ToMilliseconds() / 1000, timezone.utc)
