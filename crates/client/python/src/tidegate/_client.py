"""Tables, batches, reads and SQL."""

import json
import os
import tempfile
import time
import uuid
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import pyarrow as pa
from pyarrow import flight

from . import _upload
from ._cluster import Cluster
from ._errors import TidegateError, TidegateWarning
from ._keys import KeyRows, key_json, listed_keys
from ._node import ALIGNED, Node
from ._results import (
    Batch,
    BatchResult,
    PipelineVersions,
    TableInfo,
    TableSource,
    batch_from_message,
    source_from_message,
    table_from_message,
    versions_from_message,
    warnings_from_message,
)
from ._upload import Data, Upload

Spec: TypeAlias = Mapping[str, Any] | str | os.PathLike[str]
SnapshotVersion: TypeAlias = int | str | date

_POLL_SECONDS = 0.2
_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class SqlResult(NamedTuple):
    """The result of a statement. A query has no `status`."""

    rows: pa.Table
    status: str | None
    warnings: list[str]


class Client:
    """The calls of the Tidegate API. Failures raise `TidegateError`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sql_session: str | None = None
        self._on_warning: Callable[[str], None] = _issue_warning
        # A scheduler sets this, to give a retry id to each script that has none.
        self._retry_id_for: Callable[[str], str | None] | None = None

    def create_table(self, spec: Spec, *, exist_ok: bool = False) -> None:
        """Creates a table from a dict, YAML text or the path of a spec. `exist_ok` leaves an existing table as is."""
        try:
            self._cluster.call("TableService", "CreateTable", spec=_spec_text(spec), idempotent=exist_ok)
        except TidegateError as error:
            if not (exist_ok and error.code == "TABLE_EXISTS"):
                raise

    def alter_table(self, table: str, spec: Spec) -> None:
        """Replaces a table's spec."""
        self._cluster.call("TableService", "AlterTable", table=table, spec=_spec_text(spec))

    def drop_table(self, table: str, *, keep_files: bool = False) -> None:
        """Drops a table and deletes its files, unless `keep_files` is set. Warns of views and flows that read it."""
        try:
            warning = self._cluster.call("PipelineService", "GetTableDependents", table=table).warning
        except TidegateError as error:
            # The drop reports a missing role itself.
            if error.code != "PERMISSION_DENIED":
                raise
            warning = ""
        self._cluster.call("TableService", "DropTable", table=table, keep_files=keep_files, idempotent=False)
        if warning:
            warnings.warn(warning, TidegateWarning, stacklevel=2)

    def tables(self) -> list[str]:
        """Returns the table names in order."""
        names: list[str] = []
        token = ""
        while True:
            page = self._cluster.call("TableService", "ListTables", page_token=token)
            names += [table.name for table in page.tables]
            if not (token := page.next_page_token):
                return names

    def describe(self, table: str) -> TableInfo:
        """Returns a table's version, watermark, size and spec."""
        return table_from_message(self._cluster.call("TableService", "DescribeTable", table=table).table)

    def sources(self, table: str) -> list[TableSource]:
        """Returns the sources of a table's numbered batches, such as Spark queries and pipelines, in name order."""
        sources: list[TableSource] = []
        token = ""
        while True:
            page = self._cluster.call("TableService", "ListTableSources", table=table, page_size=1000, page_token=token)
            sources += map(source_from_message, page.sources)
            if not (token := page.next_page_token):
                return sources

    def forget_sources(self, table: str, sources: Sequence[str]) -> list[str]:
        """Forgets sources, and returns the names that the table had. A batch that one repeats may apply again."""
        response = self._cluster.call("TableService", "ForgetTableSources", table=table, sources=_names(sources))
        return list(response.sources)

    def pipeline_versions(self, name: str, *, wait: bool = False, timeout: float = 600) -> PipelineVersions:
        """Returns each table's version after a pipeline's last complete batch.

        `wait` gives a mirror `timeout` seconds to receive every transaction that committed before the call.
        """
        deadline = time.monotonic() + timeout
        position = self._cluster.call("PipelineService", "GetSourcePosition", name=name).position if wait else None
        while True:
            found = self._cluster.call("PipelineService", "GetPipelineVersions", name=name, min_position=position)
            if found.ready:
                return versions_from_message(found)
            if not wait:
                message = f"pipeline {name}: has no consistent versions, because {found.reason}"
                raise TidegateError("UNAVAILABLE", message)
            if time.monotonic() >= deadline:
                problem = f"did not reach the source's position within {timeout}s"
                raise TidegateError("TIMED_OUT", f"pipeline {name}: {problem}, because {found.reason}")
            time.sleep(_POLL_SECONDS)

    def apply(
        self,
        table: str,
        data: Data,
        batch_id: str | None = None,
        *,
        format: str | None = None,
        snapshot_version: SnapshotVersion | None = None,
        snapshot_position: SnapshotVersion | Mapping[str, Any] | None = None,
        snapshot_scope: str | None = None,
        new_files: bool = False,
        force: bool = False,
        dry_run: bool = False,
    ) -> BatchResult:
        """Applies change events as one table version, exactly once, and returns the counts and watermark.

        `data` is one or more paths or URLs, a pandas or Polars frame, an Arrow stream, an iterable of frames, or a
        list of dicts. Without `batch_id`, the id is derived from the content. With `new_files`, repeating a
        `batch_id` applies the files that are new or have changed. With `force`, files whose rows were deleted are
        loaded again.
        """
        snapshot = _snapshot(snapshot_version, snapshot_position, snapshot_scope)
        flags = {"new_files": new_files or None, "force": force or None}
        options = _present(batch_id=batch_id, format=format, snapshot=snapshot, **flags)
        batch = self._submit(table, data, {**options, "dry_run": dry_run}, wait=True)
        if batch.result is None:
            hint = "repeat the call to keep waiting; the batch is applied once"
            raise TidegateError("TIMED_OUT", f"table {table}: batch {batch.batch_id} is still running", hint)
        for warning in batch.result.warnings:
            warnings.warn(f"table {table}: {warning}", TidegateWarning, stacklevel=2)
        return batch.result

    def submit(
        self,
        table: str,
        data: Data,
        batch_id: str | None = None,
        *,
        format: str | None = None,
        snapshot_version: SnapshotVersion | None = None,
        new_files: bool = False,
        force: bool = False,
    ) -> Batch:
        """Like `apply`, but returns once the batch is accepted. Follow it by its `job_id`.

        An upload is lost if its node dies, and `job` then returns None.
        """
        snapshot = _snapshot(snapshot_version, None)
        flags = {"new_files": new_files or None, "force": force or None}
        options = _present(batch_id=batch_id, format=format, snapshot=snapshot, **flags)
        return self._submit(table, data, options, wait=False)

    def batch(self, table: str, batch_id: str) -> Batch | None:
        """Returns the status of a batch, or None if the cluster does not know it."""
        try:
            response = self._cluster.call("BatchService", "GetBatch", table=table, batch_id=batch_id)
        except TidegateError as error:
            if error.code == "NOT_FOUND":
                return None
            raise
        return batch_from_message(response.batch)

    def read(
        self,
        table: str,
        *,
        columns: Sequence[str] | None = None,
        where: str | None = None,
        version: int | None = None,
        timestamp: datetime | None = None,
        order: bool = False,
        limit: int | None = None,
    ) -> pa.Table:
        """Returns a table's rows. `where` is a SQL condition, and `order` sorts by key."""
        if isinstance(order, str | list | tuple):
            raise TypeError("order: expected True or False; to sort by other columns than the key, use sql()")
        at = _present(version=version, timestamp_ms=_epoch_ms(timestamp))
        names = _names(columns)
        return self._get(read=_present(table=table, columns=names, where=where, order=order, limit=limit, **at))

    def get_rows(
        self,
        table: str,
        keys: Iterable[Any],
        *,
        columns: Sequence[str] | None = None,
        min_version: int | None = None,
        consistency: str | None = None,
    ) -> KeyRows:
        """Returns the rows of up to 10,000 keys. A key of several columns is a tuple, or a dict by column name.

        For a mirrored table, `consistency` is "table", "transaction" or "current".
        """
        keys = listed_keys(keys)
        texts = list(map(key_json, keys))
        options = _present(columns=_names(columns), min_version=min_version, consistency=consistency)
        response = self._cluster.call("TableService", "GetRows", table=table, keys=texts, as_arrow=True, **options)
        for warning in warnings_from_message(response):
            warnings.warn(f"table {table}: {warning}", TidegateWarning, stacklevel=2)
        missing = set(response.missing_keys)
        missing_keys = [key for key, text in zip(keys, texts, strict=True) if text in missing]
        rows = pa.ipc.open_stream(response.arrow_rows, options=ALIGNED).read_all()
        return KeyRows(rows, missing_keys, response.version)

    def scan(
        self, table: str, *, columns: Sequence[str] | None = None, where: str | None = None, version: int | None = None
    ) -> pa.RecordBatchReader:
        """Streams a table that may not fit in memory. A failure after the stream has started is not retried."""
        ticket = _ticket(read=_present(table=table, columns=_names(columns), where=where, version=version))

        def start(node: Node) -> pa.RecordBatchReader:
            with ExitStack() as call:
                client, options = call.enter_context(node.flight_call())
                stream = client.do_get(ticket, options)
                call.callback(stream.cancel)
                return pa.RecordBatchReader.from_batches(stream.schema, _drain(stream, call.pop_all()))

        return self._cluster.retry(start)

    def changes(
        self, table: str, start: int | datetime, end: int | datetime | None = None, *, allow_out_of_range: bool = False
    ) -> pa.Table:
        """Returns the change feed between two versions or commit times, both inclusive."""
        request: dict[str, Any] = {"table": table, "allow_out_of_range": allow_out_of_range}
        for side, bound in (("from", start), ("to", end)):
            if isinstance(bound, datetime):
                request[f"{side}_timestamp_ms"] = _epoch_ms(bound)
            else:
                request[f"{side}_version"] = bound
        return self._get(changes=request)

    def rejects(self, table: str, *, limit: int | None = None) -> pa.Table:
        """Returns quarantined events with their reason and position."""
        return self._get(rejects=_present(table=table, limit=limit))

    def sql(self, statements: str, *, retry_id: str | None = None) -> pa.Table:
        """Runs a statement or script, and returns the last result. Temporary views last as long as the connection.

        With `retry_id`, each write is a job that continues without this client. A call with the same id joins a write
        that is running, returns the result of one that has succeeded, and runs the other statements.
        """
        rows, _, warning_lines = self._run_sql(statements, retry_id)
        for line in warning_lines:
            self._on_warning(line)
        return rows

    def _run_sql(self, statements: str, retry_id: str | None) -> SqlResult:
        if retry_id is None and self._retry_id_for:
            retry_id = self._retry_id_for(statements)
        # A random id covers only the attempts of this call.
        identity = {"id": str(uuid.uuid4())} if retry_id is None else {"retry_id": retry_id}
        result = self._get(**_present(sql=statements, session=self._sql_session, **identity))

        warning_lines: list[str] = []
        status_lines: list[str] = []
        metadata = result.schema.metadata or {}
        if b"tidegate.session" in metadata:
            self._sql_session = metadata[b"tidegate.session"].decode()
            # A query has no message, so its session carries its warnings.
            for warning in json.loads(self._sql_session).get("warnings", ()):
                column = f"column {warning['column']}: " if warning["column"] else ""
                position = f" ({warning['position']})" if warning["position"] else ""
                warning_lines.append(f"warning[{warning['code']}]: {column}{warning['message']}{position}")
        for line in metadata.get(b"tidegate.message", b"").decode().splitlines():
            (warning_lines if line.startswith(("warning:", "warning[")) else status_lines).append(line)
        status = "\n".join(status_lines) if b"tidegate.message" in metadata else None
        return SqlResult(result.replace_schema_metadata(), status, warning_lines)

    def _get(self, **request: Any) -> pa.Table:
        def attempt(node: Node) -> pa.Table:
            with node.flight_call() as (client, options):
                return client.do_get(_ticket(**request), options).read_all()

        return self._cluster.retry(attempt)

    def _submit(self, table: str, data: Data, options: dict[str, Any], wait: bool) -> Batch:
        paths = _upload.paths_of(data)
        if paths and any("://" in path for path in paths):
            return self._submit_urls(table, paths, options, wait)
        if paths is None and "new_files" in options:
            raise ValueError("new_files: expected paths or URLs, found rows")

        def send(upload: Upload) -> Batch:
            return self._cluster.retry(lambda node: upload.send(node, table, options, wait))

        with tempfile.TemporaryDirectory(prefix="tidegate-") as directory:
            scratch, batch_id = Path(directory), options.get("batch_id")
            if paths is None:
                return self._send_rows(table, _upload.of_rows(data, scratch), batch_id, scratch, send)
            try:
                return send(_upload.of_files(paths, scratch, "snapshot" in options))
            except FileNotFoundError:
                # The files of a committed batch may have been archived before this retry.
                earlier = self.batch(table, batch_id) if batch_id else None
                if earlier is None or earlier.result is None:
                    raise
                if "new_files" in options and (remaining := list(filter(_upload.has_files, paths))):
                    return send(_upload.of_files(remaining, scratch, is_snapshot=False))
                return replace(earlier, result=replace(earlier.result, repeated=True))

    def _send_rows(
        self, table: str, rows: Upload, batch_id: str | None, scratch: Path, send: Callable[[Upload], Batch]
    ) -> Batch:
        try:
            return send(rows)
        except TidegateError as error:
            if error.code != "UNSUPPORTED" or self.describe(table).spec["mode"] != "append":
                raise
        return send(_upload.as_parquet(rows, batch_id, scratch))

    def _submit_urls(self, table: str, urls: list[str], options: dict[str, Any], wait: bool) -> Batch:
        if not all("://" in url for url in urls):
            raise ValueError("one batch cannot mix local paths and URLs")
        sources = [{"url": url, "format": options.get("format", "")} for url in urls]
        request = {**options, "format": None, "table": table, "sources": sources, "wait": wait}

        def attempt(node: Node) -> Batch:
            batch = batch_from_message(node.call("BatchService", "SubmitBatch", **request).batch)
            if batch.error:
                raise batch.error
            return batch

        return self._cluster.retry(attempt)


