"""Grouped rows. A pivot becomes filtered aggregates."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from sqlframe.base import functions
from sqlframe.base.column import Column
from sqlglot import exp

from . import _expressions
from ._missing import is_numeric
from ._projection import Projection
from ._steps import Step, Text

if TYPE_CHECKING:
    from ._frame import DataFrame


@dataclass(frozen=True, eq=False)
class GroupedData:
    _frame: "DataFrame"
    _keys: Sequence[Any]
    _clause: str = "GROUP BY {}"
    _pivot: tuple[Any, Sequence[Any]] | None = None

    @property
    def session(self) -> Any:
        return self._frame.sparkSession

    def pivot(self, pivot_col: Any, values: Sequence[Any] | None = None) -> "GroupedData":
        if values is None:
            found = [row[0] for row in self._frame.select(pivot_col).distinct().collect()]
            values = sorted(found, key=lambda value: (value is not None, value))
        return replace(self, _pivot=(Column(Column.ensure_col(pivot_col).column_expression), values))

    def agg(self, *exprs: Any) -> "DataFrame":
        if exprs and isinstance(exprs[0], Mapping):
            exprs = tuple(_applied(function, name) for name, function in exprs[0].items())
        step = self._frame._step
        projection = Projection(self._frame.sparkSession, step, is_aggregate=True)
        keys = projection.outputs(self._keys)
        values = projection.outputs(_pivoted(exprs, *self._pivot) if self._pivot else exprs)
        clause = Text.of(self._clause if keys else "", [key.value.not_ordinal() for key in keys])
        return self._frame._next(Step(keys + values, [step], clauses=clause, is_aggregate=True))

    def count(self) -> "DataFrame":
        return self.agg(functions.count("*").alias("count"))

    def avg(self, *cols: str) -> "DataFrame":
        return self._of_numbers("avg", cols)

    mean = avg

    def max(self, *cols: str) -> "DataFrame":
        return self._of_numbers("max", cols)

    def min(self, *cols: str) -> "DataFrame":
        return self._of_numbers("min", cols)

    def sum(self, *cols: str) -> "DataFrame":
        return self._of_numbers("sum", cols)

    def _of_numbers(self, function: str, names: Sequence[str]) -> "DataFrame":
        names = names or [name for name, kind in self._frame.dtypes if is_numeric(kind)]
        return self.agg(*(_applied(function, name) for name in names))


def _applied(function: str, name: str) -> Any:
    return _expressions.aliased(getattr(functions, function.lower())(name), f"{function.lower()}({name})")


def _pivoted(aggregates: Sequence[Any], column: Any, values: Sequence[Any]) -> list[Any]:
    cells = []
    for value in values:
        label = "null" if value is None else str(value).lower() if isinstance(value, bool) else str(value)
        matches = column.isNull() if value is None else column == functions.lit(value)
        for aggregate in aggregates:
            name = label if len(aggregates) == 1 else f"{label}_{aggregate.expression.alias_or_name}"
            cell = _filtered(aggregate.column_expression, matches.column_expression)
            cells.append(_expressions.aliased(Column(cell), name))
    return cells


def _filtered(expression: Any, condition: Any) -> Any:
    """The expression over the rows that meet the condition. As in Spark, it is NULL without such rows, even a count."""
    result = exp.Paren(this=expression.copy())
    calls = list(_expressions.aggregates(result))
    if not calls:
        raise ValueError(f"pivot: expected an aggregate, found {_expressions.sql(expression)}")
    for call in calls:
        call.replace(exp.Filter(this=call.copy(), expression=exp.Where(this=condition.copy())))
    return exp.Case().when(exp.LogicalOr(this=condition.copy()), result)
