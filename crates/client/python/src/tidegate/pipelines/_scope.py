"""Finds the columns that an expression reads: `df.name` by its identity, and `col("name")` by its name."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from sqlframe.base import functions
from sqlframe.base.column import Column
from sqlglot import exp

from .. import TidegateError
from . import _expressions
from ._steps import LEFT, Output, Text, Visibility

METADATA = "_metadata"
# The entry of an expression's metadata that holds its `Output`, or a list of them for a star.
ORIGIN = "tidegate_origin"


def reference(column: Output, name: str | None = None) -> Any:
    node = exp.column(exp.to_identifier(name or column.name))
    node.meta[ORIGIN] = column
    return Column(node)


def parsed(column: Any) -> Any:
    """The expression of a Column, or of a column's name."""
    if isinstance(column, Column):
        return column.expression
    if not isinstance(column, str):
        raise TypeError(f"expected a Column or its name, found {type(column).__name__}")
    node = functions.col(column).expression
    # A pivot gives columns names such as `null` and `2024`.
    return node if isinstance(node, exp.Column | exp.Star) else exp.column(exp.to_identifier(column))


def generated_name(name: str) -> str:
    """The name that sqlframe gives to an expression without an alias, such as `sum__n__` for Spark's `sum(n)`."""
    if name.lower() == "count(1)":
        return "count____"
    return re.sub(r"\W", "_", re.sub(r"[()]", "__", name)) if re.search(r"[()\[]", name) else name


def spellings(name: str) -> set[str]:
    """The lowercase names that a column can have if Spark calls it `name`."""
    return {name.lower(), generated_name(name).lower(), name.lower().replace("count(1)", "count(*)")}


def unambiguous(columns: Sequence[Output]) -> Output | None:
    """Returns the column that a name means, if any. As in Spark, a column that was selected twice is still one."""
    if len({column.identity() for column in columns}) > 1:
        hint = "qualify it with the alias of its DataFrame, or rename or drop the others"
        message = f"column {columns[0].name} is ambiguous: expected one column, found {len(columns)}"
        raise TidegateError("INVALID_EXPRESSION", message, hint)
    return next(iter(columns), None)


def require_unique(names: Sequence[str], subject: str) -> None:
    """Fails if two of the names are equal, ignoring case."""
    counts = Counter(name.lower() for name in names)
    if repeated := [name for name, count in counts.items() if count > 1]:
        message = f"{subject}: expected unique column names, found {', '.join(repeated)} more than once"
        raise TidegateError("INVALID_EXPRESSION", message, "rename or drop one of the columns")


