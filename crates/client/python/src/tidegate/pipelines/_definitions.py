"""The functions of `dlt` and `pyspark.pipelines`."""

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .. import TidegateError, _statements
from .._flows import FlowClient, snapshot_spec
from .._statements import Constraint, Sql, qualified
from . import _expressions, _types
from ._datasets import Datasets
from ._failure import unsupported
from ._frame import DataFrame
from ._scope import require_unique
from ._session import Session

Query = Callable[[], DataFrame]
Decorator = Callable[[Query], Query]

_CONSTRAINTS = "_tidegate_constraints"
# Marks the function of one dataset, so that an outer decorator adds its expectations to that dataset.
_IS_DEFINED = "_tidegate_is_defined"
# These are no clauses of a statement. Apart from `spark_conf`, they only tune Databricks' execution or file layout.
_TUNING = {"spark_conf", "cluster_by_auto", "refresh_policy", "format"}
_TABLE_OPTIONS = {"comment", "table_properties", "partition_cols", "cluster_by", "path", "schema", "private"}
_EXPECTATIONS = {"expect_all", "expect_all_or_drop", "expect_all_or_fail"}
_COLUMN_ARGUMENTS = ("keys", "columns_to_update", "_column_list", "column_list")
# The arguments in which the flows into one table can differ.
_OWN_CLAUSES = ("sequence_by", "apply_as_deletes", "apply_as_truncates", "column_list", "except_column_list")


