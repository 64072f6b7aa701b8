"""Relations and columns. Unlike in dbt-spark, a relation has a database, which is its catalog."""

from dataclasses import dataclass
from typing import Any

from dbt.adapters.base import BaseRelation
from dbt.adapters.contracts.relation import ComponentName
from dbt.adapters.spark import SparkColumn


def quote(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


@dataclass(frozen=True, eq=False, repr=False)
class TidegateRelation(BaseRelation):
    quote_character: str = "`"
    require_alias: bool = False

    @classmethod
    def __pre_deserialize__(cls, data: dict[str, Any]) -> Any:
        """dbt-utils creates relations with the table types of information_schema."""
        is_table = data.get("type") in ("managed", "external")
        return super().__pre_deserialize__({**data, "type": "table"} if is_table else data)

    def _is_exactish_match(self, field: ComponentName, value: str) -> bool:
        """Names are case-insensitive, even in quotes."""
        return bool(self.path.get_lowered_part(field) == value.lower())


@dataclass(repr=False)
class TidegateColumn(SparkColumn):
    @property
    def quoted(self) -> str:
        return quote(self.column)

    def is_string(self) -> bool:
        return bool(self.dtype == "string")

    def is_integer(self) -> bool:
        return self.dtype in ("tinyint", "smallint", "int", "bigint")

    def is_numeric(self) -> bool:
        return bool(self.dtype.startswith("decimal"))

    def can_expand_to(self, other_column: SparkColumn) -> bool:
        """Strings have no maximum length."""
        return False
