"""Reports a failure at the line of the pipeline file that caused it."""

import traceback
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from .. import TidegateError

_DEFINITION = "_tidegate_definition"


def unsupported(what: str, alternative: str | None = None) -> TidegateError:
    return TidegateError("UNSUPPORTED", f"{what} is not supported", alternative)


def caller() -> str:
    """The file and line of the innermost call from outside this package."""
    frames = reversed(traceback.extract_stack())
    package = __file__.removesuffix("_failure.py")
    frame = next(frame for frame in frames if not frame.filename.startswith(package))
    return f"{frame.filename} line {frame.lineno}"


@contextmanager
def defined_at(place: str) -> Iterator[None]:
    """Marks errors with the definition that was running, unless an inner one has marked them."""
    try:
        yield
    except Exception as error:
        vars(error).setdefault(_DEFINITION, (place, error.__traceback__))
        raise


def describe(error: Exception, files: Collection[str]) -> str:
    """Formats an error like the command line, with the innermost line in `files`, or else its definition."""
    place, trace = vars(error).get(_DEFINITION, (None, error.__traceback__))
    frames = [frame for frame in traceback.extract_tb(trace) if frame.filename in files]
    if isinstance(error, SyntaxError) and error.filename in files:
        place = f"{error.filename} line {error.lineno}"
    elif frames:
        place = f"{frames[-1].filename} line {frames[-1].lineno}"
    if not isinstance(error, TidegateError):
        code = "UNSUPPORTED" if isinstance(error, ImportError | NotImplementedError) else "INVALID_ARGUMENT"
        error = TidegateError(code, f"{type(error).__name__}: {error}")
    message = f"{place}: {error.message}" if place else error.message
    return str(TidegateError(error.code, message, error.hint, error.causes))
