"""The progress and results of jobs. Fields that a newer server adds are ignored."""

import json
from dataclasses import dataclass
from typing import Any, TypeAlias

from ._results import BatchResult, result_from_message


@dataclass(frozen=True)
class BatchProgress:
    """How far a running batch is. `phase` is `queue`, `decode`, `merge` or `commit`. Unknown values are None."""

    phase: str | None
    events_read: int
    bytes_read: int
    bytes_total: int | None
    buckets_merged: int
    buckets_total: int | None


@dataclass(frozen=True)
class OptimizeResult:
    """The outcome of a compaction. `version` is None if there was nothing to compact."""

    version: int | None
    files_removed: int
    files_added: int
    bytes_removed: int
    bytes_added: int
    rows: int
    dead_rows_dropped: int


@dataclass(frozen=True)
class VacuumResult:
    """What a vacuum deleted. `has_more` is set if it reached its limit."""

    oldest_version: int
    files: int
    bytes: int
    log_files: int
    has_more: bool


@dataclass(frozen=True)
class VerifyResult:
    """`differences` describes the first inconsistencies. `rows` and `tombstones` are counted only with `index`."""

    version: int
    files: int
    bytes: int
    deleted_rows: int
    hidden_files: int
    rows: int | None
    tombstones: int | None
    differences_count: int
    differences: list[str]


@dataclass(frozen=True)
class ExportResult:
    """The exported version, and the size of its Parquet files."""

    version: int
    rows: int
    files: int
    bytes: int


@dataclass(frozen=True)
class AlterResult:
    """The table's version after a change of its spec."""

    version: int


# The receipt of an erasure, as `tidegate erase` prints it.
Receipt: TypeAlias = dict[str, Any]
# A statement's job has no result.
JobResult: TypeAlias = (
    BatchResult | OptimizeResult | VacuumResult | VerifyResult | ExportResult | AlterResult | Receipt | None
)


def optional(message: Any, name: str) -> Any:
    return getattr(message, name) if message.HasField(name) else None


def progress_of(job: Any) -> BatchProgress | None:
    if not job.HasField("progress"):
        return None
    return BatchProgress(
        phase=job.progress.phase or None,
        events_read=job.progress.events_read_count,
        bytes_read=job.progress.source_bytes_read,
        bytes_total=job.progress.source_bytes_total or None,
        buckets_merged=job.progress.buckets_merged_count,
        buckets_total=job.progress.buckets_total or None,
    )


def result_of(job: Any) -> JobResult:
    match job.WhichOneof("result"):
        case "batch":
            return result_from_message(job.table, job.batch_id, job.batch)
        case "optimize":
            return OptimizeResult(
                version=optional(job.optimize, "version"),
                files_removed=job.optimize.files_removed_count,
                files_added=job.optimize.files_added_count,
                bytes_removed=job.optimize.bytes_removed,
                bytes_added=job.optimize.bytes_added,
                rows=job.optimize.rows_count,
                dead_rows_dropped=job.optimize.dead_rows_dropped_count,
            )
        case "vacuum":
            return VacuumResult(
                oldest_version=job.vacuum.oldest_version,
                files=job.vacuum.files_count,
                bytes=job.vacuum.bytes,
                log_files=job.vacuum.log_files_count,
                has_more=job.vacuum.has_more,
            )
        case "verify":
            return VerifyResult(
                version=job.verify.version,
                files=job.verify.files_count,
                bytes=job.verify.bytes,
                deleted_rows=job.verify.deleted_rows_count,
                hidden_files=job.verify.hidden_files_count,
                rows=optional(job.verify, "rows_count"),
                tombstones=optional(job.verify, "tombstones_count"),
                differences_count=job.verify.differences_count,
                differences=list(job.verify.differences),
            )
        case "export":
            return ExportResult(job.export.version, job.export.rows_count, job.export.files_count, job.export.bytes)
        case "alter":
            return AlterResult(job.alter.version)
        case "erase":
            return dict(json.loads(job.erase.report))
    return None
