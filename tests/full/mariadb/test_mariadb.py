"""What only MariaDB has. Its binlog is compressed here."""

import os
import shutil

import pytest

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
    db.pipeline(f"[{{match: {db.name}.t, name: shop.t, poll: {{}}}}]")
    for statement in ("UPDATE t SET v = 3", "DELETE FROM t WHERE id = 1"):
        db.sql(statement)
        db.sync()
        db.assert_mirrored("t")


PERIOD = "s {0} AS ROW START, e {0} AS ROW END, PERIOD FOR SYSTEM_TIME (s, e)"


@pytest.mark.parametrize("metadata", ["FULL", "NO_LOG"])
def test_system_versioned_tables_have_their_current_rows(db, metadata):
    db.sql(f"""
        SET GLOBAL binlog_row_metadata = {metadata};
        CREATE TABLE t (id int PRIMARY KEY, v bigint, note text UNIQUE) WITH SYSTEM VERSIONING;
        CREATE TABLE declared (id int PRIMARY KEY, {PERIOD.format("timestamp(6)")}, v int) WITH SYSTEM VERSIONING;
        CREATE TABLE keyless (id int, v int) WITH SYSTEM VERSIONING;
        CREATE TABLE child (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE)""")
    tables = ["t", "declared", "keyless"]

    def run(statements):
        db.sql("SET system_versioning_alter_history = KEEP;" + ";".join(map(statements.format, tables)))
        db.sync()
        db.assert_mirrored(*tables, "child")

    run("INSERT INTO {0} (id, v) VALUES (1, 1), (2, 2), (3, 3); UPDATE {0} SET v = 0; REPLACE child VALUES (2)")
    run("UPDATE {0} SET v = 5; DELETE FROM {0} WHERE id = 2; UPDATE {0} SET id = 4 WHERE id = 3")
    run("REPLACE {0} (id, v) VALUES (1, 6), (2, 7); DELETE HISTORY FROM {0}")
    assert db.recopies() == {}
    run("UPDATE {0} SET v = 8; ALTER TABLE {0} ADD w int DEFAULT 9; DELETE FROM {0} WHERE id = 4")
    assert list(db.recopies()) == ["shop.keyless"]
    tables = ["keyless"]
    run("UPDATE {0} SET v = 10; ALTER TABLE {0} DROP SYSTEM VERSIONING; UPDATE {0} SET w = 11")
    run("ALTER TABLE {0} WITH SYSTEM VERSIONING; UPDATE {0} SET v = 12")


def test_a_table_that_is_versioned_by_transaction_fails_alone(db):
    db.sql(f"""
        CREATE TABLE precise (id int PRIMARY KEY, {PERIOD.format("bigint unsigned")}) WITH SYSTEM VERSIONING;
        CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)""")
    assert "poll it instead" in db.sync(code=1)
    db.assert_mirrored("t")


def test_wide_scales_and_two_phase_alters(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, a decimal(38, 38), b decimal(65, 31), x int, y int)")
    db.sync()
    db.sql(f"INSERT INTO t VALUES (1, -0.{'7' * 38}, 12.{'3' * 31}, 1, 2)")
    for clause, is_copied in [("ADD z int DEFAULT 1", False), ("RENAME COLUMN x TO y, RENAME COLUMN y TO x", True)]:
        db.sql(f"SET binlog_alter_two_phase = ON; ALTER TABLE t {clause}")
        assert ("copying" in db.sync()) == is_copied
        db.assert_mirrored("t")


@pytest.mark.parametrize(("event", "written"), [("Xid", 0), ("Xid", 5), ("Xid", 22), ("Gtid", 22)])
def test_a_transaction_that_a_crash_left_unfinished_is_discarded(own_db, cli, tmp_path, event, written):
    db = own_db
    server = db.server
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    db.pipeline("[{match: shop.t, name: shop.t}, {match: shop.t, name: log, mode: append}]")
    db.sync()
    db.sql("INSERT INTO t VALUES (1)")
    # The data from before a transaction, with a binlog that ends within it. A new .frm would mean a new table.
    crashed = shutil.copytree(server.data, tmp_path / "crashed", ignore=shutil.ignore_patterns("*.sock", "*.frm"))
    db.sql("INSERT INTO t VALUES (2)")
    file = db.sql(server.status).split()[0]
    events = [line.split("\t") for line in db.sql(f"SHOW BINLOG EVENTS IN '{file}'").splitlines()]
    offsets = {kind: int(offset) for _, offset, kind, *_ in events}
    server.stop()
    os.truncate(shutil.copy(server.data / file, crashed), offsets[event] + written)
    shutil.copytree(crashed, server.data, dirs_exist_ok=True)
    server.start()
    assert "the server crashed" in db.sync()
    db.sql("INSERT INTO t VALUES (3)")
    assert "the server crashed" not in db.sync()
    db.assert_mirrored("t")
    assert [row["id"] for row in cli.rows("log")] == [1, 3]
    assert db.recopies() == {}
