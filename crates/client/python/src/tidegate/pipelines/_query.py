"""Corrections to the query that sqlframe builds."""

import functools
from collections.abc import Callable, Collection, Mapping
from typing import Any

from sqlglot import exp

from . import _expressions

_METADATA = "_metadata"
_OPERATORS = (exp.Binary, exp.Unary, exp.Between, exp.In)
_NOT_OPERATORS = (exp.Paren, exp.Dot, exp.PropertyEQ, exp.Kwarg, exp.Func)


def parenthesized(query: Any) -> Any:
    """Encloses each operand that is itself an operation, since sqlframe nests them without regard to precedence."""
    for node in list(query.find_all(*_OPERATORS)):
        is_chain = type(node) is type(node.parent) and isinstance(node, exp.Connector)
        if (
            _is_operation(node)
            and _is_operation(node.parent)
            and not is_chain
            and not isinstance(node.parent, exp.Escape)
        ):
            enclosed = exp.Paren()
            node.replace(enclosed)
            enclosed.set("this", node)
    return query


def _is_operation(node: Any) -> bool:
    return isinstance(node, exp.Connector) or (isinstance(node, _OPERATORS) and not isinstance(node, _NOT_OPERATORS))


def copy_shared_streams(query: Any, streams: Collection[str]) -> None:
    """Replaces each step that several others read by copies, if it holds a stream, which can be read only once."""
    streaming = set(streams)
    for step in query.ctes:
        if any(table.name in streaming for table in step.find_all(exp.Table)):
            streaming.add(step.alias)
    for step in reversed(list(query.ctes)):
        readers = [table for table in query.find_all(exp.Table) if table.name == step.alias]
        if step.alias in streaming and len(readers) > 1:
            for table in readers:
                table.replace(step.this.subquery(table.alias_or_name))
            steps = step.parent
            step.pop()
            if not steps.expressions:
                steps.pop()


def resolve_table_names(query: Any, tables: Mapping[str, str]) -> None:
    """Replaces the table in `table.column` with the step that passes on that column. `tables` has each source's."""
    steps = {cte.alias: cte.this for cte in query.ctes}

    def inputs(select: Any) -> list[Any]:
        return [own for own in select.find_all(exp.Table) if own.parent_select is select]

    def passes_on(relation: str, table: str, name: str) -> bool:
        if relation not in steps:
            return tables.get(relation) == table
        found = [own.unalias() for own in steps[relation].selects if own.alias_or_name.lower() == name]
        if len(found) != 1 or not isinstance(found[0], exp.Column) or found[0].name.lower() != name:
            return False
        origins = (own for own in inputs(steps[relation]) if found[0].table in ("", own.alias_or_name))
        return any(passes_on(own.name, table, name) for own in origins)

    for select in (*steps.values(), query):
        for column in select.find_all(exp.Column):
            parts = [part.name.lower() for part in column.parts]
            if len(parts) > 1 and parts[0] in tables.values() and column.parent_select is select:
                having = [own for own in inputs(select) if own.name in steps and passes_on(own.name, *parts[:2])]
                if len(having) == 1:
                    column.parts[0].set("this", having[0].alias_or_name)


def provide_filtered(query: Any) -> None:
    """As in Spark, a filter can read a column that an earlier projection dropped."""
    for where in list(query.find_all(exp.Where)):
        for column in list(where.find_all(exp.Column)):
            _pass_to(query, where.parent, column.parts[0].name)


def restore(query: Any, select: Any, name: str) -> bool:
    """Adds a column that `select` or a step before it dropped. Returns whether the result has it."""
    if name.lower() in map(str.lower, select.named_selects):
        return True
    if not isinstance(select, exp.Select) or select.args.get("distinct") or select.args.get("group"):
        return False
    if source := _pass_to(query, select, name):
        select.append("expressions", exp.column(name, source))
    return bool(source)


