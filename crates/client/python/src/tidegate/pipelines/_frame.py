"""PySpark's DataFrame. sqlframe provides its columns and functions, and `_steps` writes its SQL."""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from sqlframe.base import functions
from sqlframe.base.column import Column
from sqlglot import exp

from .._statements import identifier
from . import _by_name, _expressions, _joins, _types
from ._datasets import Namespace
from ._expressions import aliased
from ._failure import unsupported
from ._grouped import GroupedData
from ._missing import NaFunctions, Subset
from ._projection import Projection
from ._scope import METADATA, ORIGIN, Scope, parsed, reference, require_unique, spellings, unambiguous
from ._steps import Output, SortKey, Step, Text, Visibility, to_sql

if TYPE_CHECKING:
    from ._session import Session


@dataclass(frozen=True)
class Source:
    """A relation in Databricks SQL."""

    relation: str
    is_stream: bool
    # Where its table names were written; None for a path.
    namespace: Namespace | None = None
    is_files: bool = False
    # The name that qualifies its columns, if it is a table or view.
    table: str = ""


class DataFrame:
    """Any public attribute hides a column of its name, so those that PySpark lacks are kept to a minimum."""

    def __init__(self, session: "Session", step: Step) -> None:
        self.sparkSession = session
        self._step = step

    def to_sql(self, restored: Sequence[str] = ()) -> str:
        """`restored` are dropped columns to add to the result."""
        step = self._step
        if restored:
            scope = self._scope(sees_dropped=True)
            added = dict.fromkeys(column for name in restored for column in scope.named(name)[:1])
            step = step.then(scope.visible + [replace(column, visibility=Visibility.VISIBLE) for column in added])
        return to_sql(step, self.sparkSession.relation)

    def dropped_among(self, names: Sequence[str]) -> list[str]:
        """Those of the columns that only an earlier step has."""
        scope = self._scope(sees_dropped=True)
        return [name for name in names if (column := unambiguous(scope.named(name))) and not column.is_visible]

    @property
    def columns(self) -> list[str]:
        return [column.name for column in self._step.visible]

    @property
    def isStreaming(self) -> bool:
        return self._step.is_stream

    @property
    def dtypes(self) -> list[tuple[str, str]]:
        return list(zip(self.columns, self._kinds, strict=True))

    @functools.cached_property
    def _kinds(self) -> list[str]:
        return [kind for _, kind in self.sparkSession.describe(self.to_sql())]

    @property
    def schema(self) -> Any:
        return _types.StructType.fromDDL(", ".join(f"{identifier(name)} {kind}" for name, kind in self.dtypes))

    @property
    def na(self) -> NaFunctions:
        return NaFunctions(self)

    @property
    def stat(self) -> "DataFrame":
        return self

    @property
    def write(self) -> Any:
        raise unsupported("DataFrame.write", "return the DataFrame from a table's function")

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") and name.endswith("__"):
            raise AttributeError(name)
        if name == METADATA or self._named(name):
            return self[name]
        raise unsupported(f"DataFrame.{name}")

    def __getitem__(self, item: Any) -> Any:
        if isinstance(item, Column):
            return self.where(item)
        if isinstance(item, list | tuple):
            return self.select(*item)
        if isinstance(item, int):
            return reference(self._step.visible[item])
        node = exp.column(exp.to_identifier(item)) if self._named(item) else parsed(item)
        if isinstance(node, exp.Star):
            node.meta[ORIGIN] = self._step.visible
        if node.is_star:
            return Column(node)
        column, fields = self._scope().find(node)
        if column is None:
            raise ValueError(f"unknown column {item}; available columns: {', '.join(self.columns)}")
        if len(node.parts) > len(fields) + 1:
            node.parts[0].pop()
        node.meta[ORIGIN] = column.source
        return Column(node)

    def alias(self, alias: str) -> "DataFrame":
        return self._project([replace(column, qualifier=alias.lower()) for column in self._scope().visible])

    def select(self, *cols: Any) -> "DataFrame":
        columns = _listed(cols)
        if not columns:
            return self
        outputs = Projection(self.sparkSession, self._step).outputs(columns)
        if any(list(_expressions.aggregates(parsed(column))) for column in columns):
            return self._next(Step(outputs, [self._step], is_aggregate=True))
        return self._project(outputs)

    def selectExpr(self, *expr: Any) -> "DataFrame":
        return self.select(*map(functions.expr, _listed(expr)))

    def withColumn(self, colName: str, col: Any) -> "DataFrame":
        return self.withColumns({colName: col})

    def withColumns(self, colsMap: Mapping[str, Any]) -> "DataFrame":
        require_unique(list(colsMap), "withColumns")
        scope = self._scope()
        new = {
            name.lower(): Output(name, scope.text(aliased(column, name).expression)) for name, column in colsMap.items()
        }
        existing = {name.lower() for name in self.columns}
        kept = [replace(new.get(column.name.lower(), column)) for column in scope.visible]
        return self._project(kept + [column for name, column in new.items() if name not in existing])

    def withColumnRenamed(self, existing: str, new: str) -> "DataFrame":
        return self.withColumnsRenamed({existing: new})

    def withColumnsRenamed(self, colsMap: Mapping[str, str]) -> "DataFrame":
        names = self.columns
        for old, new in colsMap.items():
            matching = spellings(old)
            names = [new if name.lower() in matching else name for name in names]
        return self.toDF(*names)

    def toDF(self, *cols: str) -> "DataFrame":
        if len(cols) != len(self.columns):
            raise ValueError(f"toDF: expected {len(self.columns)} names, found {len(cols)}")
        pairs = zip(self._scope().visible, cols, strict=True)
        return self._project([column if name == column.name else Output(name, column.value) for column, name in pairs])

    def drop(self, *cols: Any) -> "DataFrame":
        scope = self._scope()
        dropped = [column for name in cols if isinstance(name, str) for column in scope.named(name)]
        for node in (parsed(column) for column in cols if not isinstance(column, str)):
            # A column of another DataFrame does not mean the one of its name.
            if isinstance(node, exp.Column) and (ORIGIN not in node.meta or scope.same_as(node.meta[ORIGIN])):
                found, fields = scope.candidates(node)
                # As in Spark, a DataFrame's column means the left one if both sides of a self-join have it.
                column = unambiguous(found[:1] if ORIGIN in node.meta else found)
                dropped += [column] if column and not fields else []
        return self._project([column for column in scope.visible if column not in dropped])

    def where(self, condition: Any) -> "DataFrame":
        text = self._late_text(functions.expr(condition).expression)
        return self._next(self._step.then(self._step.passed(), Text.of("WHERE {}", [text])))

    filter = where

    def orderBy(self, *cols: Any, ascending: Any = True) -> "DataFrame":
        columns = self._by_position(cols)
        flags = ascending if isinstance(ascending, list | tuple) else [ascending] * len(columns)
        keys = [_sort_key(parsed(column), flag) for column, flag in zip(columns, flags, strict=True)]
        values = [(self._late_text(node).not_ordinal(), direction) for node, direction in keys]
        clause = Text.of("ORDER BY {}", [Text(f"{value.sql} {direction}", value.reads) for value, direction in values])
        step = Step(self._step.passed(), [self._step], clauses=clause)
        step.order = [SortKey(step.add_hidden(value), direction) for value, direction in values]
        return self._next(step)

    sort = sortWithinPartitions = orderBy

    def limit(self, num: int) -> "DataFrame":
        return self._sliced(f"LIMIT {int(num)}")

    def offset(self, num: int) -> "DataFrame":
        return self._sliced(f"OFFSET {int(num)}")

    def distinct(self) -> "DataFrame":
        return self._next(Step(self._scope().visible, [self._step], distinct=Text("DISTINCT")))

    def dropDuplicates(self, subset: Subset = None, *more: str) -> "DataFrame":
        names = [subset, *more] if isinstance(subset, str) else subset
        if not names:
            return self.distinct()
        keys = []
        for name in names:
            columns = self._named(name) if isinstance(name, str) else []
            keys += [column.passed().value for column in columns] or [self._scope().text(parsed(name))]
        step = self._step
        distinct = Text.of("DISTINCT ON ({})", keys)
        return self._next(Step(step.passed(), [step], distinct=distinct, clauses=step.order_by(keys)))

    drop_duplicates = dropDuplicatesWithinWatermark = dropDuplicates

    def dropna(self, how: str = "any", thresh: int | None = None, subset: Subset = None) -> "DataFrame":
        return self.na.drop(how, thresh, subset)

    def fillna(self, value: Any, subset: Subset = None) -> "DataFrame":
        return self.na.fill(value, subset)

    def replace(self, to_replace: Any, value: Any = None, subset: Subset = None) -> "DataFrame":
        return self.na.replace(to_replace, value, subset)

    def groupBy(self, *cols: Any) -> GroupedData:
        return GroupedData(self, self._by_position(cols))

    groupby = groupBy

    def cube(self, *cols: Any) -> GroupedData:
        return GroupedData(self, self._by_position(cols), "GROUP BY CUBE ({})")

    def rollup(self, *cols: Any) -> GroupedData:
        return GroupedData(self, self._by_position(cols), "GROUP BY ROLLUP ({})")

    def agg(self, *exprs: Any) -> "DataFrame":
        return self.groupBy().agg(*exprs)

    def unpivot(self, ids: Any, values: Any, variableColumnName: str, valueColumnName: str) -> "DataFrame":
        projection = Projection(self.sparkSession, self._step)
        kept = projection.outputs(_listed([ids]))
        used = {column for output in kept for column in output.value.reads}
        others = [reference(column) for column in self._step.visible if column not in used]
        frames = []
        for column in projection.outputs(others if values is None else _listed([values]) or others):
            label = projection.outputs([aliased(functions.lit(column.name), variableColumnName)])
            frames.append(self._project([*map(replace, kept), *label, Output(valueColumnName, column.value)]))
        return functools.reduce(DataFrame.union, frames)

    melt = unpivot

    def join(self, other: "DataFrame", on: Any = None, how: str | None = None) -> "DataFrame":
        conditions = [] if on is None else _listed([on])
        return self._next(_joins.join(self._step, other._step, conditions, how or "inner"))

    def crossJoin(self, other: "DataFrame") -> "DataFrame":
        return self.join(other)

    def union(self, other: "DataFrame") -> "DataFrame":
        return self._combined("UNION ALL", other)

    unionAll = union

    def unionByName(self, other: "DataFrame", allowMissingColumns: bool = False) -> "DataFrame":
        return self._next(_by_name.union(self, other, allowMissingColumns))

    def intersect(self, other: "DataFrame") -> "DataFrame":
        return self._combined("INTERSECT", other)

    def intersectAll(self, other: "DataFrame") -> "DataFrame":
        return self._combined("INTERSECT ALL", other)

    def subtract(self, other: "DataFrame") -> "DataFrame":
        return self._combined("EXCEPT", other)

    def exceptAll(self, other: "DataFrame") -> "DataFrame":
        return self._combined("EXCEPT ALL", other)

    def transform(self, func: Any, *arguments: Any, **named: Any) -> Any:
        return func(self, *arguments, **named)

    def hint(self, *arguments: Any, **named: Any) -> "DataFrame":
        """Hints, partitioning and caching change no result, and a watermark drops no row."""
        return self

    repartition = repartitionByRange = coalesce = cache = persist = unpersist = withWatermark = hint

    def createOrReplaceTempView(self, name: str) -> None:
        self.sparkSession.create_view(name, self.to_sql())
        self.sparkSession.datasets.note_view_columns(name, self._step.visible)

    def collect(self) -> list[Any]:
        return self.sparkSession.rows(self.to_sql())

    def count(self) -> int:
        return int(self.groupBy().count().first()[0])

    def take(self, num: int) -> list[Any]:
        return self.limit(num).collect()

    def first(self) -> Any:
        return next(iter(self.take(1)), None)

    def head(self, n: int | None = None) -> Any:
        return self.first() if n is None else self.take(n)

    def isEmpty(self) -> bool:
        return not self.take(1)

    def corr(self, col1: str, col2: str, method: str | None = None) -> Any:
        if method not in (None, "pearson"):
            raise unsupported(f"correlation method {method}")
        return self._statistic(functions.corr, col1, col2, float("nan"))

    def cov(self, col1: str, col2: str) -> Any:
        return self._statistic(functions.covar_samp, col1, col2, 0.0)

    def approxQuantile(self, col: str | Sequence[str], probabilities: Sequence[float], relativeError: float) -> Any:
        """The result is exact. As in Spark, NULL and NaN are ignored, and a column without values has no quantiles."""
        if not isinstance(col, str):
            return [self.approxQuantile(name, probabilities, relativeError) for name in col]
        if not probabilities:
            return []
        values = self.select(functions.col(col).cast("double").alias("value")).dropna()
        calls = [f"percentile_approx(value, {float(rank)}) AS q{index}" for index, rank in enumerate(probabilities)]
        return [quantile for quantile in values.selectExpr(calls).first() if quantile is not None]

    def show(self, n: int = 20, truncate: bool | int = True, vertical: bool = False) -> None:
        """Prints whole values, one row to a line."""
        for row in (self.columns, *self.take(n)):
            print(" | ".join("NULL" if value is None else str(value) for value in row))

    def printSchema(self, level: int | None = None) -> None:
        print("root", *(f" |-- {name}: {kind} (nullable = true)" for name, kind in self.dtypes), sep="\n")

    def _next(self, step: Step) -> "DataFrame":
        return DataFrame(self.sparkSession, step)

    def _scope(self, sees_dropped: bool = False) -> Scope:
        return Scope(self._step.passed(), sees_dropped)

    def _project(self, outputs: list[Output]) -> "DataFrame":
        return self._next(self._step.then(outputs))

    def _replacing(self, values: Mapping[Output, Any]) -> "DataFrame":
        scope = self._scope()
        new = {column: Output(column.name, scope.text(value.expression)) for column, value in values.items()}
        return self._project([new.get(column) or column.passed() for column in self._step.visible])

    def _combined(self, operator: str, other: "DataFrame") -> "DataFrame":
        return self._next(_joins.set_operation(operator, self._step, other._step))

    def _sliced(self, clause: str) -> "DataFrame":
        step = self._step
        return self._next(step.then(step.passed(), Text.of("{}", [step.order_by(), Text(clause)], " ")))

    def _statistic(self, function: Any, first: str, second: str, default: float) -> Any:
        """Unlike the SQL functions, these methods take NULL for zero."""
        values = (
            functions.coalesce(functions.col(name).cast("double"), functions.lit(0.0)) for name in (first, second)
        )
        (result,) = self.agg(function(*values)).first()
        return default if result is None else result

    def _named(self, name: str) -> list[Output]:
        return [column for column in self._step.visible if column.name.lower() == name.lower()]

    def _required(self, name: str) -> list[Output]:
        """The columns of this name, which can be quoted or qualified."""
        found, fields = self._scope().candidates(parsed(name))
        resolved = [column.source for column in found if column.source and column.is_visible and not fields]
        if not (columns := self._named(name) or resolved):
            raise ValueError(f"unknown column {name}; available columns: {', '.join(self.columns)}")
        unambiguous(columns)
        return columns

    def _by_position(self, cols: Sequence[Any]) -> list[Any]:
        """Replaces positions with their columns. They count from 1, and a negative one sorts descending."""

        def at(position: int) -> Any:
            if position == 0:
                raise IndexError("column positions count from 1")
            return self[position - 1] if position > 0 else self[-position - 1].desc()

        return [at(column) if isinstance(column, int) else column for column in _listed(cols)]

    def _late_text(self, node: Any) -> Text:
        """A filter or a sort can also read dropped columns, and further aggregates of the step before it."""
        root = exp.Paren(this=node.unalias().copy())
        if self._step.is_aggregate:
            grouped = Scope(self._step.inputs[0].passed())
            for call in list(_expressions.aggregates(root)):
                call.replace(reference(self._step.add_hidden(grouped.text(call)), "aggregate").expression)
        return self._scope(sees_dropped=True).text(root.this)


def _listed(arguments: Sequence[Any]) -> list[Any]:
    """PySpark takes either several arguments or one list."""
    return list(arguments[0] if len(arguments) == 1 and isinstance(arguments[0], list | tuple) else arguments)


def _sort_key(node: Any, is_ascending: Any) -> tuple[Any, str]:
    if isinstance(node, exp.Ordered):
        direction = "DESC" if node.args.get("desc") else "ASC"
        return node.this, f"{direction} NULLS {'FIRST' if node.args.get('nulls_first') else 'LAST'}"
    return node, "ASC" if is_ascending else "DESC"
