"""Runs a writer behind an alter that holds its table."""

import io
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

# A waiting alter is not visible. A writer that takes longer than this to read the spec does not race, and passes.
HEAD_START_SECONDS = 2
# The same limit for a writer whose waiting is visible.
VISIBLE_WRITER_SECONDS = 20


def changes_spec(request):
    """Whether a request writes the commit of an alter. A pipeline also writes to the lake, at any time."""
    if request.method != "PUT":
        return False
    body = request.environ["wsgi.input"].read(request.content_length or 0)
    request.environ["wsgi.input"] = io.BytesIO(body)
    return b'{"metaData":' in body or b'"domain":"tidegate.spec"' in body


def behind_alter(node, aws, table, alter, write, is_writer_waiting=None):
    """Calls `write` while the store holds up `ALTER TABLE table alter`, and waits for both."""
    is_held = threading.Event()
    is_released = threading.Event()

    def hold_alter(request, forward):
        if not is_held.is_set() and changes_spec(request):
            is_held.set()
            is_released.wait(60)
        return forward()

    aws.intercept = hold_alter
    with ThreadPoolExecutor() as threads:
        altering = threads.submit(node.run, "sql", f"ALTER TABLE {table} {alter}")
        assert is_held.wait(60)
        writing = threads.submit(write)
        if is_writer_waiting:
            deadline = time.monotonic() + VISIBLE_WRITER_SECONDS
            while not is_writer_waiting() and time.monotonic() < deadline:
                time.sleep(0.2)
        else:
            wait([altering], HEAD_START_SECONDS)
        is_released.set()
        altering.result()
        writing.result()
