"""Decides whether a write whose id is already committed can be skipped without losing rows."""

import logging
from collections.abc import Iterator, Sequence
from typing import Any

from .._connection import Connection
from .._errors import TidegateError
from ._options import Options
from ._staging import Staging
from ._write_id import WriteId

_log = logging.getLogger("tidegate.spark")


def review_replay(lake: Connection, options: Options, write: WriteId, names: Sequence[str]) -> WriteId | None:
    """Returns the id under which a replay with these files must be applied, or None if it is skipped.

    Raises an error if it can be neither applied nor skipped.
    """
    _require_latest(lake, options.table, write)
    committed = _committed_rows(lake, options.table, write)
    replayed = _staged_rows(options, names)
    if committed is None or replayed is None:
        _log.warning("table %s: the rows of batch %s can no longer be compared", options.table, write.batch_id)
    elif committed != replayed:
        message = f"table {options.table}: batch {write.batch_id} has {committed} rows, but its replay has {replayed}"
        # A table with a key merges the rows that it already has, whereas an append table would repeat them.
        if options.on_replay_mismatch is None and lake.describe(options.table).spec.get("keys"):
            _log.warning("%s, so the replay is applied too", message)
            return WriteId(f"{write.batch_id}.replay{replayed}")
        if options.on_replay_mismatch != "warn":
            identity = "batch_id" if write.number is None else "checkpoint location"
            hint = f"write the missing rows with a new {identity}, or set on_replay_mismatch to warn to skip the replay"
            raise TidegateError("BATCH_CONTENT_MISMATCH", message, hint)
        _log.warning("REPLAY_MISMATCH: %s", message)
        report: dict[str, Any] = {"batch_id": write.batch_id, "committed_rows": committed, "replayed_rows": replayed}
        lake._cluster.call("TableService", "ReportReplayMismatch", table=options.table, **report)
    _log.warning("table %s: batch %s is already committed, so it is skipped", options.table, write.batch_id)
    return None


def _committed_rows(lake: Connection, table: str, write: WriteId) -> int | None:
    """None if the commit has left the Delta log. Its counts are then missing or 0, and no write is empty."""
    batch = lake.batch(table, write.batch_id)
    if batch is None or batch.result is None:
        return None
    return batch.result.events + sum(batch.result.other.values()) or None


def _staged_rows(options: Options, names: Sequence[str]) -> int | None:
    """None if a concurrent driver has committed the same id, and removed all files of that id."""
    try:
        return Staging(options.staging, options.table).count_rows(names)
    except FileNotFoundError:
        return None


def _require_latest(lake: Connection, table: str, write: WriteId) -> None:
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
