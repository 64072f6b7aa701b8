"""What calls return. Fields that a newer server adds are ignored."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime, timezone
from typing import Any, Literal

from ._errors import TidegateError, from_message


@dataclass(frozen=True)
class BatchWarning:
    """A condition worth attention in a committed batch, with an example position."""

    code: str
    message: str
    column: str | None
    position: str | None
    count: int

    def __str__(self) -> str:
        where = ", ".join(filter(None, [self.column and f"column {self.column}", self.position]))
        return f"{self.code}: {self.message}" + (f" ({where})" if where else "")


@dataclass(frozen=True)
class ExpectationCounts:
    """The rows that one expectation tested."""

    passed: int
    failed: int


@dataclass(frozen=True)
class BatchResult:
    """The outcome of a batch, with the fields of `tidegate apply -o json`.

    `watermark` is a JSON value: a number, an ISO 8601 string, or a dict for a composite sequence. If `repeated` is
    true, an earlier submission committed the batch, and the result equals that of the earlier submission.
    """

    table: str
    batch_id: str
    version: int
    watermark: Any
    offsets: dict[str, int]
    events: int
    inserted: int
    updated: int
    deleted: int
    unchanged: int
    late: int
    duplicates: int
    ties: int
    ignored: int
    unresolved: int
    absent: int
    unrepresentable: int
    quarantined: int
    files_written: int
    files_touched: int
    bytes_written: int
    seconds: float
    other: dict[str, int]
    warnings: list[BatchWarning]
    expectations: dict[str, ExpectationCounts] = field(default_factory=dict)
    repeated: bool = field(default=False, compare=False)


@dataclass(frozen=True)
class Batch:
    """The status of a submitted batch. `Connection.job` takes its `job_id`."""

    table: str
    batch_id: str
    state: Literal["running", "succeeded", "failed", "cancelled"]
    result: BatchResult | None = None
    error: TidegateError | None = None
    job_id: str | None = field(default=None, compare=False)


@dataclass(frozen=True)
class KeyRangeInfo:
    """One key range of a large table. `keys` is an estimate, and `owner` is its worker's node id.

    `last_key` has a value for each key column. It is None for the last range, or if you may not read the table's rows.
    The owner is None without workers, or if you may not see the status of nodes.
    """

    last_key: list[Any] | None
    keys: int
    index_bytes: int
    index_runs: int
    owner: int | None
    owner_endpoint: str | None


@dataclass(frozen=True)
class ViewStatus:
    """How current a materialized view is. `lag_seconds` is None if the lag is unknown."""

    state: str
    lag_seconds: float | None
    overdue_seconds: float
    reason: str | None
    refresh_seconds: float | None = None
    refresh_method: str | None = None


@dataclass(frozen=True)
class StorageUsage:
    """The space in the lake as of a recent listing. Vacuum deletes the retained bytes after the retention."""

    live_bytes: int
    retained_bytes: int
    growth_bytes_per_day: int


@dataclass(frozen=True)
class TableInfo:
    """A table at its latest version. `watermark` is None before the first event. `warnings` are unacknowledged."""

    name: str
    location: str
    version: int
    watermark: Any
    rows: int
    files: int
    bytes: int
    spec: dict[str, Any]
    warnings: list[BatchWarning] = field(default_factory=list)
    key_ranges: list[KeyRangeInfo] = field(default_factory=list)
    view: ViewStatus | None = None
    storage: StorageUsage | None = None
    stops: list[TidegateError] = field(default_factory=list)


@dataclass(frozen=True)
class TableSource:
    """A source of numbered batches, with the fields of `tidegate table sources`."""

    source: str
    producer_epoch: int
    highest_number: int | None
    last_batch_at: datetime | None


@dataclass(frozen=True)
class TableVersion:
    """One version of a Delta table. `exact` is set if it is exactly as of its pipeline's position."""

    version: int
    location: str
    exact: bool


@dataclass(frozen=True)
class PipelineVersions:
    """The tables of a pipeline after one batch, by name.

    For a mirror, they have the transactions before `position`, which is `position_text` in the database's notation.
    `reason` is set while no later batch can be completed.
    """

    tables: dict[str, TableVersion]
    position: int | None
    position_text: str | None
    completed_at: datetime
    reason: str | None


def source_from_message(message: Any) -> TableSource:
    number = message.highest_number if message.HasField("highest_number") else None
    time = message.last_batch_at.ToDatetime(timezone.utc) if message.HasField("last_batch_at") else None
    return TableSource(message.source, message.producer_epoch, number, time)


