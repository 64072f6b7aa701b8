"""The function for `foreachBatch`, which needs no data source API."""

from collections.abc import Callable, Iterator
from dataclasses import fields
from typing import Any

import pyarrow as pa

from . import _task
from ._commit import commit, discard
from ._options import Options
from ._staging import Staging
from ._variants import Variants
from ._write_id import WriteId

_MESSAGE = pa.schema([("query_id", pa.string()), ("run_id", pa.string()), ("file", pa.string())])

# The run id and micro-batch number that were last committed, by endpoint, table and source.
_committed: dict[tuple[str | None, str, str], tuple[str, int]] = {}


def foreach_batch(table: str, *, staging: str, **options: str | float | None) -> Callable[[Any, int], None]:
    """Returns a function for `DataStreamWriter.foreachBatch` that commits each micro-batch exactly once.

    It takes the options of the data source. Two writes of one query to one table need different values of `name`.
    """
    if unknown := options.keys() - ({field.name for field in fields(Options)} - {"batch_id"}):
        raise TypeError(f"foreach_batch() got an unexpected keyword argument {min(unknown)!r}")
    given = {key: value for key, value in options.items() if value is not None}
    parsed = Options.parse({"table": table, "staging": staging, **given})
    # An invalid prefix fails here instead of in every task.
    Staging(parsed.staging, table)

    def write(frame: Any, number: int) -> None:
        variants = Variants.choose(parsed, frame.schema.jsonValue())

        def stage(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
            batch_id = WriteId.of_query(_task.query_id(), parsed.name, number).batch_id
            file = Staging(parsed.staging, table).write(batch_id, map(variants.as_text, batches))
            yield pa.record_batch([[_task.query_id()], [_task.run_id()], [file]], schema=_MESSAGE)

        # Spark returns the result of one attempt for each partition.
        messages = frame.mapInArrow(stage, "query_id string, run_id string, file string").collect()
        if messages:
            write_id = WriteId.of_query(messages[0].query_id, parsed.name, number)
            _commit_once(parsed, write_id, (messages[0].run_id, number), [row.file for row in messages if row.file])

    return write


def _commit_once(options: Options, write: WriteId, position: tuple[str, int], names: list[str]) -> None:
    """A second write in one micro-batch would look like a replay, and its rows would be lost."""
    key = options.endpoint, options.table, write.source
    if _committed.get(key) == position:
        discard(options, names)
        raise ValueError(
            f"table {options.table}: micro-batch {write.number} was already written in this run; "
            "give each write to the table its own name"
        )
    commit(options, write, names)
    _committed[key] = position
