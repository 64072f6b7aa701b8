"""The options of a write. Spark logs them and sends them to executors, so they never contain a secret."""

import difflib
import math
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from .._connection import Connection, connect

# These become part of a file name.
_IDENTIFIER = re.compile(r"[A-Za-z0-9._-]{1,128}")
_NUMBERS = ("retry_timeout", "orphan_hours")


@dataclass(frozen=True)
class Options:
    """Validated options. `token` is a reference, which only the driver resolves."""

    table: str
    staging: str
    endpoint: str | None = None
    token: str | None = None
    ca_cert: str | None = None
    client_certificate: str | None = None
    client_key: str | None = None
    batch_id: str | None = None
    name: str | None = None
    retry_timeout: float = 300
    orphan_hours: float = 168
    on_replay_mismatch: str | None = None

    @classmethod
    def parse(cls, given: Mapping[str, object]) -> "Options":
        """Ignores Spark's own options, such as `checkpointLocation`. Errors never repeat a value."""
        known = [field.name for field in fields(cls)]
        values: dict[str, Any] = {}
        for key, value in given.items():
            if key.lower() in known:
                values[key.lower()] = str(value)
            elif similar := difflib.get_close_matches(key.lower(), known, n=1, cutoff=0.75):
                raise ValueError(f"unknown option {key}: did you mean {similar[0]}?")
        for key in ("table", "staging"):
            if not values.get(key):
                raise ValueError(f"option {key} is required")
        for key in values.keys() & {"batch_id", "name"}:
            if not _IDENTIFIER.fullmatch(values[key]):
                raise ValueError(f"option {key}: expected 1 to 128 letters, digits, dots, hyphens or underscores")
        if "token" in values and not re.fullmatch("(env|file):.+", values["token"]):
            raise ValueError("option token: expected env:VARIABLE or file:PATH, because Spark can log options")
        if values.get("on_replay_mismatch", "warn") not in ("warn", "fail"):
            raise ValueError("option on_replay_mismatch: expected warn or fail")
        values |= {key: _number(key, values[key]) for key in _NUMBERS if key in values}
        return cls(**values)

    def connect(self) -> Connection:
        endpoint = self.endpoint or os.environ.get("TIDEGATE_ENDPOINT")
        if not endpoint:
            raise ValueError("option endpoint is required, unless TIDEGATE_ENDPOINT is set on the driver")
        kind, _, reference = (self.token or "").partition(":")
        if kind == "env" and not os.environ.get(reference):
            raise ValueError(f"option token: the environment variable {reference} is not set on the driver")
        return connect(
            endpoint,
            token=os.environ[reference] if kind == "env" else None,
            token_file=reference if kind == "file" else None,
            ca_cert=self.ca_cert,
            client_certificate=self.client_certificate,
            client_key=self.client_key,
            retry_timeout=self.retry_timeout,
        )


def _number(key: str, text: str) -> float:
    if not re.fullmatch(r"\d+(\.\d+)?", text) or not 0 < float(text) < math.inf:
        raise ValueError(f"option {key}: expected a positive number")
    return float(text)
