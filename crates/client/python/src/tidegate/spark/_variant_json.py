"""Prints a value in Parquet's variant encoding, version 1, as JSON text.

PySpark's `VariantVal.toJson` is not used, because it rounds decimals to 28 digits and prints NaN as invalid JSON.
"""

import base64
import json
import math
import struct
import uuid
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import pairwise

_PRIMITIVE, _SHORT_STRING, _OBJECT = range(3)
# The calendar repeats after 400 years.
_CYCLE_YEARS = 400
_CYCLE_DAYS = 146_097

_quote = json.JSONEncoder(ensure_ascii=False).encode


def to_json(value: bytes, metadata: bytes) -> str:
    names = _quoted_names(metadata)
    parts = []
    # Text and values that are still to be printed, last first. Spark nests more deeply than Python can recurse.
    pending: list[str | memoryview] = [memoryview(value)]
    while pending:
        item = pending.pop()
        if isinstance(item, str):
            parts.append(item)
            continue
        header, basic_type = divmod(item[0], 4)
        if basic_type == _PRIMITIVE:
            parts.append(_primitive(header, item[1:]))
        elif basic_type == _SHORT_STRING:
            parts.append(_quote(str(item[1 : 1 + header], "utf-8")))
        else:
            pending += reversed(_container(basic_type == _OBJECT, header, item[1:], names))
    return "".join(parts)


@lru_cache(maxsize=16)
def _quoted_names(metadata: bytes) -> list[str]:
    if metadata[0] & 15 != 1:
        raise ValueError(f"expected a VARIANT of encoding version 1, found {metadata[0] & 15}; convert it with to_json")
    width = (metadata[0] >> 6) + 1
    [count], rest = _take(memoryview(metadata)[1:], 1, width)
    offsets, text = _take(rest, count + 1, width)
    return [_quote(str(text[start:end], "utf-8")) for start, end in pairwise(offsets)]


def _take(data: memoryview, count: int, width: int) -> tuple[list[int], memoryview]:
    """Splits off a list of unsigned numbers."""
    end = count * width
    return [int.from_bytes(data[at : at + width], "little") for at in range(0, end, width)], data[end:]


def _container(is_object: bool, header: int, data: memoryview, names: list[str]) -> list[str | memoryview]:
    is_large = header & (16 if is_object else 4)
    [count], data = _take(data, 1, 4 if is_large else 1)
    ids, data = _take(data, count if is_object else 0, (header >> 2 & 3) + 1)
    offsets, values = _take(data, count + 1, (header & 3) + 1)
    items: list[str | memoryview] = []
    for index in range(count):
        items += [",", f"{names[ids[index]]}:" if is_object else "", values[offsets[index] :]]
    return ["{", *items[1:], "}"] if is_object else ["[", *items[1:], "]"]


def _primitive(kind: int, data: memoryview) -> str:
    match kind:
        case 0 | 1 | 2:
            return ("null", "true", "false")[kind]
        case 3 | 4 | 5 | 6:
            return str(_signed(data[: 1 << (kind - 3)]))
        case 7 | 14:
            [number] = struct.unpack_from("<d" if kind == 7 else "<f", data)
            # JSON has no numbers for NaN and the infinities.
            return repr(number) if math.isfinite(number) else f'"{json.dumps(number)}"'
        case 8 | 9 | 10:
            unscaled = _signed(data[1 : 1 + (4 << (kind - 8))])
            return format(Decimal(f"{unscaled}e-{data[0]}"), "f")
        case _:
            return _quote(_text(kind, data))


def _text(kind: int, data: memoryview) -> str:
    """A primitive that is a string in JSON."""
    match kind:
        case 11:
            return _date(_signed(data[:4]))
        case 12 | 13 | 18 | 19:
            digits = 6 if kind < 18 else 9
            days, time = divmod(_signed(data[:8]), 86_400 * 10**digits)
            return f"{_date(days)}T{_time(time, digits)}{'Z' if kind in (12, 18) else ''}"
        case 15 | 16:
            [length], rest = _take(data, 1, 4)
            return str(base64.b64encode(rest[:length]) if kind == 15 else rest[:length], "utf-8")
        case 17:
            return _time(_signed(data[:8]), 6).removesuffix(".000000")
        case 20:
            return str(uuid.UUID(bytes=bytes(data[:16])))
        case _:
            raise ValueError(f"a VARIANT has a value of the unknown type {kind}; convert it with to_json")


def _signed(data: memoryview) -> int:
    return int.from_bytes(data, "little", signed=True)


def _date(days: int) -> str:
    """Also prints the years that Python's dates lack."""
    cycles, days = divmod(days, _CYCLE_DAYS)
    day = date(1970, 1, 1) + timedelta(days)
    year = day.year + cycles * _CYCLE_YEARS
    return f"{year:04}-{day:%m-%d}" if 0 <= year <= 9999 else f"{year:+06}-{day:%m-%d}"


def _time(units: int, digits: int) -> str:
    seconds, fraction = divmod(units, 10**digits)
    return f"{datetime.min + timedelta(seconds=seconds):%H:%M:%S}.{fraction:0{digits}}"
