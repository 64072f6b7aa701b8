"""A table stays stopped until a command continues it, and meanwhile loses neither rows nor history."""

import pytest
from support import mirror_halts as halts
from support.mirror_halts import RECOPY, TABLE, assert_halted, assert_recopy_continues, follow, rows

RETYPE = "ALTER TABLE t ALTER v TYPE text"
PARTITIONED = """CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY LIST (id);
    CREATE TABLE t_1 PARTITION OF t FOR VALUES IN (1); CREATE TABLE t_2 PARTITION OF t FOR VALUES IN (2);
    INSERT INTO t VALUES (1, 1), (2, 2);"""


def outlast_the_log(db):
    """Writes more WAL than a failing table may retain, and checks that the mirror has released it."""
    db.sql("CREATE TABLE IF NOT EXISTS u (id serial PRIMARY KEY)")
    db.admin("INSERT INTO u DEFAULT VALUES; SELECT pg_switch_wal();\n" * 70)
    for _ in range(2):
        db.sync(code=1)
    db.assert_mirrored("u")
    retained = "SELECT pg_current_wal_lsn() - confirmed_flush_lsn FROM pg_replication_slots"
    assert int(db.admin(f"{retained} WHERE database = current_database()")) < 1 << 30


def history(db):
    return rows(db, "id, v, __END_AT IS NULL")


@pytest.mark.parametrize("migration", [pytest.param("truncated", marks=pytest.mark.core), *list(halts.MIGRATIONS)[1:]])
def test_no_migration_hides_a_truncate(db, migration):
    halts.assert_no_migration_hides_a_truncate(db, migration, RETYPE)


@pytest.mark.parametrize("is_truncated", [True, False])
def test_a_column_is_dropped_only_once_the_log_has_caught_up_with_the_catalog(db, cli, is_truncated):
    db.sql(TABLE + "CREATE TABLE u (id int PRIMARY KEY)")
    follow(db, "on_truncate: fail")
    cli.write("shop.yaml", (cli.cwd / "shop.yaml").read_text().replace("interval: 100ms", "max_events: 2"))
    db.sync()
    backlog = "".join(f"INSERT INTO u VALUES ({id});" for id in range(10))
    db.sql(backlog + "TRUNCATE t;" * is_truncated + "ALTER TABLE t DROP v; INSERT INTO t VALUES (9)")
    if is_truncated:
        assert_halted(db, "TRUNCATE_REFUSED")
        assert rows(db) == [(1, 1), (2, 2)]
        assert_recopy_continues(db)
    else:
        assert "copying" not in db.sync()
        db.assert_mirrored("t")


def test_a_source_that_returns_halts_its_table(db):
    halts.assert_a_source_that_returns_halts_its_table(db, RETYPE)


def test_a_dropped_partition_outlasts_a_migration(db):
    db.sql(PARTITIONED)
    halts.assert_a_dropped_partition_outlasts_a_migration(db, "DROP TABLE t_1", RETYPE)


def test_an_append_table_is_copied_again_until_a_migration_drops_a_partition(db, cli):
    db.sql(PARTITIONED)
    follow(db, "mode: append")
    db.sync()
    db.sql(RETYPE)
    db.sync()
    db.assert_mirrored("t")
    db.sql("DROP TABLE t_1; ALTER TABLE t ALTER v TYPE int USING v::int")
    assert_halted(db, "TOO_MANY_DELETES")
    cli.run("pipeline", "recopy", "shop")
    assert_halted(db, "TOO_MANY_DELETES")
    assert rows(db) == [(1, "1"), (2, "2")]


def test_clean_keeps_a_retired_append_table(db, cli):
    db.sql(TABLE)
    follow(db, "mode: append")
    db.sync()
    db.sql("DROP TABLE t")
    db.sync()
    cli.run("pipeline", "clean", "shop", "--yes")
    assert rows(db) == [(1, 1), (2, 2)]


def test_an_unlogged_delete_halts_an_append_table(db, cli, eventually):
    db.sql("CREATE TABLE t (id int, v int); INSERT INTO t VALUES (1, 1), (2, 2)")
    follow(db, "mode: append")
    assert "NO_REPLICA_IDENTITY" in db.sync()
    cli.run("table", "acknowledge", "shop.t")
    db.sql("DELETE FROM t WHERE id = 1")
    eventually(lambda: "TABLE_DIFFERS" in db.sync(code=None))
    assert_halted(db, "TABLE_DIFFERS")
    assert_recopy_continues(db)


def test_duplicate_keys_halt_the_copy(db):
    db.sql(TABLE + "ALTER TABLE t REPLICA IDENTITY FULL")
    halts.assert_duplicate_keys_halt_the_copy(db)


