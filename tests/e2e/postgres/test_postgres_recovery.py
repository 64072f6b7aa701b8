"""A mirror whose data directory, table directory or volume is restored or lost."""

import shutil

import pytest
from support.mirror_recovery import assert_recovery_needs_no_copy, create_tables, lose_metadata

CHECKPOINTS = "data/lake/tidegate-pipelines/shop/checkpoint"


@pytest.fixture
def mirrored(db):
    create_tables(db, "a", "b")
    db.sync()
    return db


@pytest.mark.parametrize("has_backup", [True, False])
def test_recovery_needs_no_copy_and_no_second_slot(db, cli, has_backup):
    assert_recovery_needs_no_copy(db, has_backup)
    assert len(db.slots()) == 1
    assert len(list((cli.cwd / CHECKPOINTS).glob("*.full.json"))) == 1
    cli.run("pipeline", "drop", "shop")
    assert db.slots() == []
    assert list((cli.cwd / CHECKPOINTS).glob("*")) == []


def test_recovery_reports_a_slot_that_another_client_advanced(mirrored, cli):
    [slot] = mirrored.slots()
    lose_metadata(mirrored)
    mirrored.sql(f"UPDATE a SET v = 5; SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())")
    cli.run("recover")
    assert "EXPIRED" in mirrored.sync(code=1)
    cli.run("pipeline", "recopy", "shop")
    mirrored.sync()
    mirrored.assert_mirrored("a", "b")
    assert mirrored.slots() == [slot]


@pytest.mark.core
def test_a_table_that_is_older_than_the_checkpoint_is_copied(mirrored, cli):
    location = cli.location("shop.a")
    shutil.copytree(location, cli.cwd / "old")
    mirrored.sql("UPDATE a SET v = 5")
    mirrored.sync()
    lose_metadata(mirrored)
    shutil.rmtree(location)
    shutil.move(cli.cwd / "old", location)
    cli.run("recover")
    assert "copying public.b" not in mirrored.sync()
    mirrored.assert_mirrored("a", "b")


def test_a_lake_without_a_checkpoint_gets_no_slot_before_recovery(mirrored, cli):
    slots = mirrored.slots()
    lose_metadata(mirrored)
    shutil.rmtree(cli.cwd / CHECKPOINTS)
    assert "tidegate recover" in mirrored.sync(code=1)
    assert mirrored.slots() == slots


def test_a_missing_table_fails_at_the_start_until_it_is_dropped(mirrored, cli):
    shutil.rmtree(cli.location("shop.a"))
    mirrored.sql("UPDATE b SET v = 5")
    assert "tidegate table drop shop.a" in mirrored.sync(code=1)
    mirrored.assert_mirrored("b")
    assert "mounted" in cli.fails("read", "shop.a", code=1)
    cli.run("table", "drop", "shop.a", "--yes")
    mirrored.sync()
    mirrored.assert_mirrored("a")


def test_a_missing_table_catches_up_when_it_returns(mirrored, cli, eventually):
    location = cli.location("shop.a")
    shutil.move(location, cli.cwd / "away")
    mirrored.sql("UPDATE a SET v = 5; UPDATE b SET v = 5")
    with mirrored.running() as diagnostics:
        eventually(lambda: not mirrored.differences("b"))
        # A batch stores its errors after its commits.
        eventually(lambda: "its Delta log is missing" in cli.run("pipeline", "status", "shop", code=None).stdout)
        (cli.cwd / "away").rename(location)
        eventually(lambda: not mirrored.differences("a"))
        assert "copying" not in diagnostics()


def test_nothing_is_written_to_an_empty_mount_point(mirrored, cli):
    lake = cli.cwd / "data/lake"
    volume = lake.rename(cli.cwd / "volume")
    lake.mkdir()
    mirrored.sql("UPDATE a SET v = 5")
    assert "that the lake is mounted" in mirrored.sync(code=1)
    assert list(lake.iterdir()) == []
    volume.rename(lake)
    assert "copying" not in mirrored.sync()
    mirrored.assert_mirrored("a", "b")


def test_a_node_resumes_a_stored_mirror_from_a_backup(db, cli, serve, eventually):
    def run_node_after(statement):
        db.sql(statement)
        db.cli = serve(data="node")
        db.cli.run("pipeline", "create", "-f", db.pipeline())
        eventually(lambda: not db.differences("t"))
        db.cli.run("pipeline", "versions", "shop", "--wait")
        events = db.cli.run("pipeline", "events", "shop").stdout
        db.cli.process.kill()
        db.cli.process.wait()
        return events

    raft = cli.cwd / "node/raft"
    create_tables(db, "t")
    run_node_after("UPDATE t SET v = 3")
    shutil.copytree(raft, cli.cwd / "backup")
    assert "resumed from" not in run_node_after("UPDATE t SET v = 4")
    shutil.rmtree(raft)
    shutil.move(cli.cwd / "backup", raft)
    assert "resumed from the checkpoint in the lake" in run_node_after("DELETE FROM t WHERE id = 1")
    assert len(db.slots()) == 1


def test_deployments_that_share_a_lake_and_a_name_stay_apart(db, cli):
    def run(directory, *command):
        return cli.run(*command, "--local", directory, "--lake", "lake").stderr

    create_tables(db, "a", "b")
    for table in "ab":
        assert "resumed" not in run(table, "mirror", "env:PG_URL", "--tables", table, "--once")
    assert len(db.slots()) == 2
    run("b", "pipeline", "drop", db.name)
    run("new", "recover")
    assert "copying" not in run("new", "mirror", "env:PG_URL", "--tables", "a", "--once")
    assert len(db.slots()) == 1


def test_recovery_does_not_copy_an_excluded_table(db, cli):
    create_tables(db, "a", "secret")
    command = ["mirror", "env:PG_URL", "--once"]
    cli.run(*command, "--exclude", "public.secret")
    lose_metadata(db)
    cli.run("recover")
    assert "excludes public.secret" in cli.fails(*command, code=2)
    assert "copying" not in cli.run(*command, "--exclude", "public.secret").stderr


def test_recovery_rejects_an_outdated_file(db, cli):
    create_tables(db, "t")
    filtered = "{name: shop.t, filter: 'v > 1'}"
    history = "{name: history, stored_as_scd_type: 2}"
    db.pipeline(f"[{filtered}, {history}]")
    db.sync()
    lose_metadata(db)
    cli.run("recover")
    db.pipeline(f"[{filtered}]")
    assert "also writes public.t to table history" in db.sync(code=2)
    db.pipeline(f"[{{name: shop.t}}, {history}]")
    assert "has another filter" in db.sync(code=2)
    db.pipeline(f"[{filtered}, {history}]")
    plan = cli.run("pipeline", "validate", "-f", "shop.yaml")
    assert "copy" not in plan.stdout + plan.stderr
    assert "copying" not in db.sync()
