"""What only MariaDB has. Its binlog is compressed here."""

ADDRESSES = ["::", "::1", "1::", "::1.2.3.4", "::ffff:1.2.3.4", "1:0:2:3:4:5:6:7", "1:0:0:2:0:0:3:4", "1:2:3:4:5:6:7:8"]
UUIDS = ["123e4567-e89b-12d3-a456-426655440000", "f47ac10b-58cc-4372-a567-0e02b2c3d479", "0" * 32]


def test_its_types_are_the_same_in_the_copy_and_in_the_binlog(db):
    db.sql("""
        CREATE SEQUENCE numbers; CREATE TABLE keyed (id uuid PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY DEFAULT nextval(numbers), u uuid, a inet6, b inet4, j json,
            long_text text UNIQUE, c text CHARSET latin1 COMPRESSED, d varbinary(400) COMPRESSED);
    """)
    rows = [
        f"('{UUIDS[n % 3]}', '{a}', '10.{n}.0.0', '[{n}]', uuid(), repeat('é', {n * 40}), c)"
        for n, a in enumerate(ADDRESSES)
    ]
    insert = f"INSERT INTO t (u, a, b, j, long_text, c, d) VALUES {', '.join(rows)}; INSERT INTO keyed VALUES (uuid())"
    for statement in (insert, insert, "UPDATE t SET d = repeat('x', id * 20); DELETE FROM keyed LIMIT 1"):
        db.sql(statement)
        db.sync()
        db.assert_mirrored("t", "keyed")
    assert db.recopies() == {}


def test_its_statements_are_followed(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 1)")
    db.sync()
    for statement, is_copied in [
        (
            "ALTER ONLINE TABLE IF EXISTS t ADD d date DEFAULT '2020-01-02', ADD e enum('a', 'b''c') DEFAULT 'b''c'",
            False,
        ),
        ("ALTER IGNORE TABLE t ADD UNIQUE (v)", True),
        ("SET STATEMENT lock_wait_timeout = 5 FOR TRUNCATE t", False),
        ("INSERT INTO t (id) VALUES (3); ALTER TABLE t ADD COLUMN IF NOT EXISTS v int DEFAULT 5", True),
        ("CREATE OR REPLACE TABLE t (id int PRIMARY KEY, v int, d date, e enum('a', 'b''c'))", True),
    ]:
        db.sql(statement)
        assert ("copying" in db.sync()) == is_copied, statement
        db.assert_mirrored("t")


def test_its_own_defaults_and_a_table_that_becomes_a_partition(db):
    db.sql("""
        CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u LIKE t; INSERT INTO t VALUES (11); INSERT INTO u VALUES (1);
        CREATE TABLE p (id int PRIMARY KEY) PARTITION BY RANGE (id) (PARTITION p0 VALUES LESS THAN (10))
    """)
    db.sync()
    db.sql(r"""
        ALTER TABLE p CONVERT TABLE t TO PARTITION p1 VALUES LESS THAN (100);
        CREATE TABLE t LIKE u; CREATE INDEX i ON t (id);
        SET sql_mode = 'EMPTY_STRING_IS_NULL'; ALTER TABLE u ADD a text DEFAULT 'a\Z', ADD b varchar(4) DEFAULT ''
    """)
    db.sync()
    db.assert_mirrored("t", "u", "p")


def test_a_system_versioned_table_is_polled(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int) WITH SYSTEM VERSIONING; INSERT INTO t VALUES (1, 1), (2, 2)")
    assert "poll it instead" in db.sync(code=1)
    db.pipeline(f"[{{match: {db.name}.t, name: shop.t, poll: {{}}}}]")
    for statement in ("UPDATE t SET v = 3", "DELETE FROM t WHERE id = 1"):
        db.sql(statement)
        db.sync()
        db.assert_mirrored("t")
