"""Writes the arguments of a flow as AUTO CDC SQL."""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class Sql(str):
    """Text that is already SQL, where a name is expected otherwise."""


class Constraint(NamedTuple):
    """An expectation. `action` is empty, `DROP ROW` or `FAIL UPDATE`."""

    name: str
    condition: str
    action: str


def col(name: str) -> str:
    """Stands in for `pyspark.sql.functions.col` in a flow's column lists."""
    return name


def expr(condition: str) -> str:
    """Stands in for `pyspark.sql.functions.expr` in a flow's conditions."""
    return condition


def struct(*columns: str) -> list[str]:
    """Stands in for `pyspark.sql.functions.struct` in `sequence_by`."""
    return list(columns)


def identifier(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def name_parts(name: str) -> list[str]:
    return [part.strip("`") for part in name.split(".")]


def qualified(name: str) -> str:
    return ".".join(map(identifier, name_parts(name)))


def literal(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def column_list(names: Sequence[str]) -> str:
    return f"({', '.join(map(identifier, names))})"


def relation(source: str | os.PathLike[str]) -> str:
    """A table function call, a path or URL, or the name of a table or view."""
    if isinstance(source, str) and (isinstance(source, Sql) or re.match(r"\w+\(", source)):
        return source
    if isinstance(source, str) and "/" not in source:
        return qualified(source)
    location = os.fspath(source)
    return f"read_files({literal(location if '://' in location else os.path.abspath(location))})"


def column_definitions(schema: str | None, constraints: Sequence[Constraint]) -> str:
    items = [f"{schema}\n"] if schema else []
    for name, condition, action in constraints:
        items.append(f"CONSTRAINT {identifier(name)} EXPECT ({condition}){action and ' ON VIOLATION '}{action}")
    return f"({', '.join(items)})" if items else ""


def create_dataset(kind: str, name: str, options: Mapping[str, Any]) -> str:
    """`kind` is `STREAMING TABLE` or `MATERIALIZED VIEW`."""
    clauses = [f"CREATE OR REFRESH {'PRIVATE ' if options.get('private') else ''}{kind} {qualified(name)}"]
    if columns := column_definitions(options.get("schema"), options.get("constraints", ())):
        clauses.append(columns)
    for option, keyword in (("partition_cols", "PARTITIONED BY"), ("cluster_by", "CLUSTER BY")):
        if option in options:
            clauses.append(f"{keyword} {column_list(options[option])}")
    for option, keyword in (("path", "LOCATION"), ("comment", "COMMENT")):
        if option in options:
            clauses.append(f"{keyword} {literal(options[option])}")
    if "table_properties" in options:
        pairs = (f"{literal(key)} = {literal(str(value))}" for key, value in options["table_properties"].items())
        clauses.append(f"TBLPROPERTIES ({', '.join(pairs)})")
    return "\n".join(clauses)


def create_flow(name: str, source: str, spec: Mapping[str, Any], once: bool, version: str | None = None) -> str:
    """`spec` holds the flow's arguments as the fields of a table spec. `version` is that of a snapshot, in SQL."""
    clauses = [f"CREATE FLOW {qualified(name)} AS AUTO CDC {'ONCE ' if once else ''}INTO {qualified(spec['name'])}"]
    if spec["mode"] == "snapshot":
        clauses.append(f"FROM SNAPSHOT (SELECT * FROM {source})")
        clauses += [f"WITH VERSION (SELECT {version})"] if version else []
    else:
        clauses.append(f"FROM {source}" if once else f"FROM STREAM({source})")
    clauses.append(f"KEYS {column_list(spec['keys'])}")
    match spec.get("ignore_null_updates"):
        case True:
            clauses.append("IGNORE NULL UPDATES")
        case {"except": names}:
            clauses.append(f"IGNORE NULL UPDATES ON * EXCEPT {column_list(names)}")
        case [*names]:
            clauses.append(f"IGNORE NULL UPDATES ON {column_list(names)}")
    for field, keyword, render in (
        ("apply_as_deletes", "APPLY AS DELETE WHEN", str),
        ("apply_as_truncates", "APPLY AS TRUNCATE WHEN", str),
        ("sequence_by", "SEQUENCE BY", _sequence),
        ("column_list", "COLUMNS", column_list),
        ("except_column_list", "COLUMNS * EXCEPT", column_list),
        ("stored_as_scd_type", "STORED AS SCD TYPE", str),
        ("track_history_column_list", "TRACK HISTORY ON", column_list),
        ("track_history_except_column_list", "TRACK HISTORY ON * EXCEPT", column_list),
        ("columns_to_update", "COLUMNS TO UPDATE", identifier),
    ):
        if spec.get(field) is not None:
            clauses.append(f"{keyword} {render(spec[field])}")
    return "\n".join(clauses)


def _sequence(columns: str | Sequence[str]) -> str:
    if isinstance(columns, Sql):
        return columns
    return identifier(columns) if isinstance(columns, str) else f"STRUCT{column_list(columns)}"
