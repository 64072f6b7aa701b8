"""Primary keys as the API takes them, and the rows that a lookup finds for them."""

import base64
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import pyarrow as pa


@dataclass(frozen=True)
class KeyRows:
    """The result of `get_rows`. `rows` are in the order of their keys, and `missing_keys` are the keys without one."""

    rows: pa.Table
    missing_keys: list[Any]
    version: int


def listed_keys(keys: Iterable[Any]) -> list[Any]:
    """Rejects a single key that would be taken for a list of its characters or columns."""
    if isinstance(keys, str | bytes | Mapping):
        raise TypeError(f"keys: expected a list of keys, found {type(keys).__name__}")
    return list(keys)


def key_json(key: Any) -> str:
    return json.dumps(key, default=_json_value)


def _json_value(value: Any) -> Any:
    if isinstance(value, pa.Scalar):
        return value.as_py()
    if isinstance(value, bytes | bytearray | memoryview):
        return base64.b64encode(value).decode()
    return str(value)
