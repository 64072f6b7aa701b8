"""The constants, exceptions and types that PEP 249 requires of a module."""

from collections.abc import Callable
from datetime import date, datetime, time

import pyarrow as pa

from ._errors import TidegateError, TidegateWarning

__all__ = ["apilevel", "threadsafety", "paramstyle", "Error", "Warning", "InterfaceError", "DatabaseError", "DataError"]
__all__ += ["IntegrityError", "InternalError", "NotSupportedError", "OperationalError", "ProgrammingError"]
__all__ += ["STRING", "BINARY", "NUMBER", "DATETIME", "ROWID", "Binary", "Date", "Time", "Timestamp"]
__all__ += ["DateFromTicks", "TimeFromTicks", "TimestampFromTicks"]

apilevel = "2.0"
threadsafety = 2
paramstyle = "qmark"

Error = TidegateError
Warning = TidegateWarning


class InterfaceError(Error):
    """The cursor or its connection is closed."""


class DatabaseError(Error):
    """A statement failed."""


class DataError(DatabaseError):
    """A value is invalid or out of range."""


class IntegrityError(DatabaseError):
    """A row violates a key or an expectation."""


class InternalError(DatabaseError):
    """The server has a bug or found corrupt data."""


class NotSupportedError(DatabaseError):
    """Tidegate lacks the feature."""


class OperationalError(DatabaseError):
    """The cluster is unavailable, denied access or reached a limit."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are invalid."""


_CODES: dict[type[DatabaseError], set[str]] = {
    DataError: {"INVALID_VALUE"},
    IntegrityError: {"NULL_KEY", "DUPLICATE_KEY", "EXPECTATION_FAILED", "APPEND_ONLY"},
    InternalError: {"INTERNAL", "CORRUPT"},
    NotSupportedError: {"UNSUPPORTED"},
    OperationalError: {"TIMED_OUT", "RESOURCE_EXHAUSTED", "STORAGE_FULL", "PERMISSION_DENIED"},
    ProgrammingError: {
        "INVALID_ARGUMENT",
        "INVALID_EXPRESSION",
        "INVALID_SPEC",
        "TABLE_EXISTS",
        "TABLE_NOT_FOUND",
        "UNKNOWN_COLUMN",
    },
}


def classify(error: TidegateError) -> DatabaseError:
    """Returns the same error as an instance of the class for its code."""
    default = OperationalError if error.retryable else DatabaseError
    kind = next((kind for kind, codes in _CODES.items() if error.code in codes), default)
    classified = kind(error.code, error.message)
    vars(classified).update(vars(error))
    return classified


class _TypeGroup:
    """Equals each Arrow type that passes one of its tests."""

    def __init__(self, *tests: Callable[[pa.DataType], bool]) -> None:
        self._tests = tests

    def __eq__(self, other: object) -> bool:
        return other is self or (isinstance(other, pa.DataType) and any(test(other) for test in self._tests))


STRING = _TypeGroup(pa.types.is_string, pa.types.is_large_string)
BINARY = _TypeGroup(pa.types.is_binary, pa.types.is_large_binary)
NUMBER = _TypeGroup(pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal)
DATETIME = _TypeGroup(pa.types.is_temporal)
ROWID = _TypeGroup()

Binary, Date, Time, Timestamp = bytes, date, time, datetime
DateFromTicks, TimestampFromTicks = date.fromtimestamp, datetime.fromtimestamp


def TimeFromTicks(ticks: float) -> time:
    return datetime.fromtimestamp(ticks).time()
