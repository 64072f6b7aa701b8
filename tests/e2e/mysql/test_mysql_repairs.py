"""Changes that the binlog lacks reach the mirror, without a new copy."""

import pytest
from support.mirror import writers

SHOP = """
    CREATE TABLE customers (id int PRIMARY KEY, code varchar(9) UNIQUE, referrer int,
        FOREIGN KEY (referrer) REFERENCES customers (id) ON DELETE CASCADE);
    CREATE TABLE orders (id int PRIMARY KEY, customer int,
        FOREIGN KEY (customer) REFERENCES customers (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE items (`order` int NOT NULL, line int NOT NULL, UNIQUE (`order`, line),
        FOREIGN KEY (`order`) REFERENCES orders (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE notes (id int PRIMARY KEY, `order` int, line int,
        FOREIGN KEY (`order`, line) REFERENCES items (`order`, line) ON DELETE SET NULL ON UPDATE CASCADE);
    CREATE TABLE cards (id int PRIMARY KEY, code varchar(9),
        FOREIGN KEY (code) REFERENCES customers (code) ON DELETE SET NULL ON UPDATE CASCADE);
    INSERT INTO customers VALUES (1, 'a', NULL), (2, 'b', 1), (3, 'c', 2), (4, 'd', NULL), (5, 'e', NULL);
    INSERT INTO orders SELECT id * 10, id FROM customers; INSERT INTO items SELECT id, 1 FROM orders;
    INSERT INTO notes SELECT `order`, `order`, line FROM items;
    INSERT INTO cards SELECT id, upper(code) FROM customers"""
TABLES = ["customers", "orders", "items", "notes", "cards"]


def test_cascades_of_several_levels_arrive_in_the_same_version(db):
    db.sql(SHOP)
    assert "warning[" not in db.sync()
    db.sql("""
        INSERT INTO items VALUES (30, 2); DELETE FROM customers WHERE id = 1; INSERT INTO orders VALUES (20, 5);
        UPDATE orders SET id = 41 WHERE id = 40; UPDATE customers SET id = 6, code = 'f' WHERE id = 5""")
    db.sync()
    db.assert_mirrored(*TABLES)
    assert db.recopies() == db.comparisons() == {}
    assert [len(rows) for rows in db.versions("items")] == [0, 5, 2]


@pytest.mark.core
def test_cascades_through_tables_that_are_not_mirrored_or_no_longer_have_the_key(db):
    db.sql(SHOP)
    db.pipeline(f"[{{match: '{db.name}.{{notes,cards}}', name: 'shop.{{table}}'}}]")
    db.sync()
    db.sql("DELETE FROM customers WHERE id = 2; ALTER TABLE cards DROP FOREIGN KEY cards_ibfk_1")
    db.sync()
    db.assert_mirrored("notes", "cards")
    assert db.recopies() == {}


def test_cascades_under_writes_a_schema_change_and_kills(db, eventually):
    def change(rng):
        n, m = rng.randrange(12), rng.randrange(12)
        return rng.choice([
            f"INSERT IGNORE INTO customers (id, code, referrer) VALUES ({n}, 'c{n}', nullif({m % 4}, 0))",
            f"INSERT IGNORE INTO customers (id, code) VALUES ({n}, 'c{n}')",
            f"INSERT IGNORE INTO orders (id, customer) VALUES ({n}, {m})",
            f"INSERT IGNORE INTO items VALUES ({n}, 1); INSERT IGNORE INTO notes VALUES ({m}, {n}, 1)",
            f"UPDATE IGNORE orders SET id = {m} WHERE id = {n}",
            f"DELETE FROM customers WHERE id = {n} AND {m} < 4",
        ])  # fmt: skip

    def version():
        return db.cli.json("table", "describe", "shop.items")["version"]

    db.sql(SHOP)
    db.sync()
    with writers(db.sql, change, "DO sleep(0.01)"):
        for column in ["first", "second"]:
            with db.running():
                db.sql(f"ALTER TABLE orders ADD {column}_flag int DEFAULT 1")
                before = version()
                eventually(lambda before=before: version() > before + 2)
    db.sync()
    db.assert_mirrored(*TABLES)


