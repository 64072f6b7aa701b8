"""The driver's side of a write: commits staged files exactly once, and removes them. It does not need PySpark."""

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from .._connection import Connection
from .._errors import TidegateError
from .._node import Node
from .._results import Batch, batch_from_message
from ._options import Options
from ._staging import StagedFile, Staging

_log = logging.getLogger("tidegate.spark")

_POLL_SECONDS = 0.5
_SUBMISSIONS_MAX = 5
# After these errors, the batch's job waits and then continues.
_OUTAGE_CODES = ("UNAVAILABLE", "IO", "STORAGE_FULL", "TIMED_OUT")


@dataclass(frozen=True)
class WriteId:
    """A batch write, or the micro-batch `number` of the query `source`."""

    source: str
    number: int | None = None

    @classmethod
    def of_query(cls, query_id: str, name: str | None, number: int) -> "WriteId":
        """Spark stores the query id in the checkpoint, so the id changes when the batch numbers restart."""
        return cls(f"spark-{query_id}-{name}" if name else f"spark-{query_id}", number)

    @property
    def batch_id(self) -> str:
        return self.source if self.number is None else f"{self.source}-{self.number}"

    def distance_to(self, batch_id: str) -> int | None:
        """How many micro-batches later another batch is, or None if it belongs to another writer."""
        if self.number is None:
            return 0 if batch_id == self.source else None
        source, _, number = batch_id.rpartition("-")
        return int(number) - self.number if source == self.source and number.isdecimal() else None


def commit(options: Options, write: WriteId, names: Sequence[str]) -> None:
    """Commits exactly these files as one version, unless there are none or the write is already committed."""
    staging = Staging(options.staging, options.table)
    with options.connect() as lake:
        try:
            if names:
                _apply(lake, options.table, write, [staging.url(name) for name in names])
        except TidegateError as error:
            # A failed write that commits later would add its rows twice when the application repeats it. A micro-batch
            # may continue, because its replay has the same id.
            if write.number is None and error.code in _OUTAGE_CODES and not error.connection_lost:
                _cancel(lake, options.table, write.batch_id)
            # After a transient error, a node may have accepted the batch without listing it yet.
            if not error.retryable and error.code != "TIMED_OUT":
                with _cleanup(options):
                    if not _is_running(lake, options.table, write.batch_id):
                        staging.remove(names)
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


def _apply(lake: Connection, table: str, write: WriteId, urls: list[str]) -> None:
    for remaining in reversed(range(_SUBMISSIONS_MAX)):
        try:
            batch = _submit(lake, table, write, urls)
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
            _check_replay(lake, table, write)
            _log.warning("table %s: batch %s is already committed, so it is skipped", table, write.batch_id)
        else:
            for warning in batch.result.warnings if batch and batch.result else ():
                _log.warning("table %s: %s", table, warning)
        return


def _submit(lake: Connection, table: str, write: WriteId, urls: list[str]) -> Batch | None:
    # A sequence number is remembered permanently, and a batch id only as long as the Delta log.
    sequence = None if write.number is None else {"source": write.source, "number": write.number}
    sources = [{"url": url, "format": "parquet"} for url in urls]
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


def _check_replay(lake: Connection, table: str, write: WriteId) -> None:
    """Spark replays only its latest micro-batch. An earlier number may hold other rows, so it must not be skipped."""
    if write.number is None:
        return
    for batch_id in _committed_ids(lake, table):
        distance = write.distance_to(batch_id)
        if distance is None:
            continue
        if distance > 0:
            message = (
                f"table {table}: the query is at micro-batch {write.number}, "
                f"but has already committed micro-batch {write.number + distance}"
            )
            hint = "its checkpoint was restored or partly deleted; start the query with a new checkpoint location"
            raise TidegateError("ALREADY_APPLIED", message, hint)
        return


def _committed_ids(lake: Connection, table: str) -> Iterator[str]:
    """Latest first."""
    token = ""
    while True:
        page = lake._cluster.call("BatchService", "ListBatches", table=table, page_token=token)
        yield from (batch.batch_id for batch in page.batches if batch.HasField("result"))
        if not (token := page.next_page_token):
            return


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