class Definitions:
    """Each function records a definition. Its query is called later, when the dataset is updated."""

    def __init__(self, datasets: Datasets, spark: Session) -> None:
        self._datasets, self._spark, self._connection = datasets, spark, datasets.connection
        self.apply_changes = self.create_auto_cdc_flow
        self.apply_changes_from_snapshot = self.create_auto_cdc_from_snapshot_flow
        self.create_target_table = self.create_streaming_live_table = self.create_streaming_table
        self.create_table = self.table
        self.view = self.create_view = self.temporary_view
        self.readStream = self.read_stream

    def read(self, name: str) -> DataFrame:
        return self._spark.read.table(name)

    def read_stream(self, name: str) -> DataFrame:
        return self._spark.readStream.table(name)

    def expect(self, name: str, inv: Any) -> Decorator:
        return _expecting({name: inv}, "")

    def expect_or_drop(self, name: str, inv: Any) -> Decorator:
        return _expecting({name: inv}, "DROP ROW")

    def expect_or_fail(self, name: str, inv: Any) -> Decorator:
        return _expecting({name: inv}, "FAIL UPDATE")

    def expect_all(self, expectations: Mapping[str, Any]) -> Decorator:
        return _expecting(expectations, "")

    def expect_all_or_drop(self, expectations: Mapping[str, Any]) -> Decorator:
        return _expecting(expectations, "DROP ROW")

    def expect_all_or_fail(self, expectations: Mapping[str, Any]) -> Decorator:
        return _expecting(expectations, "FAIL UPDATE")

    def table(self, query: Query | str | None = None, **options: Any) -> Query | Decorator:
        """A streaming table if the query reads a stream, and else a materialized view."""
        return self._dataset(query, options, lambda frame: "STREAMING TABLE" if frame.isStreaming else None)

    def materialized_view(self, query: Query | str | None = None, **options: Any) -> Query | Decorator:
        return self._dataset(query, options, lambda frame: None)

    def temporary_view(
        self, query: Query | str | None = None, name: str | None = None, comment: str | None = None, **options: Any
    ) -> Query | Decorator:
        _table_options(options, allowed=set())

        def update(name: str, query: Query) -> None:
            frame = self._frame(name, query)
            self._create_view(name, *self._tested(name, frame, _constraints(query)))
            self._datasets.note_view_columns(name, frame._step.visible)
            if frame.isStreaming:
                self._datasets.mark_stream(name)

        return _decorate(
            query,
            name,
            lambda name, own: self._datasets.define(
                name, lambda: update(name, own), True, conf=options.get("spark_conf")
            ),
        )

    def create_streaming_table(self, name: str, comment: str | None = None, **options: Any) -> None:
        checked = _table_options(options | {"comment": comment}, _TABLE_OPTIONS | _EXPECTATIONS)

        def update() -> None:
            self._connection.create_streaming_table(name, **checked)
            self._connection.sql(self._connection.streaming_table_statement(name))

        self._datasets.define(name, update, conf=options.get("spark_conf"))

    def append_flow(
        self, target: str, name: str | None = None, once: bool = False, comment: str | None = None, **options: Any
    ) -> Decorator:
        _table_options(options, allowed=set())

        def update(name: str, query: Query) -> None:
            frame = self._frame(name, query)
            require_unique(frame.columns, f"flow {name}")
            insert = f"INSERT INTO {'ONCE ' if once else ''}{qualified(target)} BY NAME"
            self._connection.sql(f"CREATE FLOW {qualified(name)} AS {insert} {frame.to_sql()}")

        def decorator(query: Query) -> Query:
            self._datasets.add_flow(
                target, lambda: update(name or query.__name__, query), conf=options.get("spark_conf")
            )
            return query

        return decorator

    def create_auto_cdc_flow(self, *arguments: Any, where: Any = None, **named: Any) -> None:
        flow = _flow_arguments(FlowClient.create_auto_cdc_flow, arguments, named)
        flow["sequence_by"] = _expressions.sequence(flow["sequence_by"])
        for condition in ("apply_as_deletes", "apply_as_truncates"):
            if flow.get(condition) is not None:
                flow[condition] = _expressions.text(flow[condition])
        predicate = None if where is None else _expressions.text(where)
        clauses = repr([flow.get(clause) or None for clause in _OWN_CLAUSES])

        def update() -> None:
            source = self._datasets.sql_relation(flow["source"])
            if predicate:
                rows = source if flow.get("once") else f"STREAM({source})"
                source = _statements.identifier(f"{flow['target']}_{flow.get('name') or 'source'}".replace(".", "_"))
                self._connection.sql(f"CREATE OR REPLACE TEMP VIEW {source} AS SELECT * FROM {rows} WHERE {predicate}")
            flow["source"] = Sql(source)
            self._datasets.declare(flow["target"])
            self._connection.create_auto_cdc_flow(**flow)

        self._datasets.add_flow(flow["target"], update, clauses, conf=named.get("spark_conf"))

    def create_auto_cdc_from_snapshot_flow(self, *arguments: Any, **named: Any) -> None:
        if "snapshot_and_version" in named:
            named["source"] = named.pop("snapshot_and_version")
        flow = _flow_arguments(FlowClient.create_auto_cdc_from_snapshot_flow, arguments, named)

        def update() -> None:
            if callable(flow["source"]):
                self._apply_snapshots(**flow)
            else:
                flow["source"] = Sql(self._datasets.sql_relation(flow["source"]))
                self._datasets.declare(flow["target"])
                self._connection.create_auto_cdc_from_snapshot_flow(**flow)

        self._datasets.add_flow(flow["target"], update, conf=named.get("spark_conf"))

    def _apply_snapshots(self, target: str, source: Callable[[Any], Any], name: str | None = None, **flow: Any) -> None:
        """Runs one statement for each snapshot, so that its rows stay on the server."""
        if flow.pop("once", False) or flow.pop("depends_on", None):
            raise unsupported("once or depends_on with a function as source")
        spec, table = snapshot_spec(target, **flow), self._datasets.table_name(target)
        latest = self._connection.latest_snapshot_version(table)
        while (snapshot := source(latest)) is not None:
            frame, version = snapshot
            require_unique(frame.columns, f"table {target}")
            before, latest = latest, version
            if before is not None and not _expressions.is_later(version, before):
                message = f"table {target}: expected a snapshot version above {before}, found {version}"
                raise TidegateError("OUT_OF_ORDER_SNAPSHOT_VERSION", message, "return None after the last snapshot")
            rows, value = f"({frame.to_sql()})", _expressions.version_literal(version)
            self._connection.sql(_statements.create_flow(name or target, rows, spec, False, value))

    def _dataset(
        self, query: Query | str | None, options: dict[str, Any], kind: Callable[[DataFrame], str | None]
    ) -> Query | Decorator:
        given = options.pop("name", None)
        checked = _table_options(options, _TABLE_OPTIONS)

        def update(name: str, query: Query) -> None:
            frame = self._frame(name, query)
            require_unique(frame.columns, f"table {name}")
            rows, constraints = self._tested(name, frame, _constraints(query))
            rules = {"constraints": constraints}
            create = _statements.create_dataset(kind(frame) or "MATERIALIZED VIEW", name, checked | rules)
            self._connection.sql(f"{create}\nAS {rows}")

        return _decorate(
            query,
            given,
            lambda name, own: self._datasets.define(name, lambda: update(name, own), conf=options.get("spark_conf")),
        )

    def _frame(self, name: str, query: Query) -> DataFrame:
        with self._datasets.scope():
            frame = query()
        if not isinstance(frame, DataFrame):
            raise TypeError(f"{name}: expected a DataFrame from the function, found {type(frame).__name__}")
        return frame

    def _tested(self, name: str, frame: DataFrame, constraints: list[Constraint]) -> tuple[str, list[Constraint]]:
        """The query and its remaining rules. A view tests those that read a column which the result has dropped."""
        dropped = {rule: frame.dropped_among(_expressions.columns(rule.condition)) for rule in constraints}
        early = [rule for rule in constraints if dropped[rule]]
        if not early:
            return frame.to_sql(), constraints
        view = "_".join([*_statements.name_parts(self._datasets.table_name(name)), "input"])
        self._create_view(f"_{view}", frame.to_sql([own for rule in early for own in dropped[rule]]), early)
        names = ", ".join(_statements.identifier(column.key) for column in frame._step.visible)
        rows = f"SELECT {names} FROM {qualified(f'_{view}')}"
        return rows, [rule for rule in constraints if rule not in early]

    def _create_view(self, name: str, rows: str, constraints: list[Constraint]) -> None:
        columns = _statements.column_definitions(None, constraints)
        self._connection.sql(f"CREATE OR REPLACE TEMPORARY VIEW {qualified(name)} {columns} AS {rows}")


