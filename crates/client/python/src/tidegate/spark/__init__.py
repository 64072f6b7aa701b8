"""Writes Spark DataFrames and streams to a table. Tasks stage files, and the driver commits them as one batch.

`TidegateDataSource` needs Spark 4. `foreach_batch` also runs on Spark 3.5. PySpark is imported on first use.
"""

from typing import TYPE_CHECKING

from ._foreach import foreach_batch

if TYPE_CHECKING:
    from ._source import TidegateDataSource

__all__ = ["TidegateDataSource", "foreach_batch"]


def __getattr__(name: str) -> type:
    if name != "TidegateDataSource":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from ._source import TidegateDataSource

    return TidegateDataSource