class Scope:
    """The input columns of a new step, as that step would pass them on."""

    def __init__(self, columns: Sequence[Output], sees_dropped: bool = False) -> None:
        self._columns = [column for column in columns if sees_dropped or column.visibility is not Visibility.DROPPED]
        self.visible = [column for column in columns if column.is_visible]

    def named(self, name: str, qualifier: str | None = None) -> list[Output]:
        """The visible columns of this name, or else the hidden ones that were visible last."""
        names = spellings(name)
        found = [column for column in self._columns if column.name.lower() in names]
        return _last_visible([column for column in found if qualifier in (None, column.qualifier)])

    def same_as(self, origin: Output) -> list[Output]:
        """The columns that pass on a column of an earlier DataFrame, or else the one that it passes on itself."""
        for ancestor in origin.lineage():
            # Both sides of a self-join can have it. It then means the side that is that very DataFrame.
            inherited = []
            joined = []
            for column in self._columns:
                if reader := next((step for step in column.lineage() if step.source is ancestor), None):
                    inherited.append(column)
                    if reader.side:
                        joined.append(column)
            if found := joined or inherited:
                return _last_visible(found)
        return []

    def candidates(self, node: Any) -> tuple[list[Output], list[str]]:
        """The columns that a reference can mean, and the fields that it selects from them."""
        first, *rest = (part.name for part in node.parts)
        if (origin := node.meta.get(ORIGIN)) and (found := self.same_as(origin)):
            return found, rest
        if rest and (found := self.named(rest[0], first.lower())):
            return found, rest[1:]
        return self.named(first), rest

    def find(self, node: Any) -> tuple[Output | None, list[str]]:
        found, fields = self.candidates(node)
        if len(found) > 1 and found[0].side != found[-1].side and _is_compared_with_itself(node):
            side = found[-1 if node.arg_key == "expression" else 0].side
            found = [column for column in found if column.side == side]
        return unambiguous(found), fields

    def starred(self, node: Any) -> list[Output]:
        """The columns of `*`, `alias.*` or `df["*"]`. There are none for the star of a struct."""
        if origins := node.meta.get(ORIGIN):
            return [column for origin in origins for column in (self.same_as(origin) or self.named(origin.name))[:1]]
        star = node if isinstance(node, exp.Star) else node.this
        excluded = {name.name.lower() for name in star.args.get("except_") or ()}
        columns = self.visible
        if star is not node:
            qualifier = ".".join(part.name.lower() for part in node.parts[:-1])
            merged = [column for column in self._columns if column.visibility is Visibility.IMPLICIT]
            merged = [column for column in merged if column.name != METADATA]
            columns = [column for column in (*merged, *columns) if column.qualifier == qualifier]
        return [column for column in columns if column.name.lower() not in excluded]

    def text(self, expression: Any) -> Text:
        """The SQL of an expression. A name that is not a column stays, and the server resolves or reports it."""
        root = exp.Paren(this=expression.unalias().copy())
        self._normalize(root)
        nodes = [node for node in root.find_all(exp.Column) if not node.is_star and not _is_local(node)]
        reads = []
        for node, (column, fields) in [(node, self.find(node)) for node in nodes]:
            if column and column.source:
                side = column.side or (LEFT if node.parent_select else None)
                value = exp.column(exp.to_identifier(column.source.key), side)
                node.replace(exp.Dot.build([value, *map(exp.to_identifier, fields)]) if fields else value)
                reads.append(column.source)
        return Text(_expressions.sql(_expressions.parenthesized(root).this), reads)

    def _normalize(self, root: Any) -> None:
        for node in list(root.walk(prune=lambda node: isinstance(node, exp.Query))):
            if isinstance(node, exp.Anonymous) and node.name.lower() == "input_file_name":
                node.replace(exp.column("file_path", METADATA))
            elif isinstance(node, exp.Alias) and isinstance(node.parent, exp.Window | exp.Order):
                # sqlframe gives an alias to the result of every function.
                node.replace(node.this)
            elif isinstance(node, exp.Star | exp.Column) and node.is_star:
                # In SQL, a star among arguments would include the hidden columns.
                argument = node.parent if isinstance(node.parent, exp.PropertyEQ) else node
                is_listed = argument.index is not None and not isinstance(argument.parent, exp.Bracket)
                if is_listed and (columns := self.starred(node)):
                    argument.replace([reference(column.source or column).expression for column in columns])


def _last_visible(columns: list[Output]) -> list[Output]:
    """Returns the visible columns, or else those that the same step hid as the first."""
    visible = [column for column in columns if column.is_visible]
    return visible or [column for column in columns if column.hidden_steps() == columns[0].hidden_steps()]


def _is_compared_with_itself(node: Any) -> bool:
    """Spark reads `df.id == df.id` in a self-join as a comparison of its two sides."""
    parent = node.parent
    if not isinstance(parent, exp.EQ | exp.NullSafeEQ) or parent.this != parent.expression:
        return False
    return parent.this.meta.get(ORIGIN) is parent.expression.meta.get(ORIGIN)


def _is_local(node: Any) -> bool:
    """Whether a name belongs to a lambda or a subquery."""
    if ORIGIN in node.meta:
        return False
    name = node.parts[0].name.lower()
    outer = node
    while outer := outer.find_ancestor(exp.Lambda, exp.Select):
        if isinstance(outer, exp.Select) and not node.table:
            return True
        declared = outer.expressions if isinstance(outer, exp.Lambda) else outer.find_all(exp.Table, exp.Subquery)
        if any(other.alias_or_name.lower() == name for other in declared):
            return True
    return False