def test_a_history_that_continues_has_the_changes_of_its_halt(db, cli):
    db.sql(TABLE)
    follow(db, "on_truncate: fail, stored_as_scd_type: 2")
    db.sync()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (1, 3); UPDATE t SET v = 4")
    assert_halted(db, "TRUNCATE_REFUSED")
    cli.run(*RECOPY)
    assert "HISTORY_GAP" not in db.sync()
    assert history(db) == [(1, 1, False), (1, 3, False), (1, 4, True), (2, 2, False)]
    db.sql("TRUNCATE t")
    assert_halted(db, "TRUNCATE_REFUSED")


def test_a_halted_table_releases_the_log_and_keeps_its_rows(db):
    db.sql(TABLE)
    follow(db, "on_truncate: fail")
    db.sync()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (3, 3)")
    outlast_the_log(db)
    db.sql(RETYPE)
    assert_halted(db, "TRUNCATE_REFUSED")
    assert rows(db) == [(1, 1), (2, 2)]
    assert_recopy_continues(db)


def test_parked_changes_are_masked_erasable_and_replayed(db, cli):
    cli.env["MASK"] = "sixteen bytes or more"
    db.sql("""CREATE TABLE t (id int PRIMARY KEY, v int, email text, day date, bytes bytea, amount numeric(30, 10),
        at timestamptz, ratio float8, tags text[]); INSERT INTO t VALUES (1, 1, 'ann@example.com'), (2, 2, 'bob')""")
    settings = "stored_as_scd_type: 2, mask: {email: hash}, mask_secret: 'env:MASK'"
    settings += ", rejects_retention: 1s, max_rejects: 0"
    follow(db, settings)
    db.sync()
    db.sql("""UPDATE t SET v = 3, day = '20231-01-05' WHERE id = 1; UPDATE t SET v = 30 WHERE id = 2;
        UPDATE t SET v = 4, day = '2023-01-05', bytes = '\\x00ff', amount = 12345678901234567890.0123456789,
        at = '2023-01-05 01:02:03.456789Z', ratio = 'NaN', tags = ARRAY[U&'\\FFFD', NULL] WHERE id = 1""")
    outlast_the_log(db)
    assert_halted(db, "INVALID_VALUE")
    db.sql("INSERT INTO t VALUES (5, 5)")
    db.sync(code=1)
    parked = cli.json("rejects", "shop.t")
    assert [reject["reason"] for reject in parked] == ["PARKED"] * 4
    assert "example.com" not in str(parked)
    assert history(db) == [(1, 1, True), (2, 2, True)]

    cli.run("erase", "shop.t", "--key", 2)
    follow(db, f"{settings}, on_unrepresentable: 'null'")
    assert "copying" not in db.sync()
    assert history(db) == [(1, 1, False), (1, 3, False), (1, 4, True), (5, 5, True)]
    assert cli.json("sql", "SELECT count(DISTINCT email) AS n FROM shop.t") == [{"n": 1}]
    assert cli.json("pipeline", "verify", "shop", "--table", "shop.t")[0]["equal"] == 2
    assert cli.json("rejects", "shop.t") == []


@pytest.mark.parametrize("keeps_rows", [True, False])
def test_an_append_table_replays_or_discards_its_parked_changes(db, cli, keeps_rows):
    db.sql(TABLE)
    follow(db, "mode: append")
    db.sync()
    db.sql("BEGIN; INSERT INTO t VALUES (3, 3); TRUNCATE t; COMMIT; INSERT INTO t VALUES (4, 4)")
    outlast_the_log(db)
    assert rows(db) == [(1, 1), (2, 2)]
    if keeps_rows:
        follow(db, "mode: append, on_truncate: ignore")
        db.sync()
        assert rows(db) == [(1, 1), (2, 2), (3, 3), (4, 4)]
    else:
        assert_recopy_continues(db)
    assert cli.json("rejects", "shop.t") == []


@pytest.mark.parametrize("settings", ["stored_as_scd_type: 1", "mode: append"])
def test_a_renamed_tenant_has_its_rows_once_in_every_version(db, settings):
    db.sql("".join(f"CREATE SCHEMA {tenant}; {TABLE.replace(' t ', f' {tenant}.t ')}" for tenant in ("s_a", "s_b")))
    db.pipeline(f"[{{match: 's_*.t', name: shop.t, {settings}}}]")
    db.sync()
    for key, (old, new) in enumerate([("s_b", "s_c"), ("s_c", "s_b")], 3):
        db.sql(f"ALTER SCHEMA {old} RENAME TO {new}; INSERT INTO {new}.t VALUES ({key}, 0)")
        db.sync()
        db.assert_merged("t", "s_a.t", f"{new}.t")
        assert len(rows(db)) == key + 2
    assert all(len({row["_source_table"] for row in version}) <= 2 for version in db.versions("t"))


