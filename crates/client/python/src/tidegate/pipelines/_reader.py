"""`spark.read` and `spark.readStream`, as Databricks SQL relations."""

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from .._statements import identifier, literal, name_parts
from . import _types
from ._failure import unsupported
from ._frame import DataFrame, Source

if TYPE_CHECKING:
    from ._session import Session

_FILE_FORMATS = ("json", "csv", "parquet", "avro", "text")


class Reader:
    """Collects options, which the server checks."""

    def __init__(self, spark: "Session", is_stream: bool) -> None:
        self._spark, self._is_stream = spark, is_stream
        self._format: str | None = None
        self._options: dict[str, str] = {}

    def format(self, source: str) -> "Reader":
        self._format = source.lower()
        return self

    def schema(self, schema: Any) -> "Reader":
        return self.option("schema", _types.ddl(schema))

    def option(self, key: str, value: object) -> "Reader":
        _take(self._options, key)
        if value is not None:
            self._options[key] = str(value).lower() if isinstance(value, bool) else str(value)
        return self

    def options(self, **options: object) -> "Reader":
        for key, value in options.items():
            self.option(key, value)
        return self

    def table(self, tableName: str) -> DataFrame:
        datasets = self._spark.datasets
        name, options = datasets.relation(tableName), dict(self._options)
        if is_streaming_view := datasets.is_streaming_view(tableName):
            # The view's own reader decides, and fails on a change unless it skips it.
            _take(options, "skipChangeCommits")
        relation = table_relation(name, options, self._is_stream)
        is_stream = self._is_stream or is_streaming_view
        source = Source(relation, is_stream, datasets.namespace, table=name_parts(tableName)[-1])
        return self._spark.frame(source, renamed=datasets.view_columns(tableName))

    def load(
        self, path: str | None = None, format: str | None = None, schema: Any = None, **options: object
    ) -> DataFrame:
        self.options(**options, **({} if schema is None else {"schema": _types.ddl(schema)}))
        settings, kind = dict(self._options), (format or self._format or "delta").lower()
        path = path or _take(settings, "path")
        if kind not in (*_FILE_FORMATS, "cloudfiles", "delta"):
            raise unsupported(f"format {kind}", "load the source into a table with a pipeline file, and read that")
        if not isinstance(path, str):
            raise TypeError(f"expected one path, found {path!r}")
        location = path if "://" in path else os.path.abspath(path)
        if kind == "delta":
            relation = table_relation(f"delta.{identifier(location)}", settings, self._is_stream)
            return self._spark.frame(Source(relation, self._is_stream))
        if kind == "cloudfiles" and self._spark.rescues and not _has(settings, "schema", "rescuedDataColumn"):
            settings["rescuedDataColumn"] = "_rescued_data"
        relation = ("STREAM " if self._is_stream else "") + file_relation(location, kind, settings)
        # The setting that gives this column to SQL files holds for the whole session.
        has_spark_rules = self._spark.datasets.settings.file_rules() == "spark"
        is_rescuing_stream = has_spark_rules and self._is_stream and not _has(settings, "schema")
        hidden = None if is_rescuing_stream or _has(settings, "rescuedDataColumn") else "_rescued_data"
        return self._spark.frame(Source(relation, self._is_stream, is_files=True), hidden)

    def __getattr__(self, name: str) -> Callable[..., DataFrame]:
        if name not in _FILE_FORMATS:
            raise unsupported(f"DataFrameReader.{name}")
        return lambda path, schema=None, **options: self.load(path, name, schema, **options)


def table_relation(name: str, options: Mapping[str, str], is_stream: bool) -> str:
    # Spark ignores the options of CSV files on a table.
    rest = {key: value for key, value in options.items() if key.lower() not in ("header", "inferschema")}
    if (_take(rest, "readChangeFeed") or _take(rest, "readChangeData") or "").lower() == "true":
        bounds = [_version(rest, f"{side}Version", f"{side}Timestamp") for side in ("starting", "ending")]
        relation = f"table_changes({', '.join([literal(name), *filter(None, bounds)])})"
    elif version := _version(rest, "versionAsOf", "timestampAsOf"):
        relation = f"{name} {'TIMESTAMP' if version.startswith(chr(39)) else 'VERSION'} AS OF {version}"
    else:
        relation = name
    settings = ", ".join(f"{identifier(key)} = {literal(value)}" for key, value in rest.items())
    return f"{'STREAM ' if is_stream else ''}{relation}{f' WITH ({settings})' if settings else ''}"


def file_relation(location: str, kind: str, options: Mapping[str, str]) -> str:
    rest = dict(options)
    if kind == "cloudfiles":
        if (kind := _take(rest, "cloudFiles.format") or "") == "":
            raise ValueError("format cloudFiles needs the option cloudFiles.format")
        settings = f", map({', '.join(literal(text) for pair in rest.items() for text in pair)})" if rest else ""
        return f"cloud_files({literal(location)}, {literal(kind)}{settings})"
    if kind == "csv":
        # Unlike read_files, Spark's reader expects no header and infers no types.
        rest = {"header": _take(rest, "header") or "false", **rest}
        rest["inferColumnTypes"] = _take(rest, "inferSchema") or "false"
    arguments = "".join(f", {identifier(key)} => {literal(value)}" for key, value in rest.items())
    return f"read_files({literal(location)}, format => {literal(kind)}{arguments})"


def _version(options: dict[str, str], number: str, time: str) -> str | None:
    if (version := _take(options, number)) is not None:
        return str(int(version))
    timestamp = _take(options, time)
    return timestamp and literal(timestamp)


def _take(options: dict[str, str], key: str) -> str | None:
    """Removes an option. Keys are case-insensitive."""
    return next((options.pop(own) for own in list(options) if own.lower() == key.lower()), None)


def _has(options: Mapping[str, str], *keys: str) -> bool:
    return any(own.lower().removeprefix("cloudfiles.") == key.lower() for own in options for key in keys)
