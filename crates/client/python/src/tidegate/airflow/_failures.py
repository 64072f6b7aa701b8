"""Keeps Airflow from retrying a task whose error cannot pass."""

from collections.abc import Iterator
from contextlib import contextmanager

from .._errors import TidegateError
from ._sdk import AirflowFailException

# Besides the errors that the client retries itself, these can pass without a change to the task or its data.
_PASSING_CODES = {
    # The work was interrupted, or the cluster was short of something.
    "CANCELLED",
    "DIRECTORY_HELD",
    "INTERNAL",
    "RESOURCE_EXHAUSTED",
    "STORAGE_FULL",
    "TIMED_OUT",
    # A file, a version or a renewed token may arrive, and a reader may catch up.
    "CONSUMER_BEHIND",
    "END_AFTER_LATEST",
    "INVALID_VERSION",
    "NOT_FOUND",
    "PERMISSION_DENIED",
    "START_AFTER_LATEST",
}


class PermanentError(TidegateError, AirflowFailException):  # type: ignore[misc]
    """A `TidegateError` that fails its task without further tries."""


@contextmanager
def no_futile_retries() -> Iterator[None]:
    """Raises an error that cannot pass as a `PermanentError`."""
    try:
        yield
    except TidegateError as error:
        # Some errors share their code with errors that last, such as an unfinished file of a snapshot.
        asks_for_retry = error.remedy is not None and error.remedy["action"] == "retry"
        if error.retryable or error.code in _PASSING_CODES or asks_for_retry:
            raise
        permanent = PermanentError(error.code, error.message, error.hint, error.causes)
        permanent.remedy = error.remedy
        raise permanent from None
