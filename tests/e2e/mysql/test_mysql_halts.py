"""A table stays stopped until a command continues it, and changes that the binlog lacks reach it or stop it."""

import pytest
from mysql_server import Database
from support import mirror_halts as halts
from support.mirror_halts import TABLE, assert_halted, assert_recopy_continues, follow, rows

RETYPE = "ALTER TABLE t MODIFY v text"
FAMILY = """CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1), (2), (3);
    CREATE TABLE t (id int PRIMARY KEY, v int, FOREIGN KEY (v) REFERENCES parents (id) ON DELETE CASCADE);
    INSERT INTO t VALUES (1, 1), (2, 2)"""


@pytest.mark.parametrize("migration", halts.MIGRATIONS)
def test_no_migration_hides_a_truncate(db, migration):
    halts.assert_no_migration_hides_a_truncate(db, migration, RETYPE)


@pytest.mark.core
def test_a_source_that_returns_halts_its_table(db):
    halts.assert_a_source_that_returns_halts_its_table(db, RETYPE)


def test_a_dropped_partition_outlasts_a_migration(db):
    db.sql("""CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY LIST (id)
        (PARTITION one VALUES IN (1), PARTITION two VALUES IN (2)); INSERT INTO t VALUES (1, 1), (2, 2)""")
    halts.assert_a_dropped_partition_outlasts_a_migration(db, "ALTER TABLE t DROP PARTITION one", RETYPE)


def test_duplicate_keys_halt_the_copy(db):
    db.sql(TABLE)
    halts.assert_duplicate_keys_halt_the_copy(db)


def test_a_table_that_ignores_truncates_follows_a_cascade(db):
    db.sql(FAMILY)
    follow(db, "on_truncate: ignore")
    db.sync()
    db.sql("DELETE FROM parents WHERE id = 1")
    db.sync()
    db.assert_mirrored("t")


def test_only_a_cascade_that_reaches_its_rows_halts_an_append_table(db):
    db.sql(FAMILY)
    follow(db, "mode: append")
    db.sync()
    db.sql("DELETE FROM parents WHERE id = 3")
    db.sync()
    db.sql("DELETE FROM parents WHERE id = 1")
    logs_cascades = not db.server.is_mariadb and db.server.version >= (9, 6)
    if logs_cascades:
        assert "APPEND_ONLY" in db.sync(code=1)
    else:
        assert_halted(db, "TABLE_DIFFERS")
    assert rows(db) == [(1, 1), (2, 2)]
    assert_recopy_continues(db)


def test_what_the_trigger_of_a_logged_statement_writes_is_found(db):
    db.sql(f"""{TABLE} CREATE TABLE orders (id int PRIMARY KEY);
        CREATE TRIGGER counted AFTER INSERT ON orders FOR EACH ROW UPDATE t SET v = v + NEW.id""")
    db.sync()
    db.sql("SET binlog_format = STATEMENT; INSERT INTO orders VALUES (10), (20)")
    db.sync()
    db.assert_mirrored("t", "orders")


def test_a_new_mirror_does_not_replace_the_rows_of_another_database_on_the_server(db, cli):
    db.sql(TABLE)
    db.sync()
    cli.run("pipeline", "drop", "shop")
    crm = Database(db.server, f"crm_{db.name}", cli)
    crm.sql(TABLE + "DELETE FROM t WHERE id = 1")
    crm.pipeline()
    assert "--replace-tables" in crm.sync(code=1)
    db.assert_mirrored("t")
