"""A dialect of SQLAlchemy 1.4 and 2 for queries and reflection: `tidegate://[:TOKEN@]HOST[:PORT][/CATALOG]`."""

import re
import sys
import warnings
from datetime import date
from types import ModuleType
from typing import Any

from sqlalchemy import exc, func, types
from sqlalchemy.engine import default
from sqlalchemy.sql import compiler

from ._connection import Connection, connect
from ._errors import TidegateError
from ._inserts import insert_rows
from ._parameters import sql_literal

_TYPES = {
    "BOOLEAN": types.BOOLEAN(),
    "TINYINT": types.SMALLINT(),
    "SMALLINT": types.SMALLINT(),
    "INT": types.INTEGER(),
    "BIGINT": types.BIGINT(),
    "FLOAT": types.FLOAT(),
    "DOUBLE": types.FLOAT(),
    "DATE": types.DATE(),
    "TIMESTAMP": types.TIMESTAMP(timezone=True),
    "TIMESTAMP_NTZ": types.TIMESTAMP(),
    "BINARY": types.BINARY(),
    "STRING": types.VARCHAR(),
    "VARIANT": types.VARCHAR(),
}
# Superset parses and prints statements again, which would change the Unicode escapes of `sql_literal`.
_ESCAPES = str.maketrans({"\\": "\\\\", "'": "\\'", "\n": "\\n"})
# Other expressions, such as `now()`, could have different values in a joined statement.
_PLAIN_INSERT = re.compile(r"(INSERT INTO .* VALUES )(\(\?(?:, \?)*\))", re.DOTALL)


class _Preparer(compiler.IdentifierPreparer):
    def __init__(self, dialect: Any) -> None:
        super().__init__(dialect, initial_quote="`", escape_quote="`")

    def _requires_quotes(self, value: str) -> bool:
        return True


class _Compiler(compiler.SQLCompiler):
    def render_literal_value(self, value: object, type_: Any) -> Any:
        if isinstance(value, str):
            return f"'{value.translate(_ESCAPES)}'"
        return sql_literal(value) if isinstance(value, date | bytes) else super().render_literal_value(value, type_)

    def visit_binary(self, binary: Any, **options: Any) -> Any:
        """Rewrites a `LIKE` pattern, in which only a backslash can escape."""
        if (escape := binary.modifiers.get("escape")) and escape != "\\":
            pattern = func.replace(binary.right, "\\", "\\\\")
            binary = binary._clone()
            binary.right = func.regexp_replace(pattern, rf"\x{{{ord(escape):x}}}(.)", r"\\$1", type_=types.String)
            binary.modifiers = {}
        return super().visit_binary(binary, **options)

    def limit_clause(self, select: Any, **options: Any) -> Any:
        return super().limit_clause(select, **options).replace("LIMIT -1", "")

    def visit_empty_set_expr(self, element_types: Any, **options: Any) -> str:
        return "SELECT NULL WHERE false"


class _TypeCompiler(compiler.GenericTypeCompiler):
    def visit_VARCHAR(self, type_: Any, **options: Any) -> str:
        return "STRING"

    visit_TEXT = visit_VARCHAR

    def visit_FLOAT(self, type_: Any, **options: Any) -> str:
        return "DOUBLE"

    def visit_DATETIME(self, type_: Any, **options: Any) -> str:
        return "TIMESTAMP" if type_.timezone else "TIMESTAMP_NTZ"

    visit_TIMESTAMP = visit_DATETIME


class _DDLCompiler(compiler.DDLCompiler):
    def visit_create_index(self, create: Any, **options: Any) -> str:
        """pandas asks for an index by default. Only a unique one would change results."""
        if create.element.unique:
            raise exc.CompileError("unique indexes are not supported; use a primary key")
        warnings.warn(f"skipped {create.element.name}: tables have no secondary indexes", exc.SAWarning, stacklevel=2)
        return "SELECT 1"