def _issue_warning(line: str) -> None:
    """A warning without a code only says that a setting has no effect."""
    if line.startswith("warning["):
        warnings.warn(line, TidegateWarning, stacklevel=3)


def _present(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _names(columns: Sequence[str] | None) -> Sequence[str] | None:
    return [columns] if isinstance(columns, str) else columns


def _ticket(**request: Any) -> flight.Ticket:
    return flight.Ticket(json.dumps(request))


def _drain(stream: flight.FlightStreamReader, call: ExitStack) -> Iterator[pa.RecordBatch]:
    with call:
        for chunk in stream:
            yield chunk.data


def _epoch_ms(time: datetime | None) -> int | None:
    """A time without a zone is UTC, as everywhere in Tidegate."""
    if time is None:
        return None
    return (time.replace(tzinfo=time.tzinfo or timezone.utc) - _EPOCH) // timedelta(milliseconds=1)


def _snapshot(version: object, position: object, scope: str | None = None) -> dict[str, str] | None:
    given = _present(version=version, position=position, scope=scope).items()
    texts = {key: json.dumps(value, default=str) if isinstance(value, dict) else str(value) for key, value in given}
    return texts or None


def _spec_text(spec: Spec) -> str:
    if isinstance(spec, Mapping):
        return json.dumps(dict(spec), ensure_ascii=False)
    # Any spec has a colon, and the name of a spec file hardly ever does.
    return spec if isinstance(spec, str) and ":" in spec else Path(spec).read_text(encoding="utf-8")
