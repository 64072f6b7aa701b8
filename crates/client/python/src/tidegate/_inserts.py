"""Inserts many rows with few statements, because each statement commits a table version."""

import json
from collections.abc import Iterable, Iterator, Sequence

from ._cursor import Cursor
from ._dbapi import DatabaseError, ProgrammingError
from ._parameters import bind

# A request has at most `limits.flight_message_bytes`, 16 MiB by default, and also carries the session.
_STATEMENT_BYTES_MAX = 15 << 20
# The server does not limit the number of values, but needs about 5 KB of memory to plan each one.
_VALUES_MAX = 20_000


def insert_rows(cursor: Cursor, head: str, template: str, parameters: Iterable[Sequence[object]]) -> int:
    """Runs `head`, which ends with `VALUES`, with a copy of `template` for each row. Returns the number of rows."""
    return sum(_insert(cursor, head, rows) for rows in _groups(template, parameters))


def _groups(template: str, parameters: Iterable[Sequence[object]]) -> Iterator[list[str]]:
    rows: list[str] = []
    total_bytes = total_values = 0
    for values in parameters:
        try:
            row = bind(template, values)
        except (TypeError, ValueError) as error:
            raise ProgrammingError("INVALID_ARGUMENT", str(error)) from None
        # The request is JSON. The two quotes count for the row's separator.
        size = len(json.dumps(row))
        # Commas also separate the elements of arrays and maps. Those in strings are data.
        count = 1 + sum(code.count(",") for code in row.split("'")[::2])
        if rows and (total_bytes + size > _STATEMENT_BYTES_MAX or total_values + count > _VALUES_MAX):
            yield rows
            rows, total_bytes, total_values = [], 0, 0
        rows.append(row)
        total_bytes += size
        total_values += count
    if rows:
        yield rows


def _insert(cursor: Cursor, head: str, rows: list[str]) -> int:
    try:
        return cursor.execute(head + ", ".join(rows)).rowcount
    except DatabaseError as error:
        # A node with a lower limit rejects the request before it runs any of it.
        if len(rows) == 1 or "decoded message length too large" not in error.message:
            raise
    half = len(rows) // 2
    return _insert(cursor, head, rows[:half]) + _insert(cursor, head, rows[half:])
