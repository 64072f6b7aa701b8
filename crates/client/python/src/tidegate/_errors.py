"""Errors, and their translation from gRPC statuses."""

import json
from collections.abc import Sequence
from typing import Any

from google.rpc import error_details_pb2, status_pb2

# Tidegate codes for gRPC statuses that carry no details, such as those of a lost connection.
_TRANSPORT_CODES = {
    "CANCELLED": "UNAVAILABLE",
    "DEADLINE_EXCEEDED": "TIMED_OUT",
    "OUT_OF_RANGE": "RESOURCE_EXHAUSTED",
    "UNAUTHENTICATED": "PERMISSION_DENIED",
    "UNIMPLEMENTED": "UNSUPPORTED",
    "UNKNOWN": "INTERNAL",
}


class TidegateWarning(UserWarning):
    """A batch committed, but something in it needs attention."""


class TidegateError(Exception):
    """A failed operation. `code` is a stable error code, such as `NULL_KEY`.

    `remedy` is the step that the hint names, if a program can take it: an `action`, its arguments and any `command`.
    """

    def __init__(self, code: str, message: str, hint: str | None = None, causes: Sequence[str] = ()) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.hint = hint or None
        self.causes = tuple(causes)
        self.remedy: dict[str, Any] | None = None
        self.leader_endpoint: str | None = None
        self.connection_lost = False

    @property
    def retryable(self) -> bool:
        """Whether the failure is transient, so that repeating an idempotent call may succeed."""
        return self.code in {"UNAVAILABLE", "NOT_LEADER", "OUTCOME_UNKNOWN", "COMMIT_CONFLICT", "FENCED", "IO"}

    def __str__(self) -> str:
        lines = [f"error[{self.code}]: {self.message}", *(f"caused by: {cause}" for cause in self.causes)]
        return "\n".join(lines + ([f"hint: {self.hint}"] if self.hint else []))


def from_message(message: Any) -> TidegateError:
    """Builds an error from a `BatchError` message."""
    error = TidegateError(message.code, message.message, message.hint, message.causes)
    error.remedy = json.loads(message.remedy or "null")
    return error


def from_status(endpoint: str, grpc_code: str, message: str, details: bytes) -> TidegateError:
    """Builds an error from a status and its `grpc-status-details-bin` trailer, which may be empty."""
    status = status_pb2.Status.FromString(details)
    info, debug = error_details_pb2.ErrorInfo(), error_details_pb2.DebugInfo()
    for detail in status.details:
        if not detail.Unpack(info):
            detail.Unpack(debug)
    if info.domain == "tidegate":
        error = TidegateError(info.reason, status.message, info.metadata.get("hint"), debug.stack_entries)
        error.remedy = json.loads(info.metadata.get("remedy", "null"))
        error.leader_endpoint = info.metadata.get("leader_endpoint")
    else:
        error = TidegateError(_TRANSPORT_CODES.get(grpc_code, grpc_code), f"{endpoint}: {message}")
        error.connection_lost = error.code == "UNAVAILABLE"
    return error
