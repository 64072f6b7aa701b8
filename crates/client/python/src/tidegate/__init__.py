"""Apply change events to Delta Lake tables through Tidegate. Start with `connect`."""

from . import spark as spark
from ._connection import Connection, connect
from ._errors import TidegateError, TidegateWarning
from ._results import Batch, BatchResult, BatchWarning, ExpectationCounts, TableInfo
from ._statements import col, expr, struct

__all__ = [
    "Batch",
    "BatchResult",
    "BatchWarning",
    "Connection",
    "ExpectationCounts",
    "TableInfo",
    "TidegateError",
    "TidegateWarning",
    "col",
    "connect",
    "expr",
    "struct",
]
