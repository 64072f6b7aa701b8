"""Every table equals the database after a concurrent workload and faults."""

import shutil
import threading
import time

import pytest
from mysql_server import Server
from mysql_types import COLUMNS, LENIENT, row
from support.large_copy import assert_exact_under_writes_and_kills
from support.mirror import writers

KEYED, BAGS, PARTED = [f"k{n}" for n in range(40)], [f"b{n}" for n in range(5)], [f"p{n}" for n in range(4)]
TABLES = [*KEYED, *BAGS, *PARTED, "typed"]
TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)"


def create_tables(db):
    columns, values = "n int, body text", ", ".join(f"({2 * n}, {n}, repeat('{n}', 50))" for n in range(100))
    statements = [f"CREATE TABLE {t} (id int PRIMARY KEY, {columns})" for t in KEYED]
    statements += [f"CREATE TABLE {t} (id int, {columns})" for t in BAGS]
    statements += [f"CREATE TABLE {t} (id int PRIMARY KEY, {columns}) PARTITION BY KEY () PARTITIONS 2" for t in PARTED]
    statements += [f"INSERT INTO {t} VALUES {values}" for t in TABLES[:-1]]
    db.sql(";".join([*statements, f"CREATE TABLE typed (id int PRIMARY KEY, {COLUMNS})"]))


def change(rng):
    # Half of the changes go to a few tables, so that their rows collide.
    t = rng.choice(rng.choice([TABLES[:-1], [KEYED[0], KEYED[1], BAGS[0], PARTED[0]]]))
    key, other = rng.randrange(200), rng.randrange(200)
    return rng.choice(
        [
            f"INSERT IGNORE INTO {t} (id, n, body) VALUES ({key}, 0, '{other}')",
            f"UPDATE {t} SET n = n + 1 WHERE id BETWEEN {key} AND {key + 5}",
            f"UPDATE IGNORE {t} SET id = {other} WHERE id = {key}",
            f"DELETE FROM {t} WHERE id = {key}",
            f"REPLACE INTO typed VALUES {row(key, other)}",
        ]
    )


def schema_change(rng):
    t, column, other = rng.choice(rng.choice([TABLES[:-1], KEYED[:3]])), *rng.sample("xyz", 2)
    return rng.choice(
        [
            f"ALTER TABLE {t} ADD {column} int DEFAULT {rng.randrange(9)}; UPDATE {t} SET {column} = id WHERE id < 20",
            f"ALTER TABLE {t} ADD {column} int DEFAULT (id + 1) FIRST",
            f"ALTER TABLE {t} DROP {column}",
            f"ALTER TABLE {t} RENAME COLUMN {column} TO {other}",
            f"ALTER TABLE {t} MODIFY n {rng.choice(['tinyint', 'int', 'bigint'])}",
            f"ALTER TABLE {t} MODIFY id bigint NOT NULL",
            f"SET binlog_transaction_compression = ON; OPTIMIZE TABLE {t}",
            f"TRUNCATE {t}",
        ]
    )


def workload(db):
    return writers(lambda script: db.sql(f"{LENIENT};\n{script}", "--force"), change, "DO sleep(0.01)", schema_change)


def test_kills_and_restarts_under_a_workload(own_db):
    db = own_db
    tables = "[{match: shop.*, name: 'shop.{table}'}, {match: typed, name: history, stored_as_scd_type: 2}]"
    create_tables(db)
    db.pipeline(tables, "{interval: 200ms, max_events: 60}")
    with workload(db):
        db.kill_and_restart(7)
    db.pipeline(tables)
    db.sync()
    db.assert_mirrored(*TABLES)
    assert db.differences("typed", "SELECT * EXCEPT (__START_AT, __END_AT) FROM history WHERE __END_AT IS NULL") == []
    assert int(db.sql("SELECT count(*) FROM typed")) > 0


def test_another_node_takes_over_from_a_killed_or_frozen_owner(db, serve, free_port, eventually):
    create_tables(db)
    with workload(db):
        db.fail_over(serve, free_port, eventually)
    for table in TABLES:
        eventually(lambda table=table: db.differences(table) == [], 300)


def test_a_large_copy_is_exact_under_writes_and_kills(db, eventually) -> None:
    numbers = "WITH RECURSIVE s(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM s WHERE n < 599)"
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
    db.sql(f"INSERT INTO t {numbers} SELECT 2 * (a.n * 600 + b.n), b.n FROM s a, s b")
    assert_exact_under_writes_and_kills(
        db, eventually, 360_000, lambda script: db.sql(script, "--force"), "DO sleep(0.01)"
    )


def test_a_copy_resumes_after_a_kill(db, eventually):
    db.sql(f"{TABLE}, " + ", ".join(f"({n}, 0)" for n in range(2, 9000)))
    db.pipeline(trigger="{max_events: 10}")
    with db.running() as diagnostics:
        eventually(lambda: "copied 30 " in diagnostics())
    db.sql("UPDATE t SET id = -id WHERE id % 7 = 0; UPDATE t SET id = 20000 WHERE id = 1; DELETE FROM t WHERE id = 2")
    db.pipeline()
    assert "resuming the copy" in db.sync()
    db.assert_mirrored("t")


def test_a_transaction_may_exceed_memory(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, body text)")
    db.sync()
    depth = "max_recursive_iterations" if db.server.is_mariadb else "cte_max_recursion_depth"
    numbers = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 400000)"
    db.sql(
        f"{db.server.compression}; SET {depth} = 400000;"
        f"INSERT INTO t {numbers} SELECT n, repeat(n % 10, 2000) FROM numbers"
    )
    assert db.peak_bytes_of_sync(memory="64MiB") < 600 << 20
    totals = "SELECT count(*) AS n, sum(length(body)) AS bytes FROM shop.t"
    assert db.cli.json("sql", totals) == [{"n": 400_000, "bytes": 800_000_000}]