def _pass_to(query: Any, select: Any, name: str) -> str | None:
    """Makes a column available to `select`, and returns the relation that has it."""
    steps = {cte.alias: cte.this for cte in query.ctes}
    tables = [own for own in select.find_all(exp.Table) if own.parent_select is select and own.name in steps]
    having = [own for own in tables if name.lower() in map(str.lower, steps[own.name].named_selects)]
    # Spark does not look for a dropped column below a join.
    if len(tables) == 1 and not select.args.get("joins") and restore(query, steps[tables[0].name], name):
        having = tables
    return str(having[0].alias_or_name) if len(having) == 1 else None


def keep_order(query: Any) -> None:
    """Repeats a sort in the later steps that depend on it, since SQL does not keep the order of a subquery."""
    # The sort keys of each step's rows, as columns that the step returns.
    orders: dict[str, Callable[[], list[Any]]] = {}

    def inherited(select: Any) -> list[Any]:
        source = _row_source(select)
        keys = [key.copy() for key in orders[source.name]()] if source and source.name in orders else []
        for key in keys:
            key.set("this", exp.column(key.this.name, source.alias_or_name))
        return keys

    def returned(step: Any) -> list[Any]:
        order = step.this.args.get("order")
        keys = order.expressions if order else [] if step.this.args.get("distinct") else inherited(step.this)
        return _return_keys(step, [key.copy() for key in keys])

    def sort(select: Any) -> None:
        distinct = select.args.get("distinct")
        if select.args.get("order") or (distinct and not distinct.args.get("on")):
            return
        if (distinct or select is query or select.args.get("limit")) and (keys := inherited(select)):
            groups = [exp.Ordered(this=own.copy()) for own in distinct.args["on"].expressions] if distinct else []
            select.set("order", exp.Order(expressions=[*groups, *keys]))

    for step in query.ctes:
        sort(step.this)
        orders[step.alias] = functools.cache(functools.partial(returned, step))
    sort(query)


def _row_source(select: Any) -> Any:
    """The only relation of a SELECT that does not aggregate."""
    if not isinstance(select, exp.Select) or select.args.get("joins") or select.args.get("group"):
        return None
    source = select.args.get("from_")
    is_aggregate = any(list(_expressions.aggregates(own)) for own in select.selects)
    return source.this if source and not is_aggregate else None


def _return_keys(step: Any, keys: list[Any]) -> list[Any]:
    """Adds a column to the step for each sort key, and returns the keys as those columns."""
    names = step.this.named_selects
    own = {name.lower() for name in names}
    added, computed = [], []
    for number, key in enumerate(keys):
        name = f"__order_{number}"
        columns = key.find_all(exp.Column)
        reads_result = all(not column.table and column.name.lower() in own for column in columns)
        if reads_result and not list(_expressions.aggregates(key)):
            computed.append(exp.alias_(key.this, name))
        else:
            step.this.append("expressions", exp.alias_(key.this, name))
            added.append(name)
        key.set("this", exp.column(name))
    if computed:
        # A key means the result's column, where the input has another of that name.
        kept = (exp.column(exp.to_identifier(name)) for name in (*names, *added))
        step.set("this", exp.select(*kept, *computed).from_(step.this.subquery("sorted")))
    return keys


def provide_metadata(query: Any, file_sources: Collection[str]) -> None:
    """Passes the hidden column `_metadata` from file sources up to each step that reads it."""
    steps = {cte.alias: cte.this for cte in query.ctes}

    def reaches_files(select: Any) -> bool:
        tables = [table.name for table in select.find_all(exp.Table) if table.parent_select is select]
        return any(name in file_sources or (name in steps and expose(steps[name])) for name in tables)

    def expose(select: Any) -> bool:
        if not isinstance(select, exp.Select):
            return False
        if _METADATA in select.named_selects:
            return True
        if select.args.get("distinct") or select.args.get("group") or not reaches_files(select):
            return False
        select.append("expressions", exp.column(_METADATA))
        return True

    for call in list(query.find_all(exp.Anonymous)):
        if call.name.lower() == "input_file_name":
            call.replace(exp.column("file_path", _METADATA))
    for column in list(query.find_all(exp.Column)):
        if any(part.name.lower() == _METADATA for part in column.parts):
            reaches_files(column.parent_select)
