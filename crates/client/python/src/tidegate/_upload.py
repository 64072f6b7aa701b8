"""Turns files, data frames and Arrow streams into uploads that can be sent again after a failure."""

import ctypes
import errno
import glob
import hashlib
import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, Protocol, TypeAlias

import pyarrow as pa
from pyarrow import parquet

from . import _put
from ._errors import TidegateError
from ._node import Node
from ._results import Batch, result_from_json


class ArrowStream(Protocol):
    def __arrow_c_stream__(self, requested_schema: Any = None) -> object: ...


class LazyFrame(Protocol):
    def collect_batches(self) -> Iterable[ArrowStream]: ...


StrPath: TypeAlias = str | os.PathLike[str]
Rows: TypeAlias = ArrowStream | LazyFrame | Iterable[ArrowStream] | Sequence[Mapping[str, Any]]
Data: TypeAlias = StrPath | Sequence[StrPath] | Rows

_MESSAGE_BYTES = 1 << 20
_TEMPORARY = re.compile(r"\.(tmp|temp|part|partial|filepart|inprogress|crdownload|_copying_)$", re.IGNORECASE)
_COMPRESSED = (".gz", ".gzip", ".zst", ".zstd")
_FILE_SCHEMA = pa.schema(
    [
        ("file", pa.string()),
        ("chunk", pa.binary()),
        ("file_number", pa.int64()),
        ("partitions", pa.string()),
        ("trace", pa.string()),
    ]
)
# A number, or a name with a year and a month. The nodes apply the same rule to the paths that they read.
_YEAR, _MONTH = "(19|20)[0-9]{2}", "(0?[1-9]|1[0-2])"
_DATED = re.compile(
    rf"^[0-9][-0-9_.:]*$|(?<![0-9])({_YEAR}(0[1-9]|1[0-2])|({_YEAR}[^0-9]{_MONTH}|[0-9]{{1,2}}[^0-9]{_YEAR})(?![0-9]))"
)


@dataclass(frozen=True)
class Upload:
    """The content of a `DoPut`. The node checks `rows`, so an interrupted upload never commits in part."""

    content: str | None
    schema: pa.Schema
    rows: int
    batches: Callable[[], Iterable[pa.RecordBatch]]

    def send(self, node: Node, table: str, options: Mapping[str, Any], wait: bool) -> Batch:
        request = json.dumps({**options, "content": self.content, "rows": self.rows}).encode()
        job_id = None
        with node.put(_put.messages(table, request, self.schema, self.batches())) as responses:
            for response in map(json.loads, responses):
                if "result" in response:
                    result = result_from_json(response["result"])
                    return Batch(table, result.batch_id, "succeeded", result, job_id=job_id)
                if taken := response.get("taken"):
                    job_id = taken.get("job_id") or None
                    # The result of a repeated batch follows at once.
                    if not wait and not taken.get("repeated"):
                        return Batch(table, taken["batch_id"], "running", job_id=job_id)
        raise TidegateError("OUTCOME_UNKNOWN", f"table {table}: the upload ended without a result")


def paths_of(data: Any) -> list[str] | None:
    """Returns the paths or URLs in `data`, or None if it holds rows."""
    items = data if isinstance(data, list | tuple) else [data]
    if items and all(isinstance(item, str | os.PathLike) for item in items):
        return [os.fspath(item) for item in items]
    return None


def has_files(source: str) -> bool:
    try:
        return bool(_expand(source, is_snapshot=False))
    except FileNotFoundError:
        return False


def of_files(paths: Sequence[str], scratch: Path, is_snapshot: bool) -> Upload:
    files: list[tuple[str, Path, str, os.stat_result]] = []
    for name, path in chain.from_iterable(_expand(source, is_snapshot) for source in paths):
        trace = _trace(path) if path.is_file() else ""
        if not path.is_file():
            # A pipe can be read only once.
            with path.open("rb") as pipe, (path := scratch / f"pipe-{len(files)}").open("wb") as copy:
                shutil.copyfileobj(pipe, copy)
        files.append((name, path, trace, path.stat()))

    def offsets(stat: os.stat_result) -> range:
        return range(0, max(stat.st_size, 1), _MESSAGE_BYTES)

    def chunks() -> Iterator[pa.RecordBatch]:
        for number, (name, path, trace, stat) in enumerate(files):
            partitions = _directories_above(name, path)
            with path.open("rb") as file:
                for _ in offsets(stat):
                    chunk, now = file.read(_MESSAGE_BYTES), os.fstat(file.fileno())
                    if (now.st_size, now.st_mtime_ns) != (stat.st_size, stat.st_mtime_ns):
                        raise OSError(f"{path} changed during the upload")
                    yield pa.record_batch([[name], [chunk], [number], [partitions], [trace]], schema=_FILE_SCHEMA)

    return Upload("files", _FILE_SCHEMA, sum(len(offsets(stat)) for *_, stat in files), chunks)


