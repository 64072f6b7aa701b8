"""The Python data source for Spark 4."""

import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from . import _task
from ._commit import commit, discard
from ._options import Options
from ._staging import Staging
from ._variants import Variants
from ._write_id import WriteId

try:
    from pyspark.sql import datasource
except ImportError as error:
    raise ImportError("TidegateDataSource needs PySpark 4; on Spark 3.5, use tidegate.spark.foreach_batch") from error


class TidegateDataSource(datasource.DataSource):
    """The format `tidegate`, for `DataFrame.write` and `DataFrame.writeStream`."""

    @classmethod
    def name(cls) -> str:
        return "tidegate"

    def writer(self, schema: Any, overwrite: bool) -> "_BatchWriter":
        return _BatchWriter(self._parse(overwrite, unsupported="name"), schema)

    def streamWriter(self, schema: Any, overwrite: bool) -> "_StreamWriter":
        return _StreamWriter(self._parse(overwrite, unsupported="batch_id"), schema)

    def _parse(self, overwrite: bool, unsupported: str) -> Options:
        if overwrite:
            raise ValueError("rows are applied as changes and cannot overwrite a table: use the mode append")
        options = Options.parse(self.options)
        if getattr(options, unsupported):
            raise ValueError(f"option {unsupported} does not apply: batch_id is for write, and name for writeStream")
        # An invalid prefix fails here instead of in every task.
        Staging(options.staging, options.table)
        return options


@dataclass
class _Staged(datasource.WriterCommitMessage):
    write: WriteId
    name: str | None


class _Writer:
    def __init__(self, options: Options, schema: Any) -> None:
        self._options = options
        self._variants = Variants.choose(options, schema.jsonValue())

    def _stage(self, write: WriteId, batches: Iterator[pa.RecordBatch]) -> _Staged:
        staging = Staging(self._options.staging, self._options.table)
        return _Staged(write, staging.write(write.batch_id, map(self._variants.as_text, batches)))

    def _abort(self, messages: Sequence[_Staged | None]) -> None:
        # Spark also aborts after `commit` has failed, when a node may be reading the files. A task without a
        # message proves that `commit` was not called.
        if None in messages:
            discard(self._options, _names(messages))


class _BatchWriter(_Writer, datasource.DataSourceArrowWriter):
    """Spark creates one instance for a write, and copies it to the tasks and the commit."""

    def __init__(self, options: Options, schema: Any) -> None:
        super().__init__(options, schema)
        self._write = WriteId(options.batch_id or f"spark-{uuid.uuid4()}")

    def write(self, iterator: Iterator[pa.RecordBatch]) -> _Staged:
        return self._stage(self._write, iterator)

    def commit(self, messages: Sequence[_Staged]) -> None:
        commit(self._options, self._write, _names(messages))

    def abort(self, messages: Sequence[_Staged | None]) -> None:
        self._abort(messages)


# Spark 4.0 has no Arrow writer for streams, but passes Arrow batches to any `DataSourceArrowWriter`.
_STREAM_WRITER_TYPES = (
    [datasource.DataSourceStreamArrowWriter]
    if hasattr(datasource, "DataSourceStreamArrowWriter")
    else [datasource.DataSourceStreamWriter, datasource.DataSourceArrowWriter]
)


class _StreamWriter(_Writer, *_STREAM_WRITER_TYPES):  # type: ignore[misc]
    """Spark creates separate instances for the tasks and for each commit, so only the messages carry state."""

    def write(self, iterator: Iterator[pa.RecordBatch]) -> _Staged:
        return self._stage(WriteId.of_query(_task.query_id(), self._options.name, _task.micro_batch_number()), iterator)

    def commit(self, messages: Sequence[_Staged], batchId: int) -> None:
        # A micro-batch without partitions has no messages.
        if messages:
            commit(self._options, WriteId(messages[0].write.source, batchId), _names(messages))

    def abort(self, messages: Sequence[_Staged | None], batchId: int) -> None:
        self._abort(messages)


def _names(messages: Sequence[_Staged | None]) -> list[str]:
    return [message.name for message in messages if message and message.name]
