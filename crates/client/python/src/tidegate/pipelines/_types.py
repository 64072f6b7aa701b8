"""`pyspark.sql.types`: sqlframe's types, with the methods that schemas are built with."""

import inspect
import re
from typing import Any

from sqlframe.base import types

from .._statements import identifier


class StructField(types.StructField):
    def simpleString(self) -> str:
        name = self.name if re.fullmatch(r"[A-Za-z_]\w*", self.name, re.ASCII) else identifier(self.name)
        return f"{name}:{self.dataType.simpleString()}"


class StructType(types.StructType):
    fields: list[Any]
    names: list[str]

    def add(self, field: Any, data_type: Any = None, nullable: bool = True, metadata: Any = None) -> "StructType":
        if isinstance(field, str):
            field = StructField(field, _Named(data_type) if isinstance(data_type, str) else data_type, nullable)
        self.fields, self.names = [*self.fields, field], [*self.names, field.name]
        return self

    def __getitem__(self, key: str | int) -> Any:
        return self.fields[self.names.index(key) if isinstance(key, str) else key]


class _Named(types.DataType):
    def __init__(self, name: str) -> None:
        self.name = name

    def simpleString(self) -> str:
        return self.name


def ddl(schema: Any) -> str:
    """A schema as a column list, such as `id INT, name STRING`."""
    if isinstance(schema, str):
        return schema
    return ", ".join(f"{identifier(field.name)} {field.dataType.simpleString()}" for field in schema.fields)


def exported() -> dict[str, Any]:
    classes = inspect.getmembers(types, lambda member: getattr(member, "__module__", None) == types.__name__)
    public = {name: member for name, member in classes if not name.startswith("_")}
    return public | {"StructField": StructField, "StructType": StructType}