def _trace(path: Path) -> str:
    """Hashes of a file's path, and of what a rename keeps. A file with more links may still have its old name."""

    def digest(value: bytes) -> str:
        return hashlib.blake2b(value, digest_size=8).hexdigest()

    stat = path.stat()
    identity = digest(f"{stat.st_ino} {_creation_time(path, stat)}".encode()) if stat.st_nlink == 1 else "0"
    return f"{digest(os.fsencode(path.absolute()))}-{identity}"


def _creation_time(path: Path, stat: os.stat_result) -> object:
    """Tells a file from an earlier one with its inode. Without it, the modification time recognizes fewer renames."""
    # On Linux, only Python 3.15 has os.statx. The numbers are those of statx(2).
    current_directory, birth_mask, birth_field = -100, 0x800, slice(80, 92)
    statx = getattr(ctypes.CDLL(None), "statx", None) if sys.platform == "linux" else None
    found = ctypes.create_string_buffer(256)
    if statx and statx(current_directory, os.fsencode(path), 0, birth_mask, found) == 0:
        if int.from_bytes(found.raw[:4], sys.byteorder) & birth_mask:
            return found.raw[birth_field].hex()
    return getattr(stat, "st_birthtime", stat.st_mtime_ns)


def _directories_above(name: str, path: Path) -> str:
    """The `column=value` and dated directories above a file's name. The rest of its path is not sent."""
    above = reversed(path.parts[: -len(name.split("/"))])
    directories = [part for part in takewhile(lambda part: part != "..", above) if "=" in part or _DATED.search(part)]
    return "/".join(reversed(directories))


def _expand(source: str, is_snapshot: bool) -> list[tuple[str, Path]]:
    """Lists a source's files under the names that `tidegate apply` gives them."""
    path = Path(source)
    if not source:
        files = []
    elif path.is_dir():
        files = sorted((file.relative_to(path).as_posix(), file) for file in _files_below(path))
        files = _finished(source, files, is_snapshot)
        marker = path / "_SUCCESS"
        # The marker confirms a snapshot whose files are empty.
        if is_snapshot and files and marker.is_file() and all(map(_looks_empty, [marker, *dict(files).values()])):
            files.append((marker.name, marker))
    elif path.exists():
        files = [(path.name, path)]
    else:
        # A file that is still being written has a further suffix.
        names = {name for name in glob.glob(f"{source}.*", recursive=True) if _TEMPORARY.search(name)}
        matches = map(Path, sorted({*glob.glob(source, recursive=True), *names}))
        wanted = (file for file in matches if not any(_is_marker(part) for part in set(file.parts) - set(path.parts)))
        files = [(file.name, file) for file in wanted if file.is_file()]
        if not _TEMPORARY.search(source):
            files = _finished(source, files, is_snapshot)
    if not files:
        raise FileNotFoundError(errno.ENOENT, "No data files found", source)
    return files


def _finished(source: str, files: list[tuple[str, Path]], is_snapshot: bool) -> list[tuple[str, Path]]:
    """Removes the files that are still being written. A snapshot without them would delete their rows."""
    unfinished = {name for name, _ in files if _is_unfinished(name)}
    if unfinished and is_snapshot:
        message = f"source {source}: {min(unfinished)} is still being written"
        error = TidegateError("INVALID_RECORD", message, "wait until it is renamed, or remove it")
        error.remedy = {"action": "retry", "accepted": None}
        raise error
    return [file for file in files if file[0] not in unfinished]


def _is_unfinished(path: str) -> bool:
    *directories, name = path.split("/")
    # `tpch.part` is a table, and `host=a.tmp` is a partition.
    plain = [part for part in directories if "=" not in part and not part.endswith(".part")]
    return "_temporary" in directories or any(map(_TEMPORARY.search, [*plain, name]))


def _looks_empty(file: Path) -> bool:
    return file.stat().st_size <= (64 if file.name.endswith(_COMPRESSED) else 0)


def _files_below(directory: Path) -> Iterator[Path]:
    for path in directory.iterdir():
        is_running = path.name == "_temporary" and path.is_dir() and not (directory / "_SUCCESS").exists()
        if is_running or _TEMPORARY.search(path.name) or not _is_marker(path.name):
            yield from _files_below(path) if path.is_dir() else [path]


def _is_marker(name: str) -> bool:
    if name.startswith("_") and not re.search(r"=|\.(csv|tsv|jsonl|ndjson|parquet|avro)(\.gz|\.zst)?$", name):
        return True
    return name.startswith(".") or name.endswith(("_$folder$", "._COPYING_"))


