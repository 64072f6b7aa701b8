"""The DB-API cursor."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, TypeAlias

import pyarrow as pa

from ._client import Client
from ._dbapi import InterfaceError, ProgrammingError, classify
from ._errors import TidegateError
from ._parameters import bind

Row: TypeAlias = tuple[Any, ...]


class Cursor:
    """A PEP 249 cursor with `?` parameters. Each statement commits, and its whole result is held in memory.

    The type codes of `description` are Arrow types. `statusmessage` says what a statement other than a query did, and
    `summary` has its counts.
    """

    def __init__(self, connection: Client) -> None:
        self.connection = connection
        self.arraysize = 1
        self._closed = False
        self._reset()

    def _reset(self) -> None:
        self.description: list[Row] | None = None
        self.rowcount = -1
        self.statusmessage: str | None = None
        self.summary: dict[str, Any] = {}
        self._rows: Iterator[Row] | None = None

    def execute(
        self, operation: str, parameters: Sequence[object] | None = None, *, retry_id: str | None = None
    ) -> "Cursor":
        """Runs a statement or script, and keeps the last result. `retry_id` is that of `Connection.sql`."""
        self._check_open()
        self._reset()
        try:
            statement = operation if parameters is None else bind(operation, parameters)
        except (TypeError, ValueError) as error:
            raise ProgrammingError("INVALID_ARGUMENT", str(error)) from None
        try:
            table, self.statusmessage, warnings = self.connection._run_sql(statement, retry_id)
        except TidegateError as error:
            raise classify(error) from None
        if self.statusmessage is None:
            self.description = [_describe(field) for field in table.schema]
            self.rowcount, self._rows = table.num_rows, _rows(table)
        elif table.num_rows:
            self.summary = table.to_pylist()[0]
            self.rowcount = self.summary.get("num_affected_rows", -1)
        for warning in warnings:
            self.connection._on_warning(warning)
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Sequence[object]]) -> "Cursor":
        """Commits once for each row of parameters. Use `Connection.apply` to load many rows."""
        self._check_open()
        self._reset()
        counts = [self.execute(operation, parameters).rowcount for parameters in seq_of_parameters]
        self.rowcount = -1 if -1 in counts else sum(counts)
        return self

    def fetchone(self) -> Row | None:
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        return list(self)

    def setinputsizes(self, sizes: object) -> None:
        """Has no effect, as PEP 249 allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Has no effect, as PEP 249 allows."""

    def close(self) -> None:
        self._closed, self._rows = True, None

    def _check_open(self) -> None:
        if self._closed or self.connection._cluster.closed:
            raise InterfaceError("INVALID_ARGUMENT", f"the {'cursor' if self._closed else 'connection'} is closed")

    def __iter__(self) -> "Cursor":
        return self

    def __next__(self) -> Row:
        self._check_open()
        if self._rows is None:
            raise ProgrammingError("INVALID_ARGUMENT", "there are no rows to fetch", "execute a query first")
        return next(self._rows)

    def __enter__(self) -> "Cursor":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def _describe(field: pa.Field) -> Row:
    precision, scale = (field.type.precision, field.type.scale) if pa.types.is_decimal(field.type) else (None, None)
    return field.name, field.type, None, None, precision, scale, field.nullable


def _rows(table: pa.Table) -> Iterator[Row]:
    for batch in table.to_batches():
        yield from zip(*(column.to_pylist() for column in batch.columns), strict=True)
