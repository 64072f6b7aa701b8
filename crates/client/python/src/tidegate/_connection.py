"""Opens and closes connections."""

import json
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from ._cluster import Cluster
from ._cursor import Cursor
from ._flows import FlowClient
from ._jobs import JobClient
from ._local import LocalNode, ServedDirectory, default_binary
from ._node import Credentials
from ._pipeline_client import PipelineClient
from ._status import StatusClient
from ._upload import StrPath


class Connection(FlowClient, JobClient, PipelineClient, StatusClient):
    """A connection to a cluster or a local directory. Threads can share it, and with it one SQL session."""

    def __init__(self, cluster: Cluster, local: LocalNode | ServedDirectory | None = None) -> None:
        super().__init__(cluster)
        self._local = local
        if isinstance(local, ServedDirectory):
            self._sql_session = json.dumps({"directory": os.getcwd()})

    @property
    def endpoint(self) -> str:
        """The node that calls currently go to."""
        return self._cluster.current.endpoint

    @property
    def has_private_node(self) -> bool:
        """Whether the node stops when this connection closes, and with it all automatic refreshes."""
        return isinstance(self._local, LocalNode)

    def cursor(self) -> Cursor:
        """Returns a DB-API cursor in this connection's SQL session."""
        return Cursor(self)

    def commit(self) -> None:
        """Has no effect, because each statement commits."""

    def rollback(self) -> None:
        """Has no effect, as in any DB-API connection in autocommit mode."""

    def session(self, *, on_warning: Callable[[str], None] | None = None) -> "Connection":
        """Returns a connection with a copy of this SQL session, for one thread's settings and temporary views.

        It stays open as long as this one. `on_warning` receives its SQL warnings instead of the `warnings` module.
        """
        session = _Session(self._cluster, self._local)
        session._sql_session, session._on_warning = self._sql_session, on_warning or self._on_warning
        session._retry_id_for = self._retry_id_for
        return session

    def close(self) -> None:
        """Closes the connection, and stops the node if the connection started it."""
        self._cluster.close()
        if self._local:
            self._local.close()

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class _Session(Connection):
    def close(self) -> None:
        """Leaves the channels and the node to the connection that opened them."""


def connect(
    endpoint: str | Sequence[str] | None = None,
    *,
    local: StrPath | None = None,
    binary: StrPath | None = None,
    config: StrPath | None = None,
    token: str | None = None,
    token_file: StrPath | None = None,
    ca_cert: StrPath | None = None,
    client_certificate: StrPath | None = None,
    client_key: StrPath | None = None,
    timeout: float | None = None,
    retry_timeout: float = 30,
) -> Connection:
    """Connects to the nodes at `endpoint`, or starts `binary` with `config` on the data directory `local`.

    If a mirror or pipeline is running on `local`, calls go to that process instead.
    Arguments default to the variables of the command line, such as `TIDEGATE_ENDPOINT` and `TIDEGATE_TOKEN`.
    `timeout` limits each attempt at a call, and `retry_timeout` the retries after a failure, both in seconds.
    """
    if endpoint is None and local is None:
        endpoint = os.environ.get("TIDEGATE_ENDPOINT")
        local = None if endpoint else _path(None, "LOCAL")
    urls = endpoint.split(",") if isinstance(endpoint, str) else endpoint or ()
    endpoints = [url.strip() for url in urls if url.strip()]
    if bool(endpoints) == bool(local):
        raise ValueError("expected either an endpoint or local=DIR")
    if local and (served := ServedDirectory.find(Path(local).expanduser())):
        return Connection(Cluster([served.endpoint], Credentials(), timeout, retry_timeout), served)
    if local:
        program = os.fspath(binary or os.environ.get("TIDEGATE_BINARY") or default_binary())
        node = LocalNode(Path(local).expanduser(), program, _path(config, "CONFIG"))
        return Connection(Cluster([node.endpoint], Credentials(node.token), timeout, retry_timeout), node)
    credentials = Credentials(
        token=token or os.environ.get("TIDEGATE_TOKEN"),
        token_file=None if token else _path(token_file, "TOKEN_FILE"),
        ca_cert=_pem(ca_cert, "CA_CERT"),
        client_certificate=_pem(client_certificate, "CLIENT_CERTIFICATE"),
        client_key=_pem(client_key, "CLIENT_KEY"),
    )
    if bool(credentials.client_certificate) != bool(credentials.client_key):
        raise ValueError("client_certificate and client_key must be set together")
    return Connection(Cluster(endpoints, credentials, timeout, retry_timeout))


def _path(argument: StrPath | None, variable: str) -> Path | None:
    value = argument or os.environ.get(f"TIDEGATE_{variable}")
    return Path(value).expanduser() if value else None


def _pem(argument: StrPath | None, variable: str) -> bytes | None:
    path = _path(argument, variable)
    return path.read_bytes() if path else None
