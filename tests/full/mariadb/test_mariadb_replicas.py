"""A replica must log what it replicates. MariaDB also reports a running replica thread while it shuts down."""

import contextlib
import select
import socket
import socketserver
import threading

import pytest

NOT_REPLICATING, REPLICATING = b"\x0eSlaves_running\x010", b"\x0eSlaves_running\x011"


@contextlib.contextmanager
def reporting_a_replica(db, times):
    """Puts a proxy before the server, which changes the first answers about `Slaves_running` to 1."""
    changed = []

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", db.server.port)) as server:
                peers = {self.request: server, server: self.request}
                with contextlib.suppress(ConnectionError):
                    while data := (ready := select.select(peers, [], [])[0][0]).recv(1 << 16):
                        if NOT_REPLICATING in data and len(changed) < times:
                            changed.append(data)
                            data = data.replace(NOT_REPLICATING, REPLICATING)
                        peers[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as proxy:
        threading.Thread(target=proxy.serve_forever).start()
        db.cli.env["MYSQL_URL"] = db.url.replace(f":{db.server.port}/", f":{proxy.server_address[1]}/")
        try:
            yield
        finally:
            proxy.shutdown()
    assert changed


@pytest.fixture
def table(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    return "t"


def test_the_status_during_a_shutdown_does_not_stop_the_mirror(db, table):
    with reporting_a_replica(db, times=1):
        db.sync()
        db.assert_mirrored(table)


@pytest.mark.usefixtures("table")
def test_a_replica_that_does_not_log_its_updates_is_refused(db):
    with reporting_a_replica(db, times=100):
        assert "error[SOURCE_NOT_READY]: log_slave_updates is OFF" in db.sync(code=None)
