"""Corrections to the query that sqlframe builds."""

from collections.abc import Collection
from typing import Any

from sqlglot import exp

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
