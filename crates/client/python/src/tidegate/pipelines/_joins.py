"""The steps that combine two DataFrames."""

from collections.abc import Sequence
from typing import Any

from ._scope import Scope, parsed
from ._steps import LEFT, RIGHT, Output, Step, Text, Visibility

_KINDS = {
    "INNER": ("inner", "cross"),
    "LEFT": ("left", "leftouter"),
    "RIGHT": ("right", "rightouter"),
    "FULL": ("full", "fullouter", "outer"),
    "LEFT SEMI": ("semi", "leftsemi"),
    "LEFT ANTI": ("anti", "leftanti"),
}


def join(left: Step, right: Step, on: Sequence[Any], how: str) -> Step:
    spelled = how.lower().replace("_", "").replace(" ", "")
    kind = next((kind for kind, names in _KINDS.items() if spelled in names), None)
    if kind is None:
        raise ValueError(f"join: expected a type such as inner, left or left_anti, found {how}")
    # Spark does not look for a dropped column below a join.
    lefts = [column for column in left.passed(LEFT) if column.visibility is not Visibility.DROPPED]
    rights = [column for column in right.passed(RIGHT) if column.visibility is not Visibility.DROPPED]
    outputs = lefts if kind in ("LEFT SEMI", "LEFT ANTI") else lefts + rights
    if all(isinstance(key, str) for key in on):
        names = [key.strip("`") for key in on]
        pairs = [(_first(lefts, name), _first(rights, name)) for name in names]
        conditions = [Text.of("{}", [first.value, second.value], " = ") for first, second in pairs]
        keys = [_merged(kind, first, second) for first, second in pairs]
        outputs = keys + [column for column in outputs if column not in keys]
    else:
        scope = Scope(lefts + rights)
        conditions = [Text.of("({})", [scope.text(parsed(condition))]) for condition in on]
    if not conditions and kind == "INNER":
        return Step(outputs, [left, right], operator="CROSS JOIN")
    clause = Text.of("ON {}", conditions or [Text("TRUE")], " AND ")
    return Step(outputs, [left, right], operator=f"{kind} JOIN", clauses=clause)


def _merged(kind: str, left: Output, right: Output) -> Output:
    """The one column that a join by name returns for a key. It hides the others."""
    if kind == "FULL":
        key = Output(left.name, Text.of("coalesce({})", [left.value, right.value]))
    else:
        key = right if kind == "RIGHT" else left
    for column in (left, right):
        if column is not key:
            column.visibility = Visibility.IMPLICIT
    return key


def set_operation(operator: str, left: Step, right: Step) -> Step:
    if len(left.visible) != len(right.visible):
        raise ValueError(f"{operator}: expected {len(left.visible)} columns on both sides, found {len(right.visible)}")
    return Step([column.passed() for column in left.visible], [left, right], operator=operator)


def _first(columns: list[Output], name: str) -> Output:
    """As in Spark, the first of several."""
    for column in columns:
        if column.is_visible and column.name.lower() == name.lower():
            return column
    raise ValueError(f"expected the column {name} in both DataFrames")
