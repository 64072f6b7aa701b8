"""What the tests of halted tables share between PostgreSQL and MySQL."""

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2);"
RECOPY = ("pipeline", "recopy", "shop", "--table", "shop.t")
MIGRATIONS = {
    "truncated": "TRUNCATE t; {retype}; INSERT INTO t VALUES (9, 'new')",
    "truncated-later": "{retype}; TRUNCATE t; INSERT INTO t VALUES (9, 'new')",
    "narrowed": "TRUNCATE t; ALTER TABLE t DROP v; INSERT INTO t VALUES (9)",
    "replaced": "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (9, 9)",
}


def follow(db, settings):
    """Mirrors `t` with these settings, and all other tables without any."""
    source = db.pattern.replace("*", "t")
    db.pipeline(f"[{{match: '{db.pattern}', name: 'shop.{{table}}'}}, {{match: {source}, name: shop.t, {settings}}}]")


def rows(db, columns="id, v"):
    return sorted(tuple(row.values()) for row in db.cli.json("sql", f"SELECT {columns} FROM shop.t"))


def assert_halted(db, code):
    """Every run fails, and the status names the command."""
    for _ in range(2):
        assert code in db.sync(code=1)
    states = db.cli.json("pipeline", "status", "shop")["source_tables"]
    [state] = [state for state in states if state["table"] == "shop.t"]
    assert state["state"] == "failed"
    assert " ".join(RECOPY) in state["remedy"]


def assert_recopy_continues(db):
    db.cli.run(*RECOPY)
    db.sync()
    db.assert_mirrored("t")


def assert_no_migration_hides_a_truncate(db, migration, retype):
    db.sql(TABLE + "CREATE TABLE u (id int PRIMARY KEY)")
    follow(db, "on_truncate: fail")
    db.sync()
    db.sql(MIGRATIONS[migration].format(retype=retype) + "; INSERT INTO u VALUES (1)")
    assert_halted(db, "TRUNCATE_REFUSED")
    assert rows(db) == [(1, 1), (2, 2)]
    db.assert_mirrored("u")
    assert_recopy_continues(db)


def assert_a_source_that_returns_halts_its_table(db, retype):
    """Neither a type change nor a drop is a reason to stop."""
    db.sql(TABLE)
    follow(db, "on_truncate: fail")
    db.sync()
    db.sql(retype)
    db.sync()
    db.assert_mirrored("t")
    db.sql("DROP TABLE t")
    db.sync()
    db.sync()
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
    assert_halted(db, "TRUNCATE_REFUSED")
    assert rows(db) == [(1, "1"), (2, "2")]
    assert_recopy_continues(db)


def assert_a_dropped_partition_outlasts_a_migration(db, drop, retype):
    """The source `t` has the ids 1 and 2 in two partitions, and `drop` removes the first."""
    follow(db, "mode: append")
    db.sync()
    db.sql(drop)
    db.sync()
    db.sql(retype)
    assert_halted(db, "TOO_MANY_DELETES")
    assert rows(db) == [(1, 1), (2, 2)]
    assert_recopy_continues(db)


def assert_duplicate_keys_halt_the_copy(db):
    """The source is `TABLE`."""
    db.sql("INSERT INTO t VALUES (3, 2)")
    follow(db, "keys: [v]")
    assert_halted(db, "DUPLICATE_KEY")
    assert rows(db) == []
    db.sql("UPDATE t SET v = 3 WHERE id = 3")
    assert_recopy_continues(db)
