"""A new partition inherits no replica identity, and the mirror must not make the database reject its updates."""

import pytest

CREATE = "CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2);"
IDENTIFY = "ALTER TABLE t2 REPLICA IDENTITY FULL;"
LOAD = "INSERT INTO t VALUES (2, 2, 'new'), (3, 2, 'old');"
CHANGE = "UPDATE t SET state = state || '!' WHERE id <> 3; DELETE FROM t WHERE id = 3;"


@pytest.fixture(autouse=True)
def table(db):
    db.sql("""
        CREATE TABLE t (id int NOT NULL, month int NOT NULL, state text) PARTITION BY LIST (month);
        CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1); ALTER TABLE t1 REPLICA IDENTITY FULL;
        INSERT INTO t VALUES (1, 1, 'new');
    """)


def streamed(db):
    """The relations whose updates are published."""
    entries = "pg_publication_rel JOIN pg_publication p ON p.oid = prpubid"
    return db.admin(f"SELECT prrelid::regclass::text FROM {entries} WHERE pubupdate ORDER BY 1").split()


@pytest.mark.parametrize("has_index", [pytest.param(False, marks=pytest.mark.core), True])
def test_a_partition_is_compared_until_it_has_an_identity(db, has_index):
    if has_index:
        db.sql("CREATE UNIQUE INDEX own ON t (id, month); ALTER TABLE t REPLICA IDENTITY USING INDEX own")
    db.sync()
    db.sql(CREATE + LOAD + CHANGE)
    assert "ALTER TABLE public.t2 REPLICA IDENTITY FULL" in db.sync()
    db.assert_mirrored("t")

    for statements in [CHANGE, CHANGE + IDENTIFY + CHANGE, "UPDATE t SET month = 3 - month"]:
        db.sql(statements)
        db.sync()
        db.assert_mirrored("t")
    assert streamed(db) == ["t1", "t2"]
    assert db.recopies() == {}


def test_a_partition_that_is_created_in_advance_needs_no_read(db):
    db.sync()
    for statements in [CREATE + IDENTIFY, LOAD + CHANGE]:
        db.sql(statements)
        db.sync()
    db.assert_mirrored("t")
    assert db.recopies() | db.comparisons() == {}


def test_rows_that_vacuum_removed_from_a_new_partition_are_removed(db):
    db.sync()
    db.sql(f"{CREATE} {IDENTIFY} {LOAD} DELETE FROM t2; VACUUM t2")
    db.admin("SELECT pg_stat_reset()")
    db.sync()
    db.assert_mirrored("t")


def test_a_partition_is_published_only_after_its_running_writers(db):
    db.sync()
    db.sql(CREATE + IDENTIFY + LOAD)
    with db.transaction(CHANGE):
        db.sync()
        assert streamed(db) == ["t1"]
    db.sync()
    assert streamed(db) == ["t1", "t2"]
    db.assert_mirrored("t")


def test_a_partition_that_loses_its_identity_is_unpublished(db):
    db.sql(CREATE + IDENTIFY + LOAD)
    db.sync()
    db.sql("ALTER TABLE t2 REPLICA IDENTITY DEFAULT")
    db.sync()
    db.sql(CHANGE)
    db.sync()
    db.assert_mirrored("t")


def test_an_append_table_continues_while_a_new_partition_has_only_inserts(db):
    db.pipeline("[{match: public.t, name: shop.t, mode: append}]")
    db.sync()
    for statements in [CREATE + LOAD, IDENTIFY + LOAD]:
        db.sql(statements)
        db.sync()
    assert db.read("t").num_rows == 5
    assert db.recopies() == {}


def test_a_table_whose_root_has_all_changes_published_is_split_without_a_read(db):
    db.sync()
    [slot] = db.slots()
    # While the role does not own a partition, the table is published as release 0.7.0 did.
    db.admin(f"""
        ALTER TABLE t1 OWNER TO postgres; ALTER PUBLICATION {slot} SET TABLE t;
        ALTER PUBLICATION {slot}_inserts DROP TABLE t;
    """)
    db.sync()
    assert streamed(db) == ["t"]
    assert db.warnings("shop.t") == ["PARTITION_IDENTITY"]

    db.admin(f"ALTER TABLE t1 OWNER TO {db.name}")
    db.sql(CREATE + IDENTIFY + LOAD + CHANGE)
    assert "copying" not in db.sync()
    db.sql(CHANGE)
    db.sync()
    db.assert_mirrored("t")
    assert streamed(db) == ["t1", "t2"]
    assert (db.comparisons(), db.warnings("shop.t")) == ({}, [])
