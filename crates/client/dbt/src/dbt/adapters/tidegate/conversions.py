"""The SQL that tests whether a new value stays the same in a stored column of another type."""

from .relation import TidegateColumn

_NUMBERS = ("tinyint", "smallint", "int", "bigint", "float", "double", "decimal")
# Text can spell one value in several ways, so it is compared in a type that keeps all its digits.
_EXACT_TYPES = {"boolean": "boolean", "date": "timestamp", "timestamp": "timestamp"}
_EXACT_TYPES |= dict.fromkeys(_NUMBERS, "decimal(38, 18)")


def parts_of(column: TidegateColumn, stored_type: str) -> str | None:
    """Returns the select item that lists the fields, elements or entries of a column, if both types have those."""
    kind = str(column.dtype).partition("<")[0]
    if kind != stored_type.partition("<")[0]:
        return None
    exploded = f"explode({column.quoted})"
    return {"struct": f"{column.quoted}.*", "array": exploded, "map": exploded}.get(kind)


def keeps_value(column: TidegateColumn, stored_type: str | None) -> str:
    """Returns the condition that a value survives. `stored_type` is None for a field that the stored struct lacks."""
    value = column.quoted
    if stored_type is None or column.dtype == "void":
        return f"{value} is null"

    stored = f"try_cast({value} as {stored_type})"
    # Maps cannot be compared, but their text can.
    is_restored = f"string(try_cast({stored} as {column.dtype})) <=> string({value})"
    exact_type = _EXACT_TYPES.get(stored_type.partition("(")[0])
    if not (column.is_string() and exact_type):
        return is_restored

    is_equal = f"try_cast({stored} as {exact_type}) = try_cast({value} as {exact_type})"
    # A leading zero is part of a code, such as a postal code.
    return f"{is_restored} or coalesce({is_equal} and not {value} rlike '^0[0-9]+$', false)"
