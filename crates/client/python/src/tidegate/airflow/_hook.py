"""The hook of the connection type `tidegate`, through which Airflow's common SQL operators work."""

import itertools
import json
import re
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Any

from airflow.providers.common.sql.hooks.sql import DbApiHook

from .._connection import Connection
from .._inserts import insert_rows
from .._statements import column_list, identifier
from . import _lineage
from ._failures import no_futile_retries
from ._settings import connect_with
from ._task_ids import next_retry_id

_REFRESH = re.compile(r"\s*REFRESH\s+MATERIALIZED\s+VIEW\s+([\w.`-]+)", re.IGNORECASE)


class TidegateHook(DbApiHook):  # type: ignore[misc]
    """Connects with an Airflow connection. Within a task, each SQL write gets a retry id, so a retry runs it once.

    The connection's `schema` field selects the default schema of SQL, and an operator's `database` the catalog.
    """

    conn_name_attr = "conn_id"
    default_conn_name = "tidegate_default"
    conn_type = "tidegate"
    hook_name = "Tidegate"
    # The base class would look for the dialect in the connection's URI, which cannot hold several endpoints.
    dialect_name = "default"
    _placeholder = "?"

    def __init__(self, conn_id: str = default_conn_name, *, schema: str | None = None, **kwargs: Any) -> None:
        super().__init__(conn_id, **{"escape_word_format": "`{}`", **kwargs})
        self._default_schema = schema
        self._refreshed_views: list[str] = []
        # The SQL operators assign their `database` to this attribute.
        self.schema: str | None = None

    @classmethod
    def get_ui_field_behaviour(cls) -> dict[str, Any]:
        return {
            "hidden_fields": ["login"],
            "relabeling": {"host": "Endpoints", "password": "Token"},
            "placeholders": {
                "host": "https://node-1:7420,https://node-2:7420",
                "extra": json.dumps({"ca_cert": "/run/secrets/tidegate-ca.crt"}),
            },
        }

    def get_conn(self) -> Connection:
        settings = self.get_connection(self.conn_id)
        namespace = {"CATALOG": self.schema, "SCHEMA": self._default_schema or settings.schema}
        setup = "; ".join(f"USE {level} {identifier(name)}" for level, name in namespace.items() if name)

        with ExitStack() as on_failure:
            connection = on_failure.enter_context(connect_with(settings))
            if setup:
                connection.sql(setup)
            on_failure.pop_all()

        connection._retry_id_for = next_retry_id
        return connection

    def get_sqlalchemy_engine(self, engine_kwargs: dict[str, Any] | None = None) -> Any:
        from sqlalchemy import create_engine

        def connect() -> Connection:
            connection = self.get_conn()
            # As in the dialect's own connections, `${name}` in a value is data.
            connection.sql("SET spark.sql.variable.substitute = false")
            return connection

        # The URL only selects the dialect.
        return create_engine("tidegate://airflow", creator=connect, **(engine_kwargs or {}))

    def insert_rows(
        self,
        table: str,
        rows: Iterable[Sequence[object]],
        target_fields: Sequence[str] | None = None,
        commit_every: int = 0,
        replace: bool = False,
        **kwargs: Any,
    ) -> None:
        """Inserts the rows with as few statements as possible, whatever `commit_every` is, because each commits."""
        if replace:
            raise ValueError("replace is not supported; use MERGE, or apply the rows to a table with keys")
        rows = iter(rows)
        if (first := next(rows, None)) is None:
            return

        columns = column_list([name.strip("`") for name in target_fields]) if target_fields else ""
        template = f"({', '.join('?' * len(first))})"
        with no_futile_retries(), self.get_conn() as connection:
            head = f"INSERT INTO {table} {columns} VALUES "
            count = insert_rows(connection.cursor(), head, template, itertools.chain([first], rows))
        self.log.info("table %s: inserted %s rows", table, count)

    def _run_command(self, cur: Any, sql_statement: str, parameters: Any) -> None:
        with no_futile_retries():
            super()._run_command(cur, sql_statement, parameters)

        if "REFRESH" in sql_statement.upper():
            statements = self.split_sql_string(sql_statement)
            self._refreshed_views += [match[1] for match in map(_REFRESH.match, statements) if match]

    def get_openlineage_database_info(self, connection: Any) -> Any:
        return _lineage.database_info(connection)

    def get_openlineage_database_dialect(self, connection: Any) -> str:
        return "databricks"

    def get_openlineage_default_schema(self) -> str:
        return self._default_schema or self.get_connection(self.conn_id).schema or _lineage.DEFAULT_SCHEMA

    def get_openlineage_database_specific_lineage(self, task_instance: Any) -> Any:
        """Adds the refreshed views and their inputs, which the provider cannot find in the statement."""
        if not self._refreshed_views:
            return None
        settings = self.get_connection(self.conn_id)
        namespace = self.schema or _lineage.DEFAULT_CATALOG, self.get_openlineage_default_schema()
        views = sorted({_lineage.full_name(view, *namespace) for view in self._refreshed_views})

        with connect_with(settings) as connection:
            inputs = sorted({table for view in views for table in _lineage.direct_inputs(connection, view)})
        return _lineage.operator_lineage(
            _lineage.table_datasets(settings, inputs), _lineage.table_datasets(settings, views)
        )
