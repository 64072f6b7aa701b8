"""The WAL that a stopped or failed mirror retains is measured in the database."""

import re
import urllib.request

import pytest
from support.mirror_verification import configure
from support.webhook_receiver import receiving

TABLE = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)"
WRITE = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 3000000)); CHECKPOINT"


def retained(db):
    slot = "pg_replication_slots WHERE database = current_database()"
    return int(db.admin(f"SELECT pg_current_wal_lsn() - restart_lsn FROM {slot}"))


def reported(cli, **options):
    return cli.json("pipeline", "status", "shop", **options)["retained_wal_bytes"]


def metric(http):
    with urllib.request.urlopen(f"http://{http}/metrics") as response:
        found = re.search(r'retained_wal_bytes\{pipeline="shop"\} (\S+)', response.read().decode())
    return found and float(found[1])


@pytest.mark.core
def test_the_status_of_a_stopped_mirror_is_measured_or_unknown(db, cli):
    db.sql(TABLE)
    db.sync()
    db.admin(WRITE)
    assert 3_000_000 < retained(db) <= reported(cli) <= retained(db)
    assert reported(cli, env={"PG_URL": ""}) is None
    db.admin(f"SELECT pg_drop_replication_slot('{db.slots()[0]}')")
    assert reported(cli) is None


def test_a_failed_mirror_reports_its_growing_slot(db, cli, serve, free_port, eventually):
    db.sql(TABLE)
    db.sync()
    db.admin(f"DROP PUBLICATION {db.slots()[0]}; {WRITE}")
    least = retained(db)
    http = f"127.0.0.1:{free_port()}"
    with receiving() as hook:
        cli.env["HOOK"] = hook.url
        configure(db, "notify: {url: 'env:HOOK', interval: 1s, max_retained_wal: 2MB}")
        node = serve("--http", http, data="data")
        node.run("pipeline", "create", "-f", "shop.yaml")
        eventually(lambda: set(hook.alerts("raised")) == {("pipeline_failed", None), ("wal_retained", None)})
    eventually(lambda: least <= (reported(node) or 0) <= retained(db))
    eventually(lambda: least <= metric(http) <= retained(db))


def test_the_metric_stays_while_the_database_rejects_connections(db, serve, free_port):
    db.sql(TABLE)
    db.sync()
    db.admin(f"ALTER ROLE {db.name} NOLOGIN")
    http = f"127.0.0.1:{free_port()}"
    node = serve("--http", http, data="data")
    assert reported(node) is None
    assert metric(http) is not None
