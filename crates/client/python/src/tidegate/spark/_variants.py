"""Writes `VARIANT` columns as JSON text. Spark passes one as a struct of two binary fields, at any depth."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias

import pyarrow as pa
from pyarrow import flight

from .._node import Node
from ._options import Options
from ._variant_json import to_json

# Lowercase field names from the column down. None stands for the elements of an array or the values of a map.
_Path: TypeAlias = tuple[str | None, ...]


@dataclass(frozen=True)
class Variants:
    """The variants of a write that become text. The driver chooses them, and the tasks convert them."""

    paths: frozenset[_Path]

    @classmethod
    def choose(cls, options: Options, spark_schema: Any) -> "Variants":
        """Takes the schema in Spark's JSON form. A table that already stores variants as structs keeps that form."""
        paths = frozenset(_variant_paths(spark_schema, ()))
        if not paths:
            return cls(paths)
        stored = dict(_nested_types(pa.struct(_table_schema(options)), ()))
        if any(map(_is_encoded, stored.values())):
            paths = frozenset(path for path in paths if path in stored and not pa.types.is_struct(stored[path]))
        return cls(paths)

    def as_text(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        if not self.paths:
            return batch
        return pa.RecordBatch.from_struct_array(self._convert(batch.to_struct_array(), ()))

    def _convert(self, array: pa.Array, path: _Path) -> pa.Array:
        if path in self.paths:
            texts = [row and to_json(row["value"], row["metadata"]) for row in array.to_pylist()]
            return pa.array(texts, pa.large_string())
        if not any(variant[: len(path)] == path for variant in self.paths):
            return array
        nulls = array.is_null() if array.null_count else None
        if pa.types.is_struct(array.type):
            names = [field.name for field in array.type]
            # Unlike `field`, `flatten` hides the undefined values below a NULL.
            children = zip(names, array.flatten(), strict=True)
            converted = [self._convert(child, (*path, name.lower())) for name, child in children]
            return pa.StructArray.from_arrays(converted, names, mask=nulls)
        # A copy starts at offset 0, which `from_arrays` requires with a mask.
        array = pa.concat_arrays([array])
        if pa.types.is_map(array.type):
            values = self._convert(array.items, (*path, None))
            return pa.MapArray.from_arrays(array.offsets, array.keys, values, mask=nulls)
        return type(array).from_arrays(array.offsets, self._convert(array.values, (*path, None)), mask=nulls)


def _variant_paths(spark_type: Any, path: _Path) -> Iterator[_Path]:
    match spark_type:
        case "variant":
            yield path
        case {"fields": fields}:
            for field in fields:
                yield from _variant_paths(field["type"], (*path, field["name"].lower()))
        case {"elementType": inner} | {"valueType": inner}:
            yield from _variant_paths(inner, (*path, None))


def _table_schema(options: Options) -> pa.Schema:
    def attempt(node: Node) -> pa.Schema:
        with node.flight_call() as (client, call):
            return client.get_schema(flight.FlightDescriptor.for_path(options.table), call).schema

    with options.connect() as lake:
        return lake._cluster.retry(attempt)


def _nested_types(parent: pa.DataType, path: _Path) -> Iterator[tuple[_Path, pa.DataType]]:
    yield path, parent
    if pa.types.is_struct(parent):
        for field in parent:
            yield from _nested_types(field.type, (*path, field.name.lower()))
    elif pa.types.is_map(parent):
        yield from _nested_types(parent.item_type, (*path, None))
    elif pa.types.is_list(parent):
        yield from _nested_types(parent.value_type, (*path, None))


def _is_encoded(stored: pa.DataType) -> bool:
    fields = {field.name: field.type for field in stored} if pa.types.is_struct(stored) else {}
    return fields == {"value": pa.binary(), "metadata": pa.binary()}
