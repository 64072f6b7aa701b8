"""The staged files of one table. A file's name contains its batch id, so any driver can ask whether it is in use."""

import json
import os
import re
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, islice
from typing import TypeVar

import pyarrow as pa
from pyarrow import fs, parquet

_FILE_NAME = re.compile(r"spark-[0-9a-f]{32}\.(.+)\.(?:parquet|json)")
_ROW_GROUP_BYTES = 32 << 20
_CONCURRENT_REQUESTS = 32
_QUEUED_REQUESTS = 1024

_T = TypeVar("_T")


@dataclass(frozen=True)
class StagedFile:
    name: str
    batch_id: str
    modified_seconds: float


class Staging:
    """The directory `PREFIX/TABLE` on a shared file system or S3."""

    def __init__(self, prefix: str, table: str) -> None:
        match = re.fullmatch(r"(?:file://|file:)?(/[^%*?]*)|s3a?://([\w.-]+(?:/[^%*?#]*)?)", prefix)
        if not match:
            raise ValueError("option staging: expected an absolute path or s3://BUCKET/PREFIX, without %, * or ?")
        self._scheme = "file" if match[1] else "s3"
        directory = re.sub(r"^\.|[^A-Za-z0-9._-]", lambda found: f"+{ord(found[0]):x}+", table)
        self._path = f"{(match[1] or match[2]).rstrip('/')}/{directory}"

    def url(self, name: str) -> str:
        return f"{self._scheme}://{self._path}/{name}"

    def write(self, batch_id: str, batches: Iterable[pa.RecordBatch]) -> str | None:
        """Writes one task attempt's rows to a file of its own. Returns the name, or None if there are no rows."""
        groups = _row_groups(batches)
        first = next(groups, None)
        if first is None:
            return None
        name = f"spark-{uuid.uuid4().hex}.{batch_id}.parquet"
        schema = pa.schema(field.with_type(_with_nullable_fields(field.type)) for field in first.schema)
        if self._scheme == "file":
            self._store.create_dir(self._path)
        try:
            with (
                self._store.open_output_stream(f"{self._path}/{name}") as file,
                parquet.ParquetWriter(file, schema, store_schema=False) as writer,
            ):
                for group in chain([first], groups):
                    writer.write_table(group if group.schema == schema else group.cast(schema))
        except Exception:
            self.remove([name])
            raise
        return name

    def write_manifest(self, batch_id: str, names: Iterable[str]) -> str:
        """Writes a list of files, which a node reads as the sources of a batch. Returns its name."""
        manifest = f"spark-{uuid.uuid4().hex}.{batch_id}.json"
        with self._store.open_output_stream(f"{self._path}/{manifest}") as file:
            file.write(json.dumps({"format": "parquet", "urls": [self.url(name) for name in names]}).encode())
        return manifest

    def files(self) -> list[StagedFile]:
        """Lists the files that the connector wrote, and no others."""
        return [
            StagedFile(entry.base_name, match[1], entry.mtime_ns / 1e9)
            for entry in self._store.get_file_info(fs.FileSelector(self._path, allow_not_found=True))
            if entry.is_file and (match := _FILE_NAME.fullmatch(entry.base_name))
        ]

    def count_rows(self, names: Iterable[str]) -> int:
        """Reads only the footers."""
        store = self._store
        return sum(self._map(lambda path: parquet.read_metadata(path, filesystem=store).num_rows, names))

    def remove(self, names: Iterable[str]) -> None:
        store = self._store

        def delete(path: str) -> None:
            # Another driver may clean up concurrently.
            with suppress(FileNotFoundError):
                store.delete_file(path)

        self._map(delete, names)

    def _map(self, request: Callable[[str], _T], names: Iterable[str]) -> list[_T]:
        """Makes one request for the path of each file, concurrently."""
        paths = (f"{self._path}/{name}" for name in names)
        results: list[_T] = []
        with ThreadPoolExecutor(_CONCURRENT_REQUESTS) as threads:
            while queued := list(islice(paths, _QUEUED_REQUESTS)):
                results += threads.map(request, queued)
        return results

    @cached_property
    def _store(self) -> fs.FileSystem:
        if self._scheme == "file":
            return fs.LocalFileSystem()
        endpoint = _variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
        region = _variable("AWS_REGION", "AWS_DEFAULT_REGION")
        if not region:
            region = "us-east-1" if endpoint else fs.resolve_s3_region(self._path.partition("/")[0])
        return fs.S3FileSystem(endpoint_override=endpoint, region=region)


def _variable(*names: str) -> str | None:
    return next(filter(None, map(os.environ.get, names)), None)


def _with_nullable_fields(parent: pa.DataType) -> pa.DataType:
    """Spark sets the required fields of a NULL struct to NULL too, which the Parquet writer rejects."""
    if pa.types.is_struct(parent):
        return pa.struct((field.name, _with_nullable_fields(field.type)) for field in parent)
    if pa.types.is_map(parent):
        return pa.map_(parent.key_type, _with_nullable_fields(parent.item_type))
    if pa.types.is_list(parent):
        return pa.list_(_with_nullable_fields(parent.value_type))
    return parent


def _row_groups(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Spark's batches have 10,000 rows, which is too few for a row group."""
    pending, pending_bytes = [], 0
    for batch in batches:
        if batch.num_rows:
            pending.append(batch)
            pending_bytes += batch.nbytes
        if pending_bytes >= _ROW_GROUP_BYTES:
            yield pa.Table.from_batches(pending)
            pending, pending_bytes = [], 0
    if pending:
        yield pa.Table.from_batches(pending)
