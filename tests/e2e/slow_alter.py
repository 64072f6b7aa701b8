"""Runs a writer behind an alter that holds its table."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait

# A waiting alter is not visible. A writer that takes longer than this to read the spec does not race, and passes.
HEAD_START_SECONDS = 2


def behind_alter(node, aws, table, alter, write, await_writer=None):
    """Calls `write` while the store holds up `ALTER TABLE table alter`, and waits for both."""
    is_held = threading.Event()
    is_released = threading.Event()

    def hold_first_write(request, forward):
        if request.method == "PUT" and not is_held.is_set():
            is_held.set()
            is_released.wait(60)
        return forward()

    aws.intercept = hold_first_write
    with ThreadPoolExecutor() as threads:
        altering = threads.submit(node.run, "sql", f"ALTER TABLE {table} {alter}")
        assert is_held.wait(60)
        writing = threads.submit(write)
        if await_writer:
            await_writer()
        else:
            wait([altering], HEAD_START_SECONDS)
        is_released.set()
        altering.result()
        writing.result()
