"""What another user of the machine can reach by default: a node's ports, and its data directory."""

import os
import socket
import subprocess
import urllib.parse

import grpc
import pytest
from operations_rig import Rig

NOBODY = 65534
PRIVATE = ["pipelines", "raft", "spill", "spool"]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


@pytest.fixture
def rig(request):
    return Rig(request)


@pytest.fixture(autouse=True)
def usual_umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


def http_status(node, path, user, family=socket.AF_INET):
    """A socket belongs to the user who created it."""
    os.seteuid(user)
    try:
        client = socket.socket(family)
    finally:
        os.seteuid(0)
    with client:
        host = "127.0.0.1" if family == socket.AF_INET else "::ffff:127.0.0.1"
        client.connect((host, urllib.parse.urlsplit(node.http).port))
        client.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
        with client.makefile("rb") as response:
            return int(response.readline().split()[1])


def run_as_nobody(node, *words):
    """Runs the program through a descriptor, because that user may be unable to enter its directory."""
    with open(node.binary, "rb") as program:
        command = [f"/proc/self/fd/{program.fileno()}", "--endpoint", node.endpoint, *words]
        options = {"user": NOBODY, "cwd": "/", "env": {}, "pass_fds": [program.fileno()]}
        return subprocess.run(command, capture_output=True, text=True, **options)


def mode(path):
    return path.stat().st_mode & 0o777


@needs_root
def test_a_node_without_authentication_admits_only_its_own_user(rig):
    node = rig.node()
    node.run("sql", "CREATE TABLE t AS SELECT 1 AS n")
    denied = run_as_nobody(node, "sql", "SELECT * FROM t")
    assert denied.returncode == 1 and f"the client runs as user {NOBODY}" in denied.stderr
    for family in (socket.AF_INET, socket.AF_INET6):
        assert [http_status(node, "/api/rows?table=t", user, family) for user in (0, NOBODY)] == [200, 401]
    assert [http_status(node, path, NOBODY) for path in ("/readyz", "/metrics")] == [200, 401]


@needs_root
def test_the_anonymous_role_monitor_admits_prometheus_and_keeps_the_own_user(rig):
    node = rig.node(auth={"anonymous_roles": ["monitor"]})
    node.run("sql", "CREATE TABLE t AS SELECT 1 AS n")
    assert [http_status(node, path, NOBODY) for path in ("/metrics", "/api/rows?table=t")] == [200, 403]


@needs_root
def test_insecure_dev_admits_every_user(rig):
    created = run_as_nobody(rig.node(insecure_dev=True), "sql", "CREATE TABLE t (n INT)")
    assert created.returncode == 0, created.stderr


@needs_root
def test_another_user_is_no_node_of_a_cluster_without_tls(rig, eventually):
    port = rig.free_port()
    node = rig.node(port, lake=rig.directory / "lake", cluster={"peers": [f"http://127.0.0.1:{port}"]})
    eventually(lambda: rig.is_ready(node))
    os.seteuid(NOBODY)
    try:
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel, pytest.raises(grpc.RpcError) as raised:
            channel.unary_unary("/tidegate.internal.v1.GroupService/Join")(b"", timeout=30)
    finally:
        os.seteuid(0)
    assert "only its own user" in raised.value.details()


@pytest.mark.core
def test_a_new_data_directory_is_private(cli):
    cli.run("sql", "CREATE TABLE t AS SELECT 1 AS n")
    assert mode(cli.cwd / "data") == 0o700
    assert "chmod o+x" in cli.run("table", "connect", "t", "--engine", "duckdb").stderr

    (cli.cwd / "data").chmod(0o701)
    assert "chmod" not in cli.run("table", "connect", "t", "--engine", "duckdb").stderr
    assert [mode(cli.cwd / "data" / name) for name in ["lake", *PRIVATE]] == [0o755] + [0o700] * len(PRIVATE)


@pytest.mark.parametrize("lake, expected", [("lake", 0o700), ("data/tables", 0o755)])
def test_a_named_lake_follows_the_umask(cli, lake, expected):
    cli.run("--lake", lake, "sql", "CREATE TABLE t AS SELECT 1 AS n")
    assert [mode(cli.cwd / path) for path in ("data", "data/raft", lake)] == [expected, 0o700, 0o755]


@pytest.mark.parametrize("volume, expected", [(0o755, 0o700), (0o2775, 0o750)])
def test_an_existing_directory_keeps_its_mode_and_its_lake_stays_readable(cli, volume, expected):
    data = cli.cwd / "data"
    cli.run("sql", "CREATE TABLE t AS SELECT 1 AS n")
    for name in PRIVATE:
        (data / name).chmod(0o755)
    data.chmod(volume)
    cli.run("sql", "INSERT INTO t VALUES (2)")
    assert data.stat().st_mode & 0o7777 == volume
    assert {mode(data / name) for name in PRIVATE} == {expected}
    assert {mode(path) for path in [data / "lake", *(data / "lake").rglob("*")]} == {0o755, 0o644}