def test_a_copy_misses_no_commit_that_is_logged_before_it_is_visible(own_db):
    db = own_db
    if db.server.is_mariadb:
        db.sql(f"{TABLE}; SET GLOBAL binlog_commit_wait_count = 10, GLOBAL binlog_commit_wait_usec = 1000000")
    else:
        db.sql(f"{TABLE}; SET GLOBAL binlog_group_commit_sync_delay = 1000000")
    writer = threading.Thread(target=db.sql, args=["".join(f"INSERT INTO t VALUES ({n}, 0);" for n in range(2, 7))])
    writer.start()
    db.sync()
    writer.join()
    db.sync()
    db.assert_mirrored("t")


def test_a_purged_binlog_is_an_error_until_the_tables_are_copied_again(db, eventually):
    if not db.server.has_gtids:
        pytest.skip("test_mysql_defaults.py purges a binlog without GTIDs")

    def purge():
        db.sql("FLUSH BINARY LOGS")
        db.sql(f"PURGE BINARY LOGS TO '{db.sql('SHOW BINARY LOG STATUS').split()[0]}'")
        return db.sql("SELECT @@gtid_executed = @@gtid_purged") == "1"

    db.sql(TABLE)
    db.sync()
    db.sql("UPDATE t SET v = 2")
    db.sync()
    eventually(purge)
    db.sync()
    db.sql("DELETE FROM t; INSERT INTO t VALUES (3, 3)")
    eventually(purge)
    error = db.sync(code=1)
    assert "EXPIRED" in error and "tidegate pipeline recopy shop" in error
    db.cli.run("pipeline", "recopy", "shop")
    db.sync()
    db.assert_mirrored("t")


def test_a_failover_continues_unless_it_lost_commits(own_db, tmp_path):
    db, primary = own_db, own_db.server
    (tmp_path / "replica").mkdir()
    if not primary.has_gtids:
        pytest.skip("a failover continues only with GTIDs")
    replica = Server(tmp_path / "replica", server_id=2)

    def switch(server):
        db.server, db.cli.env["MYSQL_URL"] = server, db.url.replace(str(primary.port), str(server.port))

    try:
        source = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_AUTO_POSITION = 1"
        replica.sql(f"CHANGE REPLICATION SOURCE TO {source}; START REPLICA USER = 'root'")
        db.sql(TABLE)
        db.sync()
        db.sql("INSERT INTO t VALUES (2, 2)")
        db.sync()
        executed = db.sql("INSERT INTO t VALUES (3, 3); SELECT @@gtid_executed")
        assert replica.sql(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 60); STOP REPLICA") == "0"
        switch(replica)
        db.sql("INSERT INTO t VALUES (4, 4)")
        assert "copying" not in db.sync()
        db.assert_mirrored("t")
        switch(primary)
        db.sql("INSERT INTO t VALUES (5, 5); INSERT INTO t VALUES (6, 6)")
        assert "SOURCE_RESET" in db.sync(code=1)
        db.cli.run("pipeline", "recopy", "shop")
        db.sync()
        db.assert_mirrored("t")
    finally:
        replica.close()


def test_another_server_with_a_longer_binlog_is_an_error(db, own_db):
    for each in (db, own_db):
        each.server.sql(f"CREATE DATABASE same; USE same; {TABLE}")
    own_db.server.sql("FLUSH BINARY LOGS;" * 20 + "UPDATE same.t SET v = v + 1;" * 20)
    db.pipeline("[{match: same.t, name: shop.t}]")
    db.cli.env["MYSQL_URL"] = db.server.url("same")
    db.server.sql("UPDATE same.t SET v = 0")
    db.sync()
    db.server.sql("UPDATE same.t SET v = -1")
    db.sync()
    db.cli.env["MYSQL_URL"] = own_db.server.url("same")
    assert "SOURCE_RESET" in db.sync(code=1)


def test_a_restored_server_that_reuses_gtids_is_an_error(own_db, tmp_path):
    db = own_db
    db.sql(TABLE)
    db.sync()
    db.server.stop(crash=False)
    shutil.copytree(db.server.data, tmp_path / "snapshot")
    db.server.start()
    db.sql("INSERT INTO t VALUES (2, 2)")
    db.sync()
    db.server.close()
    (tmp_path / "snapshot").rename(db.server.data)
    db.server.start()
    # MariaDB records commit times in whole seconds, and restarts faster than that.
    time.sleep(1)
    db.sql("INSERT INTO t VALUES (3, 3); INSERT INTO t VALUES (4, 4)")
    assert "SOURCE_RESET" in db.sync(code=1)


def test_a_copy_from_one_snapshot_yields_to_a_schema_change(db, eventually):
    db.sql("CREATE TABLE t (body text); INSERT INTO t VALUES (repeat('x', 1000));" + "INSERT t SELECT * FROM t;" * 15)
    db.pipeline(trigger="{max_events: 10}")
    with db.running() as diagnostics:
        eventually(lambda: "copied 10 " in diagnostics())
        db.sql("SET lock_wait_timeout = 30; ALTER TABLE t ADD n int")
        eventually(lambda: "blocked a schema change" in diagnostics())
    db.pipeline()
    db.sync()
    db.assert_mirrored("t")


def test_a_copy_from_one_snapshot_starts_among_overlapping_writers(db):
    db.sql("CREATE TABLE t (v int)")
    with writers(db.sql, lambda rng: f"INSERT INTO t VALUES ({rng.randrange(9)})", "DO sleep(0.1 + rand() / 10)"):
        db.sync()
    db.sync()
    db.assert_mirrored("t")
