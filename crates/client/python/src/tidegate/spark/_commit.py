"""The driver's side of a write: commits staged files exactly once, and removes them. It does not need PySpark."""

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from .._connection import Connection
from .._errors import TidegateError
from .._node import Node
from .._results import Batch, batch_from_message
from ._options import Options
from ._replay import review_replay
from ._staging import StagedFile, Staging
from ._write_id import WriteId

_log = logging.getLogger("tidegate.spark")

_POLL_SECONDS = 0.5
_SUBMISSIONS_MAX = 5
# More files are listed in a manifest, because a job stores its request in Raft.
_URLS_MAX = 64
# After these errors, the batch's job waits and then continues.
_OUTAGE_CODES = ("UNAVAILABLE", "IO", "STORAGE_FULL", "TIMED_OUT")


def commit(options: Options, write: WriteId, names: Sequence[str]) -> None:
    """Commits exactly these files as one version, unless there are none or the write is already committed."""
    staging = Staging(options.staging, options.table)
    with options.connect() as lake:
        manifest = staging.write_manifest(write.batch_id, names) if len(names) > _URLS_MAX else None
        submitted = write
        try:
            if names and not _apply_files(lake, options, write, names, manifest):
                if replay := review_replay(lake, options, write, names):
                    submitted = replay
                    _apply_files(lake, options, replay, names, manifest)
        except TidegateError as error:
            # A failed write that commits later would add its rows twice when the application repeats it. A micro-batch
            # may continue, because its replay has the same id.
            if write.number is None and error.code in _OUTAGE_CODES and not error.connection_lost:
                _cancel(lake, options.table, submitted.batch_id)
            # After a transient error, a node may have accepted the batch without listing it yet.
            if not error.retryable and error.code != "TIMED_OUT":
                with _cleanup(options):
                    if not _is_running(lake, options.table, submitted.batch_id):
                        staging.remove([*names, manifest] if manifest else names)
            raise
        with _cleanup(options):
            _sweep(lake, options, staging, write, is_committed=bool(names))


def discard(options: Options, names: Sequence[str]) -> None:
    """Removes files that were never submitted."""
    with _cleanup(options):
        Staging(options.staging, options.table).remove(names)


def _cancel(lake: Connection, table: str, batch_id: str) -> None:
    try:
        lake.cancel_batch(table, batch_id)
    except TidegateError as error:
        if error.code != "NOT_FOUND":
            _log.warning("table %s: failed to cancel batch %s, which may still commit: %s", table, batch_id, error)


def _apply_files(
    lake: Connection, options: Options, write: WriteId, names: Sequence[str], manifest: str | None
) -> bool:
    """Returns False if the write was already committed with other files."""
    staging = Staging(options.staging, options.table)
    if manifest:
        return _apply(lake, options.table, write, [{"url": staging.url(manifest), "format": "manifest"}])
    return _apply(lake, options.table, write, [{"url": staging.url(name), "format": "parquet"} for name in names])


def _apply(lake: Connection, table: str, write: WriteId, sources: list[dict[str, str]]) -> bool:
    for remaining in reversed(range(_SUBMISSIONS_MAX)):
        try:
            batch = _submit(lake, table, write, sources)
        except TidegateError as error:
            # A replay has other files than the first submission, which may even be running still.
            if error.code == "BATCH_CONTENT_MISMATCH":
                earlier = _finished(lambda: lake.batch(table, write.batch_id))
                if earlier is None or earlier.result is None:
                    if remaining:
                        continue
                    raise
            elif error.code != "ALREADY_APPLIED":
                raise
            break
        for warning in batch.result.warnings if batch and batch.result else ():
            _log.warning("table %s: %s", table, warning)
        if batch and batch.result and batch.result.repeated:
            _log.warning("table %s: batch %s is already committed, so it is skipped", table, write.batch_id)
        return True
    return False


def _submit(lake: Connection, table: str, write: WriteId, sources: list[dict[str, str]]) -> Batch | None:
    # A sequence number is remembered permanently, and a batch id only as long as the Delta log.
    sequence = None if write.number is None else {"source": write.source, "number": write.number}
    request = {"table": table, "batch_id": write.batch_id, "sequence": sequence, "sources": sources, "wait": True}

    def attempt(node: Node) -> Batch:
        batch = batch_from_message(node.call("BatchService", "SubmitBatch", **request).batch)
        if batch.error:
            raise batch.error
        return batch

    # A node that shuts down responds before the batch has finished.
    return _finished(lambda: lake._cluster.retry(attempt))


def _finished(status: Callable[[], Batch | None]) -> Batch | None:
    while (batch := status()) and batch.state == "running":
        time.sleep(_POLL_SECONDS)
    return batch


def _sweep(lake: Connection, options: Options, staging: Staging, write: WriteId, is_committed: bool) -> None:
    """Removes the files of this write and its query's earlier ones, and old files of any other writer."""
    batches: dict[str, list[StagedFile]] = defaultdict(list)
    for file in staging.files():
        batches[file.batch_id].append(file)
    orphaned_before = time.time() - options.orphan_hours * 3600
    for batch_id, files in batches.items():
        distance = write.distance_to(batch_id)
        is_passed = distance is not None and distance <= 0
        if is_passed or max(file.modified_seconds for file in files) < orphaned_before:
            if (is_committed and distance == 0) or not _is_running(lake, options.table, batch_id):
                staging.remove(file.name for file in files)


def _is_running(lake: Connection, table: str, batch_id: str) -> bool:
    try:
        batch = lake.batch(table, batch_id)
    except TidegateError as error:
        if error.code == "TABLE_NOT_FOUND":
            return False
        raise
    if batch is None:
        return False
    return batch.state == "running" or (batch.error is not None and batch.error.code == "OUTCOME_UNKNOWN")


@contextmanager
def _cleanup(options: Options) -> Iterator[None]:
    """A failed cleanup must neither fail a committed write nor hide another error. A later write repeats it."""
    try:
        yield
    except (OSError, TidegateError) as error:
        _log.warning("table %s: failed to remove staged files from %s: %s", options.table, options.staging, error)