def _decorate(query: Query | str | None, name: str | None, define: Callable[[str, Query], None]) -> Query | Decorator:
    """Serves `@decorator`, `@decorator("name")` and `@decorator(name="name")`."""

    def decorator(function: Query) -> Query:
        own = _copy(function, is_defined=True)
        define(query if isinstance(query, str) else name or function.__name__, own)
        return own

    return decorator(query) if callable(query) else decorator


def _expecting(expectations: Mapping[str, Any], action: str) -> Decorator:
    constraints = [Constraint(name, _expressions.text(rule), action) for name, rule in expectations.items()]

    def decorator(query: Query) -> Query:
        own = query if vars(query).get(_IS_DEFINED) else _copy(query, is_defined=False)
        vars(own)[_CONSTRAINTS] = constraints + _constraints(own)
        return own

    return decorator


def _copy(query: Query, is_defined: bool) -> Query:
    """The same function with its own expectations, because several datasets can share one."""

    @functools.wraps(query)
    def copy(*arguments: Any, **named: Any) -> DataFrame:
        return query(*arguments, **named)

    vars(copy)[_IS_DEFINED] = is_defined
    return copy


def _constraints(query: Query) -> list[Constraint]:
    return list(vars(query).get(_CONSTRAINTS, ()))


def _table_options(options: Mapping[str, Any], allowed: set[str]) -> dict[str, Any]:
    given = {name: value for name, value in options.items() if value and name not in _TUNING}
    if given.pop("temporary", False):
        given["private"] = True
    for name in given.keys() - allowed:
        raise unsupported(f"argument {name}")
    if "schema" in given:
        given["schema"] = _types.ddl(given["schema"])
    for name in _EXPECTATIONS & given.keys():
        given[name] = {rule: _expressions.text(condition) for rule, condition in given[name].items()}
    return given


def _flow_arguments(method: Callable[..., None], arguments: Sequence[Any], named: dict[str, Any]) -> dict[str, Any]:
    """The arguments by name, as the client's method of the same name takes them."""
    if "flow_name" in named:
        named["name"] = named.pop("flow_name")
    if "ignore_null_updates" in named:
        named["ignore_null_updates"] = bool(named["ignore_null_updates"])
    named = {name: value for name, value in named.items() if name not in _TUNING and name != "comment"}
    flow = dict(inspect.signature(method).bind(None, *arguments, **named).arguments)
    del flow["self"]
    for name, value in flow.items():
        if name.endswith(_COLUMN_ARGUMENTS) and value is not None:
            is_list = isinstance(value, list | tuple)
            flow[name] = [*map(_expressions.name, value)] if is_list else _expressions.name(value)
    return flow