def test_routine_work_needs_no_new_copy(db):
    db.sql("""
        CREATE TABLE days (id int, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (to_days(day)) (
            PARTITION p1 VALUES LESS THAN (to_days('2024-01-02')),
            PARTITION p2 VALUES LESS THAN (to_days('2024-01-03')),
            PARTITION p3 VALUES LESS THAN MAXVALUE);
        CREATE TABLE regions (n int) PARTITION BY LIST (n) (PARTITION a VALUES IN (1, 2), PARTITION b VALUES IN (3));
        CREATE TABLE t (id int PRIMARY KEY, word varchar(9) CHARSET gb18030); CREATE TABLE sums (n int);
        CREATE TABLE `2024` (id int PRIMARY KEY); CREATE TABLE _t_gho LIKE t;
        INSERT INTO days VALUES (1, '2024-01-01'), (2, '2024-01-02'), (3, '2024-01-03');
        INSERT INTO regions VALUES (1), (2), (2), (3);
        INSERT INTO t VALUES (1, '订单'); INSERT INTO `2024` VALUES (1)""")
    db.sync()
    db.sql(f"""
        ALTER TABLE days DROP PARTITION p1; ALTER TABLE days TRUNCATE PARTITION p3;
        ALTER TABLE regions REORGANIZE PARTITION a INTO (PARTITION a VALUES IN (1)); TRUNCATE {db.name}.2024;
        INSERT INTO t VALUES (2, '客户😀ß'); ALTER TABLE t ADD gift bool DEFAULT 1 NOT NULL;
        ALTER TABLE t ALTER gift DROP DEFAULT;
        SET sql_mode = PAD_CHAR_TO_FULL_LENGTH; ALTER TABLE t ADD code char(5) DEFAULT 'ab'; OPTIMIZE TABLE t""")
    db.sync()
    db.assert_mirrored("days", "regions", "t")
    assert db.comparisons() == {"shop.days": "a range of it", "shop.regions": "it"}
    db.sql("SET binlog_format = STATEMENT; INSERT INTO sums SELECT count(*) FROM t")
    db.sync()
    db.assert_mirrored("days", "regions", "t", "sums")
    assert db.cli.rows("shop.2024") == []
    assert list(db.recopies()) == ["shop.sums"]
    assert "shop._t_gho" not in [table["name"] for table in db.cli.json("table", "list")]


def test_a_table_that_returns_or_is_reloaded_outside_the_binlog(db):
    create = "CREATE TABLE {0} (id int PRIMARY KEY); INSERT INTO {0} VALUES ({1});".format
    db.sql(create("t", 1) + create("brief", 1))
    db.sync()
    db.sql(f"DROP TABLE brief; DO sleep(1.1); SET sql_log_bin = 0; DROP TABLE t; {create('t', 2)}")
    db.sync()
    assert db.warnings("shop.brief") == ["SOURCE_TABLE_MISSING"]
    db.sql(create("brief", 2))
    db.sync()
    db.assert_mirrored("t", "brief")
    assert db.warnings("shop.brief") == []


def test_a_partition_without_a_key_that_is_filled_again_has_each_row_once(db):
    db.sql("""CREATE TABLE t (n int) PARTITION BY LIST (n) (PARTITION a VALUES IN (1), PARTITION b VALUES IN (2));
              INSERT INTO t VALUES (1), (1), (2)""")
    db.sync()
    db.sql("ALTER TABLE t TRUNCATE PARTITION a; INSERT INTO t VALUES (1)")
    db.sync()
    db.assert_mirrored("t")


def test_a_cascade_that_the_catalog_never_showed(db):
    db.sql("""CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE c (id int PRIMARY KEY, p int);
              CREATE TABLE g (id int PRIMARY KEY, c int, FOREIGN KEY (c) REFERENCES c (id) ON DELETE CASCADE);
              INSERT INTO p VALUES (1), (2); INSERT INTO c VALUES (1, 1), (2, 2);
              INSERT INTO g VALUES (1, 1), (2, 2)""")
    db.sync()
    db.sql("""ALTER TABLE c ADD CONSTRAINT f FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE;
              DELETE FROM p WHERE id = 1; ALTER TABLE c DROP FOREIGN KEY f""")
    db.sync()
    db.assert_mirrored("p", "c", "g")
