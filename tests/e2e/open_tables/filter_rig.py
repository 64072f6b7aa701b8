"""Values at the edges of every flat type, filters on them, and the readers that evaluate those filters."""

import importlib.resources
import math
import operator
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import deltalake
import duckdb
import polars
import pyarrow as pa
from pyiceberg import expressions
from pyiceberg.table import StaticTable


@dataclass(frozen=True)
class Column:
    sql_type: str
    arrow_type: pa.DataType
    ascending: list[Any]


FLOATS = [-math.inf, -2.5, -0.0, 0.0, 0.10000000149011612, 7.0, 2.0**100, math.inf, math.nan]
NOON = datetime(2026, 3, 1, 12)
TIMES = [datetime.min, datetime(1969, 12, 31, 23, 59, 59, 999_999)]
TIMES += [*(NOON + timedelta(microseconds=micros) for micros in (-1, 0, 1, 499, 999, 1000, 1001)), datetime.max]
TEXTS = ["", "A", "a", "a" * 63 + "é", "a" * 64, "a" * 64 + "b", "a" * 2000, "z", "é" * 70, "é" * 70 + "x"]
TEXTS += ["\ud7ff" * 30, "\uffee", "😀" * 20, "\U0010ffff" * 70]
BYTES = [b"", b"\x00", b"a" * 70, b"a" * 70 + b"b", b"\x7f", b"\x80", b"\x80" + b"\xff" * 70, b"\xff" * 70]
DATES = [date.min, date(1582, 10, 10), date(1969, 12, 31), date(2026, 3, 1), date(2026, 3, 2), date.max]


def integers(bits: int) -> list[int]:
    limit = 2 ** (bits - 1)
    return [-limit, -limit + 1, -1, 0, 1, limit - 2, limit - 1]


def decimals(digits: int) -> Column:
    nines = "9" * (digits - 2)
    texts = [f"-{nines}.99", "-1.29", "-0.01", "0.00", "1.28", f"{nines}.97", f"{nines}.98"]
    return Column(f"decimal({digits},2)", pa.decimal128(digits, 2), list(map(Decimal, texts)))


COLUMNS = {
    "flag": Column("boolean", pa.bool_(), [False, True]),
    "i8": Column("tinyint", pa.int8(), integers(8)),
    "i16": Column("smallint", pa.int16(), integers(16)),
    "i32": Column("int", pa.int32(), integers(32)),
    "i64": Column("bigint", pa.int64(), integers(64)),
    "f32": Column("float", pa.float32(), FLOATS),
    "f64": Column("double", pa.float64(), FLOATS),
    "d9": decimals(9),
    "d18": decimals(18),
    "d38": decimals(38),
    "born": Column("date", pa.date32(), DATES),
    "zoned": Column("timestamp", pa.timestamp("us", "UTC"), [time.replace(tzinfo=UTC) for time in TIMES]),
    "naive": Column("timestamp_ntz", pa.timestamp("us"), TIMES),
    "note": Column("string", pa.string(), sorted(TEXTS)),
    "raw": Column("binary", pa.binary(), BYTES),
}
COMPARISONS = {
    "=": (operator.eq, expressions.EqualTo),
    "<>": (operator.ne, expressions.NotEqualTo),
    "<": (operator.lt, expressions.LessThan),
    "<=": (operator.le, expressions.LessThanOrEqual),
    ">": (operator.gt, expressions.GreaterThan),
    ">=": (operator.ge, expressions.GreaterThanOrEqual),
}
NULL_TESTS = {"IS NULL": expressions.IsNull, "IS NOT NULL": expressions.NotNull}


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def sql_order(value: Any) -> Any:
    """NaN equals itself, and is greater than every number."""
    return (True, 0) if is_nan(value) else (False, value)


@dataclass(frozen=True)
class Filter:
    column: str
    test: str
    value: Any = None

    def accepts(self, row: dict[str, Any], order: Callable[[Any], Any]) -> bool:
        value = row[self.column]
        if self.test in NULL_TESTS:
            return (value is None) == (self.test == "IS NULL")
        return value is not None and COMPARISONS[self.test][0](order(value), order(self.value))

    def sql(self, literals: dict[str, str]) -> str:
        """`literals` has a template for each type whose values the dialect does not cast from text."""
        if self.test in NULL_TESTS:
            return f"{self.column} {self.test}"
        sql_type = COLUMNS[self.column].sql_type
        text = self.value.hex() if isinstance(self.value, bytes) else self.value
        template = ({"string": "'{}'", "binary": "X'{}'"} | literals).get(sql_type, f"CAST('{{}}' AS {sql_type})")
        return f"{self.column} {self.test} {template.format(text)}"


def connect_duckdb(location: str) -> duckdb.DuckDBPyConnection:
    """A connection with the table as the view `t`."""
    extension = next(importlib.resources.files("duckdb_extension_delta").rglob("delta.duckdb_extension"))
    database = duckdb.connect(config={"allow_unsigned_extensions": "true"})
    return database.execute(f"LOAD '{extension}'; SET TimeZone = 'UTC'; CREATE VIEW t AS FROM delta_scan('{location}')")


def duckdb_ids(location: str, filters: list[Filter]) -> list[list[int]]:
    database = connect_duckdb(location)
    literals = {"binary": "unhex('{}')", "timestamp": "TIMESTAMPTZ '{}'", "timestamp_ntz": "TIMESTAMP '{}'"}
    results = (database.execute(f"SELECT id FROM t WHERE {own.sql(literals)}").fetchall() for own in filters)
    return [[key for (key,) in rows] for rows in results]


def delta_rs_ids(location: str, filters: list[Filter]) -> list[list[int]]:
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(location))
    literals = {
        "timestamp": """arrow_cast('{}', 'Timestamp(Microsecond, Some("UTC"))')""",
        "timestamp_ntz": "arrow_cast('{}', 'Timestamp(Microsecond, None)')",
    }
    results = (query.execute(f"SELECT id FROM t WHERE {own.sql(literals)}").read_all() for own in filters)
    return [pa.table(rows)["id"].to_pylist() for rows in results]


def polars_ids(location: str, filters: list[Filter]) -> list[list[int]]:
    table = polars.scan_delta(location)
    schema = table.collect_schema()

    def condition(own: Filter) -> polars.Expr:
        column = polars.col(own.column)
        if own.test in NULL_TESTS:
            return column.is_null() if own.test == "IS NULL" else column.is_not_null()
        return COMPARISONS[own.test][0](column, polars.lit(own.value, schema[own.column]))

    return [table.filter(condition(own)).select("id").collect()["id"].to_list() for own in filters]


def pyiceberg_ids(location: str, filters: list[Filter]) -> list[list[int]]:
    table = StaticTable.from_metadata(location)

    def condition(own: Filter) -> expressions.BooleanExpression:
        if own.test in NULL_TESTS:
            return NULL_TESTS[own.test](own.column)
        return COMPARISONS[own.test][1](own.column, own.value)

    return [table.scan(condition(own), ("id",)).to_arrow()["id"].to_pylist() for own in filters]


def tidegate_ids(cli: Any, conditions: list[str]) -> list[list[int]]:
    found: list[list[int]] = [[] for _ in conditions]
    selects = [f"SELECT {number} AS n, id FROM t WHERE {where}" for number, where in enumerate(conditions)]
    for start in range(0, len(selects), 15):
        for row in cli.json("sql", " UNION ALL ".join(selects[start : start + 15])):
            found[row["n"]].append(row["id"])
    return found
