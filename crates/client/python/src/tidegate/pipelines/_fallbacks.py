"""Members of sqlframe's DataFrame that release 0.4.0 had. A column of the same name hides them."""

import copy
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from sqlframe.base import functions
from sqlglot import ErrorLevel, parse_one

from ._expressions import Verbatim

if TYPE_CHECKING:
    from ._frame import DataFrame
    from ._session import Session


class FallbackMembers:
    def __init__(self, frame: "DataFrame") -> None:
        self._frame = frame

    @property
    def session(self) -> "Session":
        return self._frame.sparkSession

    def copy(self) -> "DataFrame":
        return copy.copy(self._frame)

    def dropped(self, names: Sequence[str]) -> list[str]:
        return self._frame.dropped_among(names)

    def sql(
        self,
        dialect: Any = None,
        optimize: bool = True,
        pretty: bool = True,
        quote_identifiers: bool = True,
        *,
        as_list: bool = False,
    ) -> str | list[str]:
        """The query for `spark.sql`, or its translation to a dialect of sqlglot. It is never optimized."""
        text = self._frame.to_sql()
        if dialect is not None:
            query = parse_one(text, dialect=Verbatim)
            text = query.sql(dialect, pretty=pretty, identify=quote_identifiers, unsupported_level=ErrorLevel.RAISE)
        return [text] if as_list else text

    def approxQuantile(self, col: str | Sequence[str], probabilities: Sequence[float], relativeError: float) -> Any:
        """The result is exact. As in Spark, NULL and NaN are ignored, and a column without values has no quantiles."""
        if not isinstance(col, str):
            return [self.approxQuantile(name, probabilities, relativeError) for name in col]
        if not probabilities:
            return []
        values = self._frame.select(functions.col(col).cast("double").alias("value")).dropna()
        calls = [f"percentile_approx(value, {float(rank)}) AS q{index}" for index, rank in enumerate(probabilities)]
        return [quantile for quantile in values.selectExpr(calls).first() if quantile is not None]
