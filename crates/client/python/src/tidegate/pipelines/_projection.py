"""Turns the arguments of `select` and `agg` into named columns."""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sqlglot import exp

from .._statements import identifier
from . import _expressions
from ._scope import Scope, generated_name, parsed
from ._steps import Output, Step, Text, Visibility, to_sql

if TYPE_CHECKING:
    from ._session import Session


class Projection:
    def __init__(self, session: "Session", step: Step, is_aggregate: bool = False) -> None:
        self._session = session
        self._step = step
        self._is_aggregate = is_aggregate
        self._scope = Scope(step.passed())

    def outputs(self, columns: Iterable[Any]) -> list[Output]:
        return [output for column in columns for output in self._expanded(parsed(column))]

    def _expanded(self, node: Any) -> list[Output]:
        if isinstance(node, exp.Star | exp.Column) and node.is_star:
            return [_selected(column, column.name) for column in self._scope.starred(node)] or self._fields(node)
        if isinstance(node, exp.Column):
            column, fields = self._scope.find(node)
            if column and not fields:
                return [_selected(column, node.name if node.name.lower() == column.name.lower() else column.name)]
        value = self._scope.text(node.this if isinstance(node, exp.Aliases) else node)
        names = self._names(node) or self._server_names(value)
        return [Output(name, value, is_generated=len(names) > 1) for name in names]

    def _fields(self, star: Any) -> list[Output]:
        if isinstance(star, exp.Star):
            return []
        struct = self._scope.text(parsed(".".join(identifier(part.name) for part in star.parts[:-1])))
        names = self._server_names(Text(f"{struct.sql}.*", struct.reads))
        return [Output(name, Text(f"{struct.sql}.{identifier(name)}", struct.reads)) for name in names]

    def _names(self, node: Any) -> list[str]:
        """Tables store these names, so they must not change between releases. Empty if the server decides."""
        if isinstance(node, exp.Aliases):
            return [alias.name for alias in node.aliases]
        if isinstance(node.unalias(), exp.Explode) and re.fullmatch(r"(explode__\w*__)?", node.alias):
            return []
        if isinstance(node, exp.Alias | exp.Column | exp.Literal | exp.Cast) and node.alias_or_name:
            return [node.alias_or_name]
        if node.alias_or_name or isinstance(node, exp.Func) or self._is_aggregate:
            return []
        return [generated_name(_expressions.sql(node).replace("`", ""))]

    def _server_names(self, value: Text) -> list[str]:
        query = to_sql(Step([Output("", value)], [self._step]), self._session.relation)
        return [name for name, _ in self._session.describe(query)]


def _selected(column: Output, name: str) -> Output:
    return replace(column, name=name, visibility=Visibility.VISIBLE)
