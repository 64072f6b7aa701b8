"""Names tables and files for OpenLineage. Only its provider calls this code, so the imports can rely on it."""

import os
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlsplit

from .._connection import Connection
from .._statements import name_parts
from ._settings import endpoints_of

DEFAULT_CATALOG = "tidegate"
DEFAULT_SCHEMA = "default"


def database_info(settings: Any) -> Any:
    """Describes the cluster to the provider's SQL parser, which looks up each table's columns."""
    from airflow.providers.openlineage.sqlparser import DatabaseInfo

    columns = ["table_schema", "table_name", "column_name", "ordinal_position", "full_data_type", "table_catalog"]
    return DatabaseInfo(
        scheme="tidegate",
        authority=_authority(settings),
        database=DEFAULT_CATALOG,
        information_schema_columns=columns,
        is_information_schema_cross_db=True,
    )


def full_name(table: str, catalog: str = DEFAULT_CATALOG, schema: str = DEFAULT_SCHEMA) -> str:
    parts = name_parts(table)
    return ".".join([catalog, schema][: max(3 - len(parts), 0)] + parts)


def direct_inputs(connection: Connection, view: str) -> list[str]:
    """Returns the tables that a view's last refresh read. `view` is a full name."""
    # Outside SQL, a name omits the defaults.
    name = view.removeprefix(f"{DEFAULT_CATALOG}.{DEFAULT_SCHEMA}.").removeprefix(f"{DEFAULT_CATALOG}.")
    table = connection._cluster.call("TableService", "DescribeTable", table=name).table
    return [edge.input for edge in table.lineage if edge.table == table.name]


def table_datasets(settings: Any, tables: Iterable[str]) -> list[Any]:
    from openlineage.client.event_v2 import Dataset

    return [Dataset(namespace=f"tidegate://{_authority(settings)}", name=full_name(table)) for table in tables]


def file_datasets(locations: Iterable[str]) -> list[Any]:
    """Follows OpenLineage's naming: the namespace is the bucket, or `file` for a local path."""
    from openlineage.client.event_v2 import Dataset

    datasets = []
    for location in locations:
        scheme, _, rest = location.rpartition("://")
        if scheme in ("", "file"):
            datasets.append(Dataset(namespace="file", name=os.path.abspath(rest)))
        else:
            bucket, _, key = rest.partition("/")
            datasets.append(Dataset(namespace=f"{scheme}://{bucket}", name=key.strip("/") or "/"))
    return datasets


def operator_lineage(inputs: list[Any], outputs: list[Any]) -> Any:
    from airflow.providers.openlineage.extractors import OperatorLineage

    return OperatorLineage(inputs=inputs, outputs=outputs)


def _authority(settings: Any) -> str:
    return urlsplit(endpoints_of(settings)[0].strip()).netloc