@pytest.mark.parametrize("settings", ["on_truncate: fail", "on_truncate: ignore", "mode: append"])
def test_a_rename_does_not_remove_the_rows_that_a_tenant_has_lost(db, cli, settings):
    db.sql("".join(f"CREATE SCHEMA {tenant}; {TABLE.replace(' t ', f' {tenant}.t ')}" for tenant in ("s_a", "s_b")))
    db.pipeline(f"[{{match: 's_*.t', name: shop.t, {settings}}}]")
    db.sync()
    db.sql("TRUNCATE s_b.t; INSERT INTO s_b.t VALUES (3, 3)")
    db.sync(code=None)
    before = rows(db)
    db.sql("ALTER SCHEMA s_b RENAME TO s_c")
    error = db.sync(code=1)
    assert rows(db) == before
    if "ignore" in settings:
        cli.run("sql", error.partition("save those rows, and run: ")[2].splitlines()[0])
    else:
        assert "--table shop.t --source s_b.t`" in error
        cli.run(*RECOPY, "--source", "s_b.t")
    db.sync()
    db.assert_merged("t", "s_a.t", "s_c.t")


def test_an_archive_takes_the_rows_of_a_partition_that_their_transaction_created(db):
    db.sql("""CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY LIST (id);
        CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1); INSERT INTO t VALUES (1, 1)""")
    follow(db, "mode: append")
    db.sync()
    db.sql("DROP TABLE t1")
    db.sync()
    db.sql("BEGIN; CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2, 2); COMMIT")
    db.sync()
    assert rows(db) == [(1, 1), (2, 2)]


def test_a_history_parks_a_number_that_no_decimal_holds(db, cli):
    db.sql(TABLE.replace("v int", "v numeric"))
    follow(db, "stored_as_scd_type: 2")
    db.sync()
    db.sql("".join(f"UPDATE t SET v = '{value}' WHERE id = 1;" for value in (3, "NaN", 4)))
    outlast_the_log(db)
    assert_halted(db, "INVALID_VALUE")
    cli.run(*RECOPY)
    assert "HISTORY_GAP" not in db.sync()
    assert [value for key, value in rows(db) if key == 1] == ["1", "3", "4", "NaN"]


@pytest.mark.core
def test_an_archive_continues_through_a_wider_type_and_a_new_partition(db):
    db.sql(PARTITIONED)
    follow(db, "mode: append")
    db.sync()
    db.sql("DROP TABLE t_1")
    db.sync()
    db.sql("ALTER TABLE t ALTER v TYPE bigint; CREATE TABLE t_3 (LIKE t INCLUDING ALL); INSERT INTO t_3 VALUES (3, 3)")
    db.sql("ALTER TABLE t ATTACH PARTITION t_3 FOR VALUES IN (3, 4); INSERT INTO t VALUES (4, 5000000000)")
    for _ in range(2):
        db.sync()
        assert rows(db) == [(1, 1), (2, 2), (3, 3), (4, 5000000000)]


def test_a_delete_that_was_rolled_back_does_not_halt_an_append_table(db, cli, eventually):
    db.sql("CREATE TABLE t (id int, v int); INSERT INTO t VALUES (1, 1), (1, 1), (2, 2)")
    follow(db, "mode: append")
    db.sync()
    cli.run("table", "acknowledge", "shop.t")
    db.sql("BEGIN; DELETE FROM t; ROLLBACK; INSERT INTO t VALUES (1, 1)")
    eventually(lambda: "comparing it with the source" in db.sync())
    db.sql("INSERT INTO t VALUES (3, 3)")
    db.sync()
    db.assert_mirrored("t")


@pytest.mark.parametrize(
    ("settings", "loss"), [("mode: append", "DROP TABLE t_1"), ("on_truncate: fail", "TRUNCATE t")]
)
def test_a_recopy_after_a_lost_slot_keeps_the_guards(db, cli, settings, loss):
    db.sql(PARTITIONED)
    follow(db, settings)
    db.sync()
    db.admin(f"{loss}; SELECT pg_drop_replication_slot('{db.slots()[0]}')")
    assert "tidegate pipeline recopy shop" in db.sync(code=1)
    cli.run("pipeline", "recopy", "shop")
    if "fail" in settings:
        assert_halted(db, "TRUNCATE_REFUSED")
    else:
        db.sync()
    assert rows(db) == [(1, 1), (2, 2)]
    assert_recopy_continues(db)
