"""Tells Apache Superset, which loads this module by itself, that Tidegate has Databricks' SQL."""

from datetime import datetime
from typing import Any

from superset.db_engine_specs.base import BaseEngineSpec
from superset.db_engine_specs.spark import time_grain_expressions
from superset.sql.parse import SQLGLOT_DIALECTS

SQLGLOT_DIALECTS.setdefault("tidegate", SQLGLOT_DIALECTS["databricks"])


class TidegateEngineSpec(BaseEngineSpec):
    engine = default_driver = "tidegate"
    engine_name = "Tidegate"
    sqlalchemy_uri_placeholder = "tidegate://:TOKEN@HOST:7420"
    supports_dynamic_schema = True
    supports_file_upload = False
    _time_grain_expressions = time_grain_expressions

    @classmethod
    def get_prequeries(cls, database: Any, catalog: str | None = None, schema: str | None = None) -> list[str]:
        return [f"USE SCHEMA {database.quote_identifier(schema)}"] if schema else []

    @classmethod
    def convert_dttm(cls, target_type: str, dttm: datetime, db_extra: Any = None) -> str | None:
        kind = target_type.upper()
        value = {"DATE": dttm.date(), "TIMESTAMP": dttm, "TIMESTAMP_NTZ": dttm}.get(kind)
        return f"{kind} '{value}'" if value else None

    @classmethod
    def epoch_to_dttm(cls) -> str:
        return "timestamp_seconds({col})"

    @classmethod
    def get_datatype(cls, type_code: object) -> str | None:
        """Names an Arrow type of a cursor's description."""
        kinds = {"timestamp": "TIMESTAMP", "date": "DATE", "decimal": "DECIMAL", "int": "BIGINT", "bool": "BOOLEAN"}
        kinds |= {"float": "FLOAT", "double": "DOUBLE", "string": "STRING"}
        return next((name for prefix, name in kinds.items() if str(type_code).startswith(prefix)), None)
