"""Reads an Airflow connection: `host` has the endpoints, `password` the token, and `extra` other arguments."""

import json
from typing import Any

from .._connection import Connection, connect

_EXTRA_FIELDS = {"token_file", "ca_cert", "client_certificate", "client_key", "timeout", "retry_timeout"}


def endpoints_of(settings: Any) -> list[str]:
    if not settings.host:
        raise ValueError(f"connection {settings.conn_id}: expected a host such as https://tidegate:7420")
    hosts: str = f"{settings.host}:{settings.port}" if settings.port else settings.host
    return hosts.split(",")


def connect_with(settings: Any) -> Connection:
    extra = json.loads(settings.extra or "{}")
    if unknown := sorted(extra.keys() - _EXTRA_FIELDS):
        expected = sorted(_EXTRA_FIELDS)
        raise ValueError(f"connection {settings.conn_id}: expected extra fields {expected}, found {unknown}")
    return connect(endpoints_of(settings), token=settings.password, **extra)
