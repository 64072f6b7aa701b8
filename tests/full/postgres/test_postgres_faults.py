"""Every table equals the database after a concurrent workload and faults."""

import shutil
import threading

import pytest
from postgres_server import Database, Server
from postgres_types import COLUMNS, SETUP, rows
from support.large_copy import assert_exact_under_writes_and_kills
from support.mirror import writers

KEYED, BAGS, PARTED = [f"k{n}" for n in range(40)], [f"b{n}" for n in range(5)], [f"p{n}" for n in range(4)]
TABLES = [*KEYED, *BAGS, *PARTED, "typed"]
TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)"


@pytest.fixture
def db(tmp_path, cli):
    server = Server(tmp_path)
    database = Database(server, "shop", cli)
    database.sql(SETUP)
    yield database
    server.close()


def create_tables(db):
    columns, statements = "n int, body text", []
    statements += [f"CREATE TABLE {t} (id int PRIMARY KEY, {columns})" for t in KEYED]
    statements += [f"CREATE TABLE {t} (id int, {columns}); ALTER TABLE {t} REPLICA IDENTITY FULL" for t in BAGS]
    for t in PARTED:
        statements.append(f"CREATE TABLE {t} (id int PRIMARY KEY, {columns}) PARTITION BY HASH (id)")
        statements += [
            f"CREATE TABLE {t}_{n} PARTITION OF {t} FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in (0, 1)
        ]
    statements += [f"INSERT INTO {t} SELECT 2 * n, n, large(n) FROM generate_series(1, 100) n" for t in TABLES[:-1]]
    db.sql(";".join([*statements, f"CREATE TABLE typed (id int PRIMARY KEY, {COLUMNS})"]))


def change(rng):
    # Half of the changes go to a few tables, so that their rows collide.
    t = rng.choice(rng.choice([TABLES[:-1], [KEYED[0], KEYED[1], BAGS[0], PARTED[0]]]))
    key, other = rng.randrange(200), rng.randrange(200)
    return rng.choice(
        [
            f"INSERT INTO {t} (id, n, body) VALUES ({key}, 0, large({other})) ON CONFLICT DO NOTHING",
            f"UPDATE {t} SET n = n + 1 WHERE id BETWEEN {key} AND {key + 5}",
            f"UPDATE {t} SET body = large({other}) WHERE id = {key}",
            f"UPDATE {t} SET id = {other} WHERE id = {key} AND NOT EXISTS (SELECT FROM {t} WHERE id = {other})",
            f"DELETE FROM {t} WHERE id = {key}",
            f"DELETE FROM typed WHERE id = {key}; INSERT INTO typed VALUES {rows(other)} ON CONFLICT DO NOTHING",
        ]
    )


def schema_change(rng):
    t, column, other = rng.choice(rng.choice([TABLES[:-1], KEYED[:3]])), *rng.sample("xyz", 2)
    return rng.choice(
        [
            f"ALTER TABLE {t} ADD {column} int DEFAULT {rng.randrange(9)}; UPDATE {t} SET {column} = id WHERE id < 20",
            f"ALTER TABLE {t} ADD {column} float8 DEFAULT random()",
            f"ALTER TABLE {t} DROP {column}",
            f"ALTER TABLE {t} RENAME {column} TO {other}",
            f"ALTER TABLE {t} ALTER n TYPE bigint USING n + 1",
            f"ALTER TABLE {t} ALTER id TYPE bigint",
            f"VACUUM FULL {t}",
            f"TRUNCATE {t}",
        ]
    )


def workload(db, alters=True):
    def run(script):
        db.sql("\n\\set ON_ERROR_STOP off\n" + script)

    return writers(run, change, "SELECT pg_sleep(0.01)", schema_change if alters else None)


def test_kills_and_restarts_under_a_workload(db):
    create_tables(db)
    db.pipeline(
        "[{match: public.*, name: 'shop.{table}'}, {match: typed, name: history, stored_as_scd_type: 2}]",
        "{interval: 200ms, max_events: 60}",
    )
    with workload(db):
        db.kill_and_restart(8)
        db.pipeline("[{match: public.*, name: 'shop.{table}'}, {match: typed, name: history, stored_as_scd_type: 2}]")
    db.sync()
    db.assert_mirrored(*TABLES)
    assert db.differences("typed", "SELECT * EXCEPT (__START_AT, __END_AT) FROM history WHERE __END_AT IS NULL") == []
    assert int(db.sql("SELECT count(*) FROM typed")) > 0


def test_a_large_copy_is_exact_under_writes_and_kills(db, eventually) -> None:
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
    db.sql("INSERT INTO t SELECT 2 * n, n FROM generate_series(1, 1440000) n")

    def run(script: str) -> None:
        db.sql("\n\\set ON_ERROR_STOP off\n" + script)

    assert_exact_under_writes_and_kills(db, eventually, 1_440_000, run, "SELECT pg_sleep(0.01)")