class TidegateDialect(default.DefaultDialect):
    """Add `?tls=true` to the URL for TLS. `connect_args` takes the other options of `tidegate.connect`."""

    name = driver = "tidegate"
    default_paramstyle = "qmark"
    preparer = _Preparer
    statement_compiler = _Compiler
    ddl_compiler = _DDLCompiler
    type_compiler = _TypeCompiler
    supports_statement_cache = supports_native_boolean = supports_native_decimal = supports_multivalues_insert = True
    postfetch_lastrowid = False
    # `/` returns a fraction, also of two integers.
    div_is_floordiv = False

    def __init__(self, isolation_level: Any = None, **options: Any) -> None:
        """SQLAlchemy 1.4 leaves the engine's `isolation_level` to the dialect."""
        if isolation_level is not None:
            _check_isolation_level(isolation_level)
        super().__init__(**options)

    @classmethod
    def import_dbapi(cls) -> ModuleType:
        return sys.modules["tidegate"]

    dbapi = import_dbapi

    def create_connect_args(self, url: Any) -> tuple[list[str], dict[str, Any]]:
        if not url.host or dict(url.query) not in ({}, {"tls": "true"}, {"tls": "false"}):
            raise exc.ArgumentError("expected tidegate://[:TOKEN@]HOST[:PORT][/CATALOG][?tls=true]")
        scheme = "https" if url.query.get("tls") == "true" else "http"
        host = f"[{url.host}]" if ":" in url.host else url.host
        return [f"{scheme}://{host}:{url.port or 7420}", url.database or "tidegate"], {"token": url.password}

    def connect(self, endpoint: str, catalog: str, **options: Any) -> Connection:
        connection = connect(endpoint, **options)
        # `${name}` in a filter's value is data.
        setup = f"SET spark.sql.variable.substitute = false; USE CATALOG {self.identifier_preparer.quote(catalog)}"
        try:
            connection.cursor().execute(setup)
        except TidegateError:
            connection.close()
            raise
        return connection

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Joins the rows of an `insert()`. SQLAlchemy's `insertmanyvalues` ignores their size, and 1.4 lacks it."""
        insert = _PLAIN_INSERT.fullmatch(statement) if context and context.isinsert else None
        if insert and insert[2].count("?") == len(parameters[0]):
            cursor.rowcount = insert_rows(cursor, insert[1], insert[2], parameters)
        else:
            cursor.executemany(statement, parameters)

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        return ["AUTOCOMMIT"]

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return "AUTOCOMMIT"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Each statement commits, so there is nothing to set."""
        _check_isolation_level(level)

    def detect_autocommit_setting(self, dbapi_connection: Any) -> bool:
        return True

    def _get_default_schema_name(self, connection: Any) -> str:
        return "default"

    def get_schema_names(self, connection: Any, **options: Any) -> list[str]:
        return list(connection.exec_driver_sql("SHOW SCHEMAS").scalars())

    def get_table_names(self, connection: Any, schema: str | None = None, **options: Any) -> list[str]:
        """Includes materialized views, as Flight SQL does."""
        return [name for name, kind in _query(connection, "table_name, table_type", "tables", schema) if kind != "VIEW"]

    def get_view_names(self, connection: Any, schema: str | None = None, **options: Any) -> list[str]:
        return [name for name, kind in _query(connection, "table_name, table_type", "tables", schema) if kind == "VIEW"]

    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> bool:
        return bool(_query(connection, "table_name", "tables", schema, table_name))

    def get_view_definition(self, connection: Any, view_name: str, schema: str | None = None, **options: Any) -> Any:
        return _require(_query(connection, "view_definition", "views", schema, view_name), view_name)[0][0]

    def get_table_comment(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> Any:
        return {"text": _require(_query(connection, "comment", "tables", schema, table_name), table_name)[0][0]}

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> list[Any]:
        fields = "ordinal_position, column_name, data_type, numeric_precision, numeric_scale, is_nullable, comment"
        rows = _require(_query(connection, fields, "columns", schema, table_name), table_name)
        return [
            {
                "name": name,
                "type": types.DECIMAL(precision, scale) if kind == "DECIMAL" else _TYPES.get(kind, types.NullType()),
                "nullable": nullable == "YES",
                "default": None,
                "comment": comment,
            }
            for _, name, kind, precision, scale, nullable, comment in rows
        ]

    def get_pk_constraint(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> Any:
        rows = _query(connection, "ordinal_position, column_name", "key_column_usage", schema, table_name)
        return {"name": None, "constrained_columns": [name for _, name in rows]}

    def get_foreign_keys(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> Any:
        """Tables have neither foreign keys nor secondary indexes."""
        return []

    get_indexes = get_foreign_keys


def _check_isolation_level(level: str) -> None:
    if level.upper() != "AUTOCOMMIT":
        raise exc.ArgumentError(f"expected the isolation level AUTOCOMMIT, found {level!r}; each statement commits")


def _query(connection: Any, fields: str, relation: str, schema: str | None, table: str | None = None) -> list[Any]:
    """Returns the rows about a schema or a table, ordered by the first field."""
    names = {"table_schema": schema or "default"} | ({} if table is None else {"table_name": table})
    condition = " AND ".join(f"lower({column}) = lower(?)" for column in names)
    query = f"SELECT {fields} FROM information_schema.{relation} WHERE {condition} ORDER BY 1"
    return list(connection.exec_driver_sql(query, tuple(names.values())))


def _require(rows: list[Any], table: str) -> list[Any]:
    if not rows:
        raise exc.NoSuchTableError(table)
    return rows
