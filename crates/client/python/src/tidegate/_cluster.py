"""Retries, failover between endpoints, and leader redirects."""

import random
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ._errors import TidegateError
from ._node import FIRST_ATTEMPT, Credentials, Node

T = TypeVar("T")

_FIRST_BACKOFF_SECONDS = 0.05
_MAX_BACKOFF_SECONDS = 1.0


class Cluster:
    """The known nodes, and the one that calls currently go to."""

    def __init__(
        self, endpoints: Sequence[str], credentials: Credentials, timeout: float | None, retry_timeout: float
    ) -> None:
        self._credentials = credentials
        self._timeout = timeout
        self._retry_timeout = retry_timeout
        self._nodes = {endpoint: Node(endpoint, credentials, timeout) for endpoint in endpoints}
        self.current = self._nodes[endpoints[0]]
        self.closed = False

    def close(self) -> None:
        self.closed = True
        for node in self._nodes.values():
            node.close()

    def other_nodes(self) -> list[Node]:
        return [node for node in list(self._nodes.values()) if node is not self.current]

    def call(self, service: str, method: str, /, *, idempotent: bool = True, **fields: Any) -> Any:
        return self.retry(lambda node: node.call(service, method, **fields), idempotent=idempotent)

    def retry(self, attempt: Callable[[Node], T], *, idempotent: bool = True) -> T:
        """Repeats an attempt after transient errors. One that is not idempotent is repeated only if it did nothing."""
        if self.closed:
            raise ValueError("the connection is closed")
        deadline, backoff, began = None, _FIRST_BACKOFF_SECONDS, time.monotonic()
        tried: set[Node] = set()
        while True:
            node, sent = self.current, False
            marked = FIRST_ATTEMPT.set(began if tried else None)
            tried.add(node)
            try:
                if not idempotent:
                    node.probe()
                sent = True
                return attempt(node)
            except TidegateError as error:
                if error.retryable or error.code == "TIMED_OUT":
                    self.current = self._next_node(node, error.leader_endpoint)
                if sent and not idempotent:
                    if error.connection_lost:
                        hint = "check whether the operation took effect before repeating it"
                        raise TidegateError("OUTCOME_UNKNOWN", error.message, hint) from error
                    if error.code not in ("NOT_LEADER", "UNAVAILABLE"):
                        raise
                # The clock starts at the first failure, so that a call that breaks after an hour is retried too.
                deadline = deadline or time.monotonic() + self._retry_timeout
                if not error.retryable or (self.current in tried and time.monotonic() >= deadline):
                    raise
            finally:
                FIRST_ATTEMPT.reset(marked)
            if self.current in tried:
                time.sleep(random.uniform(backoff / 2, backoff))
                backoff = min(backoff * 2, _MAX_BACKOFF_SECONDS)

    def _next_node(self, failed: Node, leader: str | None) -> Node:
        # A redirect must not send the token over plain HTTP when the caller asked for TLS.
        if leader and (leader.startswith("https://") or not failed.uses_tls):
            if leader not in self._nodes:
                self._nodes.setdefault(leader, Node(leader, self._credentials, self._timeout))
            return self._nodes[leader]
        nodes = list(self._nodes.values())
        return nodes[(nodes.index(failed) + 1) % len(nodes)]
