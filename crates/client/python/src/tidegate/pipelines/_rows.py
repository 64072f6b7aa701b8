"""The rows of a result, with the types that PySpark's `collect()` returns."""

from collections.abc import Iterable
from typing import Any

import pyarrow as pa
from sqlframe.base.types import Row


def collect(table: pa.Table) -> list[Any]:
    columns = ([_value(value, column.type) for value in column.to_pylist()] for column in table.columns)
    return [_row(table.column_names, values) for values in zip(*columns, strict=True)]


def _row(names: list[str], values: Iterable[Any]) -> Any:
    # The constructor of Row would turn decimals into floats.
    row = tuple.__new__(Row, values)
    row.__fields__ = names
    return row


def _value(value: Any, kind: pa.DataType) -> Any:
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return _row(kind.names, (_value(value[field.name], field.type) for field in kind))
    if pa.types.is_map(kind):
        return {_value(key, kind.key_type): _value(item, kind.item_type) for key, item in value}
    if pa.types.is_list(kind):
        return [_value(item, kind.value_type) for item in value]
    # PySpark returns a time without a zone, and the session's zone is UTC.
    return value.replace(tzinfo=None) if pa.types.is_timestamp(kind) else value
