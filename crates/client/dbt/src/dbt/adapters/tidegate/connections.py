"""Profiles and connections. Threads share one client, because only one node can hold a local directory."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, ClassVar

from dbt.adapters.contracts.connection import AdapterResponse, Connection, ConnectionState, Credentials
from dbt.adapters.events.logging import AdapterLogger
from dbt.adapters.exceptions import FailedToConnectError
from dbt.adapters.sql import SQLConnectionManager
from dbt_common.events.contextvars import get_node_info
from dbt_common.exceptions import DbtConfigError, DbtDatabaseError

import tidegate

from . import core_extensions
from .relation import quote

logger = AdapterLogger("Tidegate")

# The server's remedy for a view that needs a schedule, which a model cannot use as it is.
_SCHEDULE_REMEDY = re.compile(r"declare it with SCHEDULE EVERY")


@dataclass(kw_only=True)
class TidegateCredentials(Credentials):
    """A profile: the arguments of `tidegate.connect`, and the SQL settings of each session."""

    database: str = "tidegate"
    # A URL or a list of them. With a union type, dbt would read a string as a list of characters.
    endpoint: Any = None
    local: str | None = None
    binary: str | None = None
    config: str | None = None
    token: str | None = field(default=None, repr=False)
    token_file: str | None = None
    ca_cert: str | None = None
    client_certificate: str | None = None
    client_key: str | None = None
    timeout: float | None = None
    retry_timeout: float = 30
    settings: dict[str, Any] = field(default_factory=dict)
    # What packages see as `target.type`. For a type that they do not know, they put names in double quotes.
    target_type: str = "spark"

    # dbt would ignore the names that dbt-databricks and dbt-spark have for `settings`.
    _ALIASES = {"catalog": "database", "session_properties": "settings", "server_side_parameters": "settings"}

    def __post_init__(self) -> None:
        self.database = self.settings.pop("databricks.catalog", self.database)
        if self.target_type not in ("tidegate", "spark"):
            raise DbtConfigError(f"target_type: expected spark or tidegate, found {self.target_type}")
        if self.target_type != "tidegate":
            core_extensions.present_target_type()

    @property
    def type(self) -> str:
        return "tidegate"

    @property
    def unique_field(self) -> str:
        return str(self.endpoint or self.local)

    def _connection_keys(self) -> tuple[str, ...]:
        return "endpoint", "local", "database", "schema", "target_type"

    def connect(self) -> tidegate.Connection:
        return tidegate.connect(
            self.endpoint,
            local=self.local,
            binary=self.binary,
            config=self.config,
            token=self.token,
            token_file=self.token_file,
            ca_cert=self.ca_cert,
            client_certificate=self.client_certificate,
            client_key=self.client_key,
            timeout=self.timeout,
            retry_timeout=self.retry_timeout,
        )


def _refresh_views_that_are_behind(client: tidegate.Connection) -> None:
    """Does the pending automatic refreshes, because a private node runs only as long as dbt does."""
    if not client.has_private_node:
        return
    session = client.session(on_warning=lambda line: logger.warning("{}", line))
    query = "SELECT table_name FROM system.information_schema.tables WHERE table_type = 'MATERIALIZED_VIEW'"
    view_names = {name for (name,) in session.cursor().execute(query)}
    for name in session.tables() if view_names else []:
        # Describing a table reads its log, which is too slow for all tables of a large lake.
        if name.rpartition(".")[2] not in view_names:
            continue
        try:
            if (view := session.describe(name).view) and view.state == "behind":
                session.sql(f"REFRESH MATERIALIZED VIEW {'.'.join(map(quote, name.split('.')))}")
        except tidegate.TidegateError as error:
            logger.warning("failed to bring {} up to date: {}", name, error)


def note_warning(message: str) -> None:
    """Adds a warning about the current node to the summary."""
    if node_id := get_node_info().get("unique_id"):
        core_extensions.add_warning(node_id, message)


def _warn_of_statement(connection: Connection, line: str) -> None:
    line = _SCHEDULE_REMEDY.sub("give the model the setting `refresh: schedule every 1 day`", line)
    logger.warning("{}: {}", connection.name, line)
    note_warning(line)


class TidegateConnectionManager(SQLConnectionManager):
    """Gives each dbt connection a SQL session of its own, which ends with its model."""

    TYPE = "tidegate"

    # dbt opens connections through a class method.
    _clients: ClassVar[list[tuple[TidegateCredentials, tidegate.Connection]]] = []
    _clients_lock = threading.Lock()

    @classmethod
    def open(cls, connection: Connection) -> Connection:
        if connection.state == ConnectionState.OPEN:
            return connection
        try:
            client = cls._client(connection.credentials)
            session = client.session(on_warning=lambda line: _warn_of_statement(connection, line))
            for key, value in connection.credentials.settings.items():
                session.sql(f"SET {key} = {value}")
        except (tidegate.TidegateError, OSError, ValueError) as error:
            connection.handle, connection.state = None, ConnectionState.FAIL
            raise FailedToConnectError(str(error)) from error
        connection.handle, connection.state = session, ConnectionState.OPEN
        return connection

    @classmethod
    def _client(cls, credentials: TidegateCredentials) -> tidegate.Connection:
        with cls._clients_lock:
            for known, client in cls._clients:
                if known == credentials:
                    return client
            client = credentials.connect()
            cls._clients.append((credentials, client))
            _refresh_views_that_are_behind(client)
            return client

    def cleanup_all(self) -> None:
        super().cleanup_all()
        with self._clients_lock:
            while self._clients:
                _, client = self._clients.pop()
                with client:
                    _refresh_views_that_are_behind(client)

    @contextmanager
    def exception_handler(self, sql: str) -> Iterator[None]:
        try:
            yield
        except (tidegate.TidegateError, OSError) as error:
            raise DbtDatabaseError(str(error)) from error

    @classmethod
    def get_response(cls, cursor: tidegate.Cursor) -> AdapterResponse:
        count = cursor.rowcount if cursor.rowcount >= 0 else None
        parts = []
        if count is not None:
            # The affected rows also count each stored row that a new one replaces.
            deleted = cursor.summary.get("num_deleted_rows", 0)
            written = count - deleted
            parts.append(f"{written} {'row' if written == 1 else 'rows'}")
            parts += [f"{deleted} deleted"] if deleted > written else []
        if "full_refresh_reason" in cursor.summary:
            reason = cursor.summary["full_refresh_reason"]
            parts = [*(parts or ["no new input"]), f"not incremental, because {reason}" if reason else "incremental"]
        return AdapterResponse(", ".join(parts) or "OK", rows_affected=count)

    def cancel(self, connection: Connection) -> None:
        """dbt waits for a running statement, which `tidegate job cancel` can stop."""

    def begin(self) -> None:
        """There are no transactions."""

    def commit(self) -> None:
        """Each statement has committed."""
