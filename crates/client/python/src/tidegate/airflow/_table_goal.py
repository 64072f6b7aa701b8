"""Decides whether a table has reached what a sensor waits for."""

import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pendulum

from .._connection import Connection
from .._errors import TidegateError
from .._results import TableInfo

_DATE = re.compile(r"\d{4}-\d\d-\d\d($|[T ])")
_NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][-+]?\d+)?$")


@dataclass(frozen=True)
class TableProgress:
    """What a sensor found. `missing` says what the table still lacks, and is None once it lacks nothing."""

    missing: str | None
    version: int | None = None
    watermark: Any = None

    def as_xcom(self) -> dict[str, Any]:
        return {"version": self.version, "watermark": self.watermark}


@dataclass(frozen=True)
class TableGoal:
    """The conditions of a sensor, as JSON values. The watermark is text, as a template renders it."""

    table: str
    min_version: int | None
    min_watermark: str | None
    current: bool

    def check(self, connection: Connection) -> TableProgress:
        try:
            table = connection.describe(self.table)
        except TidegateError as error:
            if error.code != "TABLE_NOT_FOUND":
                raise
            return TableProgress("the table does not exist")
        return TableProgress(self._missing(table), table.version, table.watermark)

    def _missing(self, table: TableInfo) -> str | None:
        if self.current and table.view is None:
            message = f"table {table.name}: current=True expects a materialized view, found a table"
            raise TidegateError("INVALID_ARGUMENT", message, "wait for its min_version or min_watermark instead")

        if self.min_version is not None and table.version < self.min_version:
            return f"expected version {self.min_version}, found {table.version}"
        if self.min_watermark is not None and not _has_reached(table, self.min_watermark):
            return f"expected watermark {self.min_watermark}, found {table.watermark}"
        if self.current and table.view and table.view.state != "current":
            return f"the view is {table.view.state}: {table.view.reason}"
        return None


def _has_reached(table: TableInfo, goal: str) -> bool:
    """Compares times and numbers by value, because their texts have several forms and sort differently."""
    if table.watermark is None:
        return False
    watermark = str(_leading_value(table))

    if _DATE.match(watermark) and _DATE.match(goal):
        return bool(pendulum.parse(watermark) >= pendulum.parse(goal))
    if _NUMBER.match(watermark) and _NUMBER.match(goal):
        return Decimal(watermark) >= Decimal(goal)
    if _DATE.match(watermark) or _NUMBER.match(watermark):
        message = f"table {table.name}: expected a min_watermark like {watermark}, found {goal}"
        raise TidegateError("INVALID_ARGUMENT", message)
    return watermark >= goal


def _leading_value(table: TableInfo) -> Any:
    """Returns the watermark, or its first column if the sequence has several."""
    if not isinstance(table.watermark, dict):
        return table.watermark

    columns = table.spec.get("sequence_by")
    if not isinstance(columns, list) or not columns or columns[0] not in table.watermark:
        message = f"table {table.name}: min_watermark expects a sequence of columns, found {table.watermark}"
        raise TidegateError("UNSUPPORTED", message, "wait for its min_version instead")
    return table.watermark[columns[0]]
