"""A new mirror leaves no slot that can fill the database's disk."""

import contextlib

import pytest
from postgres_server import Database, Server
from support.mirror_recovery import create_tables

RELOAD = "SELECT pg_reload_conf()"


@pytest.fixture
def db(tmp_path, cli):
    with contextlib.closing(Server(tmp_path, max_slot_wal_keep_size=-1)) as server:
        database = Database(server, "shop", cli)
        create_tables(database, "t")
        yield database


def run_hint(db):
    script = db.sync(code=1).rpartition("run as an administrator:\n")[2]
    db.admin(script)
    return script


@pytest.mark.core
def test_a_new_mirror_needs_a_limit_and_its_sql_sets_one(db):
    run_hint(db)
    assert db.slots() == []
    db.sync()
    db.assert_mirrored("t")
    assert db.admin("SHOW max_slot_wal_keep_size") == "50GB"


def test_the_sql_does_not_limit_other_slots_unasked(db):
    db.admin("SELECT pg_create_physical_replication_slot('far_standby')")
    assert "far_standby" in run_hint(db)
    assert db.admin("SHOW max_slot_wal_keep_size") == "-1"


def test_the_limit_can_be_waived(db, cli):
    assert "--unlimited-wal" in cli.run("mirror", "env:PG_URL", "--once", code=1).stderr
    cli.run("mirror", "env:PG_URL", "--once", "--unlimited-wal")
    db.assert_mirrored("t")
    assert db.pipeline_warnings() == []


def test_a_timeout_for_idle_slots_is_a_limit(db):
    if db.server.version < 18:
        pytest.skip("the setting exists from PostgreSQL 18")
    db.admin(f"ALTER SYSTEM SET idle_replication_slot_timeout = '1d'; {RELOAD}")
    db.sync()
    assert db.pipeline_warnings() == []


def test_a_polled_mirror_needs_no_limit(db):
    db.pipeline("[{match: public.t, name: shop.t, poll: {}}]")
    db.sync()
    db.assert_mirrored("t")


def test_an_existing_mirror_only_warns_even_if_it_copies_again(db, cli):
    run_hint(db)
    db.sync()
    db.admin(f"ALTER SYSTEM RESET max_slot_wal_keep_size; {RELOAD}")
    db.sync()
    assert "UNLIMITED_WAL" not in db.sync()
    assert db.pipeline_warnings() == ["UNLIMITED_WAL"]

    cli.run("pipeline", "recopy", "shop")
    assert "copying" in db.sync()

    db.admin(f"ALTER SYSTEM SET max_slot_wal_keep_size = '1GB'; {RELOAD}")
    db.sync()
    assert db.pipeline_warnings() == []
