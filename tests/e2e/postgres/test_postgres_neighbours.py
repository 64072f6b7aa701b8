"""A mirror harms neither the application that writes its source nor another installation."""

import copy
import itertools
import re
import shutil

import pytest
from postgres_server import Database, Server
from support.mirror_recovery import create_tables
from test_postgres_setup import reader, run_hint  # noqa: F401

NUMBERS = itertools.count()


def write(db, *tables):
    for table in tables:
        key = 10 + next(NUMBERS)
        db.sql(f"INSERT INTO {table} VALUES ({key}, 0); UPDATE {table} SET v = v + 1; DELETE FROM {table} WHERE id = 1")


def migrate(db, keyed, new):
    """Removes a primary key, and adds a table without one to everything that is published."""
    db.sql(f"ALTER TABLE {keyed} DROP CONSTRAINT {keyed}_pkey; CREATE TABLE {new} (id int, v int)")
    lists = "SELECT DISTINCT pubname FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE pubupdate"
    for publication in db.admin(lists).split():
        if new not in db.admin(f"SELECT tablename FROM pg_publication_tables WHERE pubname = '{publication}'").split():
            db.admin(f"ALTER PUBLICATION {publication} ADD TABLE {new}")
    write(db, keyed, new)


@pytest.mark.parametrize(
    ("role", "tables"),
    [
        pytest.param("reader", "[{match: public.a}, {match: public.b}]", marks=pytest.mark.core),
        ("reader", "[{match: 'public.*'}]"),
        ("reader", "[{match: '*.*'}]"),
        ("superuser", "[{match: public.a}, {match: public.b}]"),
    ],
)
def test_the_application_keeps_writing_through_every_setup(db, cli, request, role, tables):
    create_tables(db, "a", "b", "unlisted")
    db.pipeline(tables.replace("}", ", name: 'shop.{table}'}"))
    if role == "reader":
        request.getfixturevalue("reader")
        run_hint(db)
    else:
        cli.env["PG_URL"] = db.server.url(db.name)
    write(db, "a", "b", "unlisted")
    db.sync()
    migrate(db, "a", "c")
    db.sync()
    db.assert_mirrored("a", "b")
    assert db.pipeline_warnings() == []

    cli.run("pipeline", "drop", "shop")
    migrate(db, "b", "d")
    write(db, "a", "c", "unlisted")
    assert db.slots() == []
    assert role == "reader" or db.admin("SELECT evtname FROM pg_event_trigger") == ""


def test_an_existing_list_without_a_trigger_gets_its_remedy(db, cli):
    create_tables(db, "a", "b")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE a, b")
    db.sync()
    assert db.pipeline_warnings() == ["MISSING_EVENT_TRIGGER"]
    db.sql("ALTER TABLE a DROP CONSTRAINT a_pkey")
    assert "run: ALTER TABLE public.a REPLICA IDENTITY FULL;" in db.sync(code=None)
    [event] = [event for event in cli.json("pipeline", "events", "shop") if "event trigger" in event["message"]]
    db.admin(event["hint"].removeprefix("run as an administrator:"))
    write(db, "a")
    migrate(db, "b", "c")
    db.sync()
    db.assert_mirrored("a", "b")
    assert db.pipeline_warnings() == []


@pytest.mark.parametrize("is_served", [pytest.param(False, marks=pytest.mark.core), True])
def test_a_mirror_that_is_dropped_without_its_database_remembers_its_slot(db, serve, eventually, is_served):
    create_tables(db, "t")
    if is_served:
        db.cli = serve()
        db.cli.run("pipeline", "create", "-f", db.pipeline())
        eventually(lambda: not db.differences("t"))
    else:
        db.sync()
    db.server.sql(f"ALTER DATABASE {db.name} ALLOW_CONNECTIONS false")
    assert "`tidegate pipeline drop shop --force`" in db.cli.fails("pipeline", "drop", "shop", code=None)
    db.cli.run("pipeline", "drop", "shop", "--force")
    assert db.pipeline_warnings() == ["SLOT_LEFT_BEHIND"]

    db.server.sql(f"ALTER DATABASE {db.name} ALLOW_CONNECTIONS true")
    assert len(db.slots()) == 1
    db.cli.run("pipeline", "drop", "shop")
    assert (db.slots(), db.cli.json("pipeline", "list")) == ([], [])


def staging_copy(db, with_metadata):
    """A second installation, with a copy of the lake."""
    directory = db.cli.cwd / "staging"
    part = "data" if with_metadata else "data/lake"
    shutil.copytree(db.cli.cwd / part, directory / part)
    shutil.copy(db.cli.cwd / "shop.yaml", directory)
    staging = copy.copy(db)
    staging.cli = copy.copy(db.cli)
    staging.cli.cwd, staging.cli.env = directory, db.cli.env | {"TIDEGATE_LOCAL": str(directory / "data")}
    staging.cli.run("recover", "--lake", directory / "data/lake")
    return staging


@pytest.mark.parametrize("with_metadata", [pytest.param(False, marks=pytest.mark.core), True])
def test_a_copy_of_the_lake_leaves_the_slot_alone_and_gets_its_own(db, eventually, with_metadata):
    create_tables(db, "t")
    db.sync()
    staging, [slot] = staging_copy(db, with_metadata), db.slots()
    with db.running() as diagnostics:
        write(db, "t")
        eventually(lambda: not db.differences("t"))
        assert "if it is a copy, run `tidegate recover --as-copy`" in staging.sync(code=1)
        assert staging.cli.run("pipeline", "recopy", "shop", code=None).returncode != 0
        for _ in range(2):
            staging.cli.run("recover", "--as-copy")
            write(db, "t")
            staging.sync()
            staging.assert_mirrored("t")
            assert len(db.slots()) == 2
        staging.cli.run("pipeline", "drop", "shop")
        assert db.slots() == [slot]
        eventually(lambda: not db.differences("t"))
        assert not re.search("copying|terminat", diagnostics())


def test_a_copy_that_drops_its_mirror_keeps_the_slot_of_the_original(db):
    create_tables(db, "t")
    db.sync()
    staging_copy(db, with_metadata=True).cli.run("pipeline", "drop", "shop")
    write(db, "t")
    assert "copying" not in db.sync()
    db.assert_mirrored("t")


def test_a_moved_lake_takes_the_slot_over_without_a_new_copy(db):
    create_tables(db, "t")
    db.sync()
    moved, slots = staging_copy(db, with_metadata=False), db.slots()
    assert "if it replaces the original, run `tidegate recover --take-over`" in moved.sync(code=1)
    for _ in range(2):
        moved.cli.run("recover", "--take-over")
        write(db, "t")
        assert "copying" not in moved.sync()
        moved.assert_mirrored("t")
    assert db.slots() == slots


def test_another_server_from_the_same_image_replaces_no_rows(cli, tmp_path):
    first = Server(tmp_path / "first")
    db = Database(first, "shop", cli)
    second = Server(tmp_path / "second", primary=first)
    try:
        second.sql("SELECT pg_promote()")
        create_tables(db, "t")
        db.sync()
        cli.run("pipeline", "drop", "shop")
        db.server, cli.env["PG_URL"] = second, db.url.replace(f":{first.port}/", f":{second.port}/")
        db.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
        assert "--replace-tables" in db.sync(code=1)
        assert len(cli.rows("shop.t")) == 2
    finally:
        first.close()
        second.close()
