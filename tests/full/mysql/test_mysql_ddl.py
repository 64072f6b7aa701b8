"""After any schema change a table equals its source, by a shortcut or by a new copy."""

COLUMNS = "id int PRIMARY KEY, a int, b varchar(9), e enum('x','y'), d decimal(5,2)"
SHORTCUTS = [
    "ADD c int",
    "ADD c int NOT NULL AFTER id",
    "ADD c varchar(9) NOT NULL DEFAULT 'é''s', ADD f bit(1) DEFAULT 1, ADD g decimal(4,1) DEFAULT -1.5",
    "ADD (c date DEFAULT '2024-02-29', f datetime(3) DEFAULT '2024-01-01 01:02:03.5', g time(1) DEFAULT '-1:02:03')",
    "RENAME COLUMN a TO c",
    "CHANGE a c int FIRST",
    "DROP a, ADD c int DEFAULT 3",
    "MODIFY b text, MODIFY e enum('x','y','z')",
    "ADD INDEX (a), ALTER a SET DEFAULT 4",
    "ADD c int DEFAULT 1; ALTER TABLE {t} ALTER c SET DEFAULT 2",
    "PARTITION BY HASH (id) PARTITIONS 2; ALTER TABLE {t} TRUNCATE PARTITION p0",
]
COPIES = [
    "ADD c int DEFAULT (id + 1)",
    "ADD c datetime(6) DEFAULT CURRENT_TIMESTAMP(6)",
    "ADD c varchar(9) DEFAULT 'why?'",
    "FORCE; SET time_zone = '+05:00'; ALTER TABLE {t} ADD c timestamp DEFAULT '2020-01-01 00:00:00'",
    "ADD c int AS (a + 1)",
    "DROP a; ALTER TABLE {t} ADD a int",
    "MODIFY a tinyint; ALTER TABLE {t} MODIFY a int",
    "MODIFY a int NOT NULL",
    "MODIFY a varchar(9)",
    "MODIFY b varchar(2)",
    "MODIFY e enum('y','x')",
    "MODIFY d decimal(5,1)",
    "MODIFY d decimal(9,2)",
    "MODIFY id bigint",
    "DROP PRIMARY KEY",
]


def test_each_change_is_a_shortcut_or_a_new_copy(db):
    changes = {f"s{n}": own for n, own in enumerate(SHORTCUTS)} | {f"c{n}": own for n, own in enumerate(COPIES)}

    def insert(table, key):
        return f"INSERT INTO {table} VALUES ({key}, 1000, 'abcdef', 'y', 1.25), ({key + 1}, NULL, NULL, NULL, NULL);"

    db.sql("".join(f"CREATE TABLE {t} ({COLUMNS}); {insert(t, 1)}" for t in changes))
    db.sync()
    for t, change in changes.items():
        db.sql(f"SET sql_mode = ''; {insert(t, 3)} ALTER TABLE {t} {change.format(t=t)}; INSERT {t} (id) VALUES (9)")
    db.sync()
    db.assert_mirrored(*changes)
    assert sorted(db.recopies()) == sorted(f"shop.{t}" for t in changes if t.startswith("c"))


def test_tables_are_swapped_created_and_dropped(db):
    db.sql("".join(f"CREATE TABLE {t} (id int PRIMARY KEY); INSERT INTO {t} VALUES (1);" for t in ["t", "u", "gone"]))
    db.sync()
    db.sql(
        "CREATE TABLE _t_gho LIKE t; INSERT INTO _t_gho VALUES (2); RENAME TABLE t TO _t_del, _t_gho TO t;"
        "DROP TABLE u, _t_del; CREATE TABLE u (id int PRIMARY KEY) AS SELECT 3 AS id; CREATE TABLE fresh LIKE u;"
        "INSERT INTO gone VALUES (4); DROP TABLE gone"
    )
    db.sync()
    db.assert_mirrored("t", "u", "fresh")
    assert db.cli.rows("shop.gone") == [{"id": 1}, {"id": 4}]
    assert "SOURCE_TABLE_MISSING" in db.warnings("shop.gone")


def test_a_change_that_was_not_logged_causes_a_new_copy(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    db.sync()
    db.sql("SET sql_log_bin = 0; ALTER TABLE t ADD v int DEFAULT 1")
    db.sync()
    db.assert_mirrored("t")
    assert "without a statement" in db.recopies()["shop.t"]


def test_a_failing_table_catches_up_over_a_schema_change(db):
    def limit(key):
        expectation = f"{{name: small, expect: 'id < {key}', on_violation: fail}}"
        db.pipeline(f"[{{match: {db.pattern}, name: 'shop.{{table}}', expectations: [{expectation}]}}]")

    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE u LIKE t; INSERT INTO t VALUES (1, 1)")
    limit(5)
    db.sync()
    db.sql("INSERT INTO t VALUES (7, 7); ALTER TABLE t RENAME COLUMN v TO w; INSERT INTO u VALUES (1, 1)")
    db.sync(code=1)
    db.sql("INSERT INTO t VALUES (2, 2); INSERT INTO u VALUES (2, 2)")
    db.sync(code=1)
    db.assert_mirrored("u")
    limit(9)
    db.sync()
    db.assert_mirrored("t", "u")
    assert db.recopies() == {}
