"""`unionByName`, which matches columns by name, and also the fields of structs at any depth.

SQL's UNION matches both by position. Each side therefore first gets the left side's names in their order, followed by
those that only the right side has. For example, `struct<b, a>` under `struct<a, b>` is rebuilt as `struct<a, b>`.
A side that already has this shape keeps its SQL. As in Spark, the structs inside a map match by position.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, TypeAlias

from .. import TidegateError
from .._statements import identifier, literal
from ._joins import set_operation
from ._scope import require_unique
from ._steps import Output, Step, Text

if TYPE_CHECKING:
    from ._frame import DataFrame
    from ._session import Session

# A struct is a dict of its fields, an array is a list of its element, and a type without such a struct is None.
TypeShape: TypeAlias = "dict[str, TypeShape] | list[TypeShape] | None"


def union(left: "DataFrame", right: "DataFrame", allows_missing: bool) -> Step:
    require_unique(left.columns, "unionByName")
    require_unique(right.columns, "unionByName")

    session = left.sparkSession
    right_shapes = _column_shapes(session, right.to_sql())
    # The left side of a chain of unions is large, so the server describes it only if that matters.
    has_structs = any(shape is not None for shape in right_shapes.values())
    left_shapes = _column_shapes(session, left.to_sql()) if has_structs else dict.fromkeys(left.columns)
    shapes = _merged_fields(left_shapes, right_shapes, allows_missing, prefix="")

    sides = _aligned(left._step, left_shapes, shapes), _aligned(right._step, right_shapes, shapes)
    return set_operation("UNION ALL", *sides)


def _column_shapes(session: "Session", query: str) -> dict[str, TypeShape]:
    """The server lists the fields, because the text of a type does not quote their names."""
    shapes: dict[str, TypeShape] = {}
    for name, kind in session.describe(query):
        if kind.startswith("struct<") and kind != "struct<>":
            shapes[name] = _column_shapes(session, f"SELECT {identifier(name)}.* FROM ({query})")
        elif kind.startswith("array<") and "struct<" in kind:
            shapes[name] = [*_column_shapes(session, f"SELECT explode({identifier(name)}) FROM ({query})").values()]
        else:
            shapes[name] = None
    return shapes


def _merged(left: TypeShape, right: TypeShape, allows_missing: bool, path: str) -> TypeShape:
    if isinstance(left, dict) and isinstance(right, dict):
        return _merged_fields(left, right, allows_missing, prefix=f"{path}.")
    if isinstance(left, list) and isinstance(right, list):
        return [_merged(left[0], right[0], allows_missing, path)]
    return None


def _merged_fields(
    left: Mapping[str, TypeShape], right: Mapping[str, TypeShape], allows_missing: bool, prefix: str
) -> dict[str, TypeShape]:
    fields: dict[str, TypeShape] = {}
    for name in [*left, *(name for name in right if not _spelling(left, name))]:
        in_left = _spelling(left, name)
        in_right = _spelling(right, name)
        if in_left and in_right:
            fields[name] = _merged(left[in_left], right[in_right], allows_missing, prefix + name)
        elif allows_missing:
            fields[name] = None
        else:
            side = "first" if in_left else "second"
            message = f"unionByName: expected {prefix}{name} in both DataFrames, found it only in the {side}"
            raise TidegateError("UNKNOWN_COLUMN", message, "pass allowMissingColumns=True to fill it with NULL")
    return fields


def _aligned(step: Step, shapes: Mapping[str, TypeShape], wanted: Mapping[str, TypeShape]) -> Step:
    if list(shapes) == list(wanted) and all(_has_shape(shapes[name], wanted[name]) for name in wanted):
        return step
    columns = {column.name.lower(): column.passed() for column in step.visible}
    outputs = []
    for name, shape in wanted.items():
        column = columns.get(name.lower())
        if column is None:
            outputs.append(Output(name, Text("NULL")))
        elif _has_shape(shapes[column.name], shape):
            outputs.append(column)
        else:
            value = _rebuilt(column.value.sql, shapes[column.name], shape)
            outputs.append(Output(name, Text(value, column.value.reads)))
    return Step(outputs, [step])


def _has_shape(shape: TypeShape, wanted: TypeShape) -> bool:
    return _rebuilt("value", shape, wanted) == "value"


def _rebuilt(value: str, shape: TypeShape, wanted: TypeShape) -> str:
    """Returns the SQL of a value in the wanted shape, which is `value` itself if it already has that."""
    if isinstance(shape, list) and isinstance(wanted, list):
        # An inner lambda may hide the name, because it reads only its own element.
        element = _rebuilt("__element", shape[0], wanted[0])
        return value if element == "__element" else f"transform({value}, __element -> {element})"
    if not (isinstance(shape, dict) and isinstance(wanted, dict)):
        return value

    fields = {}
    for name, field in wanted.items():
        stored = _spelling(shape, name)
        fields[name] = _rebuilt(f"{value}.{identifier(stored)}", shape[stored], field) if stored else "NULL"
    if list(fields.values()) == [f"{value}.{identifier(name)}" for name in shape]:
        return value
    arguments = ", ".join(f"{literal(name)}, {field}" for name, field in fields.items())
    return f"CASE WHEN {value} IS NOT NULL THEN named_struct({arguments}) END"


def _spelling(fields: Mapping[str, TypeShape], name: str) -> str | None:
    return next((field for field in fields if field.lower() == name.lower()), None)