def of_rows(data: Any, scratch: Path) -> Upload:
    """A stream is spooled to disk, so that it can be larger than memory and still be sent twice."""
    rows = _to_arrow(data)
    schema = pa.schema([_plain_field(field) for field in rows.schema])
    if isinstance(rows, pa.Table):
        return Upload(None, schema, rows.num_rows, lambda: _messages(rows.to_batches(), schema))
    path, count = str(scratch / "stream.arrows"), 0
    with pa.OSFile(path, "wb") as file, pa.ipc.new_stream(file, schema) as spool:
        for batch in _messages(rows, schema):
            spool.write_batch(batch)
            count += batch.num_rows

    def replay() -> Iterator[pa.RecordBatch]:
        with pa.OSFile(path) as file:
            yield from pa.ipc.open_stream(file)

    return Upload(None, schema, count, replay)


def as_parquet(upload: Upload, batch_id: str | None, scratch: Path) -> Upload:
    """An append table identifies rows by file name and position, so each batch gets a file name of its own."""
    path, digest = scratch / "rows.parquet", hashlib.sha256((batch_id or "").encode())
    with parquet.ParquetWriter(path, upload.schema, store_schema=False) as writer:
        for batch in upload.batches():
            writer.write_batch(batch)
    if not batch_id:
        with path.open("rb") as file:
            while chunk := file.read(_MESSAGE_BYTES):
                digest.update(chunk)
    return of_files([str(path.rename(scratch / f"rows-{digest.hexdigest()[:32]}.parquet"))], scratch, is_snapshot=False)


def _to_arrow(data: Any) -> pa.Table | pa.RecordBatchReader:
    if isinstance(data, pa.Table | pa.RecordBatchReader):
        return data
    if _is_instance(data, "pandas", "DataFrame"):
        named = [name for name in data.index.names if name is not None and name not in data.columns]
        return pa.Table.from_pandas(data.reset_index(named) if named else data, preserve_index=False)
    if _is_instance(data, "polars", "DataFrame"):
        return data.to_arrow()
    if _is_instance(data, "polars", "LazyFrame"):
        return _concatenate(chain([data.clear().collect()], data.collect_batches()))
    if hasattr(data, "__arrow_c_stream__"):
        return pa.RecordBatchReader.from_stream(data)
    if isinstance(data, list | tuple) and data and all(isinstance(row, Mapping) for row in data):
        return pa.Table.from_struct_array(pa.array(map(dict, data)))
    if isinstance(data, Iterable) and not isinstance(data, str | bytes | Mapping):
        return _concatenate(iter(data))
    raise TypeError(f"expected paths, a data frame, an Arrow stream or a list of dicts, found {type(data).__name__}")


def _is_instance(data: object, module: str, name: str) -> bool:
    return module in sys.modules and isinstance(data, getattr(sys.modules[module], name))


def _concatenate(frames: Iterator[Any]) -> pa.RecordBatchReader:
    parts = (pa.RecordBatchReader.from_stream(_to_arrow(frame)) for frame in frames)
    first = next(parts, None)
    if first is None:
        raise ValueError("the data has neither rows nor a schema: pass an empty Arrow table for an empty batch")
    return pa.RecordBatchReader.from_batches(first.schema, chain(first, chain.from_iterable(parts)))


def _plain_field(field: pa.Field) -> pa.Field:
    return pa.field(field.name, _plain_type(field.type), field.nullable)


def _plain_type(kind: pa.DataType) -> pa.DataType:
    """Removes dictionaries and views, whose slices do not get smaller, and units that Parquet lacks."""
    if pa.types.is_dictionary(kind):
        return _plain_type(kind.value_type)
    if pa.types.is_string_view(kind):
        return pa.large_string()
    if pa.types.is_binary_view(kind):
        return pa.large_binary()
    if pa.types.is_timestamp(kind) and kind.unit == "s":
        return pa.timestamp("us", kind.tz)
    if pa.types.is_date64(kind):
        return pa.date32()
    if pa.types.is_map(kind):
        return pa.map_(_plain_field(kind.key_field), _plain_field(kind.item_field))
    if pa.types.is_struct(kind):
        return pa.struct(map(_plain_field, kind))
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        return pa.large_list(_plain_field(kind.value_field))
    return kind


def _messages(batches: Iterable[pa.RecordBatch], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    for batch in batches:
        yield from _split(batch.cast(schema))


def _split(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    if batch.num_rows > 1 and pa.ipc.get_record_batch_size(batch) > 2 * _MESSAGE_BYTES:
        yield from _split(batch.slice(0, batch.num_rows // 2))
        yield from _split(batch.slice(batch.num_rows // 2))
    elif batch.num_rows:
        yield batch
