"""Loopback ports that stay free until a server listens on them, and while it restarts."""

import collections
import random
import socket

# Below the ports that the system assigns, those of the Rust tests, and the fixed ones of test_format_1.py.
PORTS = range(10_000, 17_000)
RESERVATIONS: collections.deque[socket.socket] = collections.deque()


def reserve_port() -> int:
    """A socket in the abstract namespace reserves the port against the other test processes."""
    if len(RESERVATIONS) > 100:
        RESERVATIONS.popleft().close()
    for port in random.SystemRandom().sample(PORTS, 100):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0tidegate-test-port-{port}")
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
        else:
            RESERVATIONS.append(reservation)
            return port
    raise OSError(f"no free port in {PORTS}")