def versions_from_message(message: Any) -> PipelineVersions:
    return PipelineVersions(
        tables={own.table: TableVersion(own.version, own.location, own.exact) for own in message.tables},
        position=message.position if message.HasField("position") else None,
        position_text=message.position_text if message.HasField("position_text") else None,
        completed_at=datetime.fromtimestamp(message.completed_at.ToMilliseconds() / 1000, timezone.utc),
        reason=message.reason or None,
    )


def result_from_json(result: Mapping[str, Any]) -> BatchResult:
    warnings = [
        BatchWarning(item["code"], item["message"], item["column"] or None, item["position"] or None, item["count"])
        for item in result.get("warnings", ())
    ]
    rules = result.get("expectations", {}).items()
    expectations = {rule: ExpectationCounts(counts["passed"], counts["failed"]) for rule, counts in rules}
    values = {"other": {}, "repeated": False, **result, "warnings": warnings, "expectations": expectations}
    return BatchResult(**{own.name: values[own.name] for own in fields(BatchResult)})


def result_from_message(table: str, batch_id: str, result: Any) -> BatchResult:
    values = _fields(result)
    values.update(
        table=table,
        batch_id=batch_id,
        watermark=json.loads(values["watermark"] or "null"),
        offsets=dict(values["offsets"]),
        other=dict(values["other"]),
        expectations={rule: _fields(counts) for rule, counts in values["expectations"].items()},
        seconds=values["elapsed"].ToNanoseconds() / 1e9,
        warnings=map(_fields, values["warnings"]),
    )
    return result_from_json(values)


def batch_from_message(batch: Any) -> Batch:
    table, batch_id, job_id = batch.table, batch.batch_id, batch.job_id or None
    if batch.HasField("result"):
        return Batch(table, batch_id, "succeeded", result_from_message(table, batch_id, batch.result), job_id=job_id)
    if batch.HasField("error"):
        error = from_message(batch.error)
        return Batch(table, batch_id, "failed", error=error, job_id=job_id)
    states = batch.DESCRIPTOR.fields_by_name["state"].enum_type.values_by_name
    if batch.state == states["BATCH_STATE_CANCELLED"].number:
        error = TidegateError("CANCELLED", f"batch {batch_id} was cancelled")
        return Batch(table, batch_id, "cancelled", error=error, job_id=job_id)
    return Batch(table, batch_id, "running", job_id=job_id)


def table_from_message(table: Any) -> TableInfo:
    return TableInfo(
        name=table.name,
        location=table.location,
        version=table.version,
        watermark=json.loads(table.watermark or "null"),
        rows=table.rows_count,
        files=table.files_count,
        bytes=table.bytes,
        spec=json.loads(table.spec)["spec"],
        warnings=warnings_from_message(table),
        key_ranges=[_key_range_from_message(key_range) for key_range in table.key_ranges],
        view=_view_from_message(table.view) if table.HasField("view") else None,
        storage=storage_from_message(table),
        stops=[from_message(stop.error) for stop in table.stops],
    )


def storage_from_message(owner: Any) -> StorageUsage | None:
    if not owner.HasField("storage"):
        return None
    return StorageUsage(owner.storage.live_bytes, owner.storage.retained_bytes, owner.storage.growth_bytes_per_day)


def _view_from_message(view: Any) -> ViewStatus:
    method = view.refresh_method or None
    return ViewStatus(
        state=view.state,
        lag_seconds=view.lag_seconds if view.HasField("lag_seconds") else None,
        overdue_seconds=view.overdue_seconds,
        reason=view.reason or None,
        refresh_seconds=view.refresh_seconds if method else None,
        refresh_method=method,
    )


def _key_range_from_message(key_range: Any) -> KeyRangeInfo:
    return KeyRangeInfo(
        last_key=json.loads(key_range.last_key),
        keys=key_range.keys_count,
        index_bytes=key_range.index_bytes,
        index_runs=key_range.index_runs_count,
        owner=key_range.owner if key_range.HasField("owner") else None,
        owner_endpoint=key_range.owner_endpoint or None,
    )


def warnings_from_message(message: Any) -> list[BatchWarning]:
    return [
        BatchWarning(warning.code, warning.message, warning.column or None, warning.position or None, warning.count)
        for warning in message.warnings
    ]


def _fields(message: Any) -> dict[str, Any]:
    return {name: getattr(message, name) for name in message.DESCRIPTOR.fields_by_name}
