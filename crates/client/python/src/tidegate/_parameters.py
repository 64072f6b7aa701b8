"""Writes the parameters of a statement as SQL literals."""

import numbers
import re
import sys
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

_TOKEN = re.compile(
    r"""
    \b[rR]'[^']*' | \b[rR]"[^"]*"
    | '(?:[^'\\]|\\.)*'? | "(?:[^"\\]|\\.)*"? | `[^`]*`?
    | --[^\n]* | /\*
    """,
    re.VERBOSE | re.DOTALL,
)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")
# The server substitutes `${name}` even in a string, and splits notebook cells by line.
_ESCAPES = {ord(character): f"\\u{ord(character):04x}" for character in "'\"`\\$\n\r\0"}


def bind(statement: str, parameters: Sequence[object]) -> str:
    """Replaces each `?` outside strings, quoted names and comments."""
    if isinstance(parameters, str | bytes | Mapping):
        raise TypeError(f"expected a sequence of parameters, found {type(parameters).__name__}")
    markers = [marker.start() for marker in re.finditer(r"\?", blank_text(statement))]
    if len(markers) != len(parameters):
        raise ValueError(f"expected {len(markers)} parameters, one for each ?, found {len(parameters)}")
    parts, start = [], 0
    for marker, value in zip(markers, parameters, strict=True):
        parts += [statement[start:marker], sql_literal(value)]
        start = marker + 1
    return " ".join([*parts, statement[start:]])


def blank_text(statement: str) -> str:
    """Replaces strings, quoted names and comments with as many spaces, which leaves the code in its place."""
    parts: list[str] = []
    position = comment_depth = 0
    while token := (_COMMENT_DELIMITER if comment_depth else _TOKEN).search(statement, position):
        code = "" if comment_depth else statement[position : token.start()]
        parts.append(code.ljust(token.end() - position))
        position = token.end()
        comment_depth += {"/*": 1, "*/": -1}.get(token[0], 0)

    rest = "" if comment_depth else statement[position:]
    return "".join([*parts, rest]).ljust(len(statement))


def _native(value: Any) -> object:
    """Converts the scalars of NumPy and the missing values of pandas."""
    pandas, numpy = sys.modules.get("pandas"), sys.modules.get("numpy")
    if pandas and (value is pandas.NA or value is pandas.NaT):
        return None
    if numpy and isinstance(value, numpy.generic | numpy.ndarray):
        # Nanoseconds would become integers.
        return (value.astype(f"{value.dtype.kind}8[us]") if value.dtype.kind in "mM" else value).tolist()
    return value


def sql_literal(value: object) -> str:
    """Returns a SQL expression with this value. A datetime without a time zone is a `TIMESTAMP_NTZ`."""
    value = _native(value)
    match value:
        case None:
            return "NULL"
        case bool():
            return str(value).upper()
        case str():
            return f"'{str.translate(value, _ESCAPES)}'"
        case numbers.Integral():
            return f"({int(value)})" if value < 0 else str(int(value))
        case Decimal() if value.is_finite():
            return f"({value:f}BD)"
        case numbers.Real() | Decimal():
            return f"CAST('{float(value)}' AS DOUBLE)"
        case bytes() | bytearray() | memoryview():
            return f"X'{value.hex()}'"
        case datetime() if value.utcoffset() is None:
            return f"TIMESTAMP_NTZ '{value.isoformat()}'"
        case datetime():
            return f"TIMESTAMP '{value.astimezone(timezone.utc).isoformat()}'"
        case date():
            return f"DATE '{value.isoformat()}'"
        case timedelta():
            return f"(INTERVAL '{value.days} days {value.seconds} seconds {value.microseconds} microseconds')"
        case time() | UUID():
            return sql_literal(str(value))
        case list() | tuple():
            return f"array({', '.join(map(sql_literal, value))})"
        case Mapping():
            return f"map({', '.join(sql_literal(part) for entry in value.items() for part in entry)})"
    raise TypeError(f"a parameter of type {type(value).__name__} is not supported")