def test_verify_allows_for_changes_in_flight(db, eventually):
    create_tables(db)
    db.pipeline("[{match: 'public.{k0,k1,b0,p0,typed}', name: 'shop.{table}'}]", "{interval: 1s}")
    db.sync()
    with db.running() as diagnostics, workload(db, alters=False):
        eventually(lambda: "committed" in diagnostics())
        for _ in range(3):
            assert [line["status"] for line in db.cli.json("pipeline", "verify", "shop")] == ["equal"] * 5


def test_a_copy_waits_for_a_commit_that_is_logged_but_not_visible(db, eventually):
    db.sql(TABLE)
    db.sync()
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.t")
    db.admin("ALTER SYSTEM SET synchronous_standby_names = absent; SELECT pg_reload_conf()")
    eventually(lambda: db.admin("SHOW synchronous_standby_names") == "absent")
    writer = threading.Thread(target=db.sql, args=["UPDATE t SET v = 2"])
    writer.start()
    eventually(lambda: db.admin("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
    with db.running() as diagnostics:
        eventually(lambda: "waits for open transactions" in diagnostics())
        db.admin("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
        writer.join()
        eventually(lambda: "copied all" in diagnostics())
    db.sync()
    db.assert_mirrored("t")


def test_a_transaction_may_exceed_memory(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, body text)")
    db.sync()
    db.sql("INSERT INTO t SELECT n, repeat(md5(n::text), 50) FROM generate_series(1, 600000) n")
    assert db.peak_bytes_of_sync(memory="64MiB") < 700 << 20
    totals = "SELECT count(*) AS n, sum(length(body)) AS bytes FROM shop.t"
    assert db.cli.json("sql", totals) == [{"n": 600_000, "bytes": 960_000_000}]


def test_an_invalidated_slot_is_an_error(db):
    db.sql(TABLE)
    db.sync()
    db.admin("ALTER SYSTEM SET max_slot_wal_keep_size = 0; SELECT pg_reload_conf()")
    db.admin("UPDATE t SET v = v + 1; SELECT pg_switch_wal(); CHECKPOINT;" * 3)
    assert "was invalidated" in db.sync(code=1)


def test_a_failover_that_lost_commits_is_an_error_until_the_tables_are_copied_again(db, tmp_path):
    db.sql(TABLE)
    db.sync()
    (tmp_path / "standby").mkdir()
    primary, standby = db.server, Server(tmp_path / "standby", primary=db.server)
    try:
        standby.sql("SELECT pg_promote()")
        db.sql("INSERT INTO t VALUES (2, 2)")
        db.sync()
        db.server, db.cli.env["PG_URL"] = standby, db.url.replace(str(primary.port), str(standby.port))
        db.sql("INSERT INTO t SELECT n, 3 FROM generate_series(3, 10000) n")
        assert "SOURCE_RESET" in db.sync(code=1)
        db.cli.run("pipeline", "recopy", "shop")
        db.sync()
        db.assert_mirrored("t")
    finally:
        standby.close()


def test_another_node_takes_over_from_a_killed_or_frozen_owner(db, serve, free_port, eventually):
    create_tables(db)
    with workload(db):
        db.fail_over(serve, free_port, eventually)
    for table in TABLES:
        eventually(lambda table=table: db.differences(table) == [], 300)
    assert len(db.slots()) == 1


@pytest.mark.parametrize("lost", ["INSERT INTO t VALUES (2, 2)", "CREATE VIEW unmirrored AS SELECT 1"])
def test_a_server_that_was_restored_from_a_disk_snapshot_is_an_error(db, tmp_path, lost):
    db.sql(TABLE)
    db.sync()
    db.server.stop(crash=False)
    shutil.copytree(db.server.data, tmp_path / "snapshot")
    db.server.start()
    db.sql(lost)
    db.sync()
    db.server.close()
    (tmp_path / "snapshot").rename(db.server.data)
    db.server.start()
    db.sql("INSERT INTO t VALUES (3, 3); INSERT INTO t SELECT n, 4 FROM generate_series(4, 10000) n")
    assert "SOURCE_RESET" in db.sync(code=1)


def test_a_copy_from_one_snapshot_yields_to_a_schema_change(db, eventually):
    db.sql("CREATE TABLE t AS SELECT repeat('x', 1000) AS body FROM generate_series(1, 30000)")
    db.pipeline(trigger="{max_events: 10}")
    with db.running() as diagnostics:
        eventually(lambda: "copied 10 " in diagnostics())
        db.sql("SET lock_timeout = '20s'; ALTER TABLE t ADD n int")
        eventually(lambda: "blocked a schema change" in diagnostics())
    db.pipeline()
    db.sync()
    db.assert_mirrored("t")
