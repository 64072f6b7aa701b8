"""A server as it comes: without GTIDs, and without the names of columns in its binlog."""

import pytest
from mysql_server import DEFAULTS, Database, Server


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("defaults"), **DEFAULTS)
    yield server
    server.close()


def test_rows_and_schema_changes_are_followed_by_position_through_rotations_and_a_crash(server, cli):
    db = Database(server, "shop", cli)
    db.sql("""
        CREATE TABLE t (id int PRIMARY KEY, a int, b int unsigned, e enum('x', 'it''s', 'é\\\\'), s set('p', 'q'));
        CREATE TABLE wide (id int PRIMARY KEY, e enum('ok?', '😀', 'plain')) CHARSET utf8mb4;
        CREATE TABLE parent (n int, id int PRIMARY KEY); INSERT INTO parent VALUES (2, 1), (1, 2), (9, 3);
        CREATE TABLE child (id int PRIMARY KEY, p int, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE);
        INSERT INTO t VALUES (1, 1, 2, 1, 1); INSERT INTO child VALUES (1, 1), (2, 2), (3, 3);
    """)
    assert "binlog_row_metadata = 'FULL'" in db.sync()
    db.sql("""
        INSERT INTO t VALUES (2, -3, 4000000000, 2, 3); ALTER TABLE t CHANGE a z int AFTER b; FLUSH BINARY LOGS;
        INSERT INTO t VALUES (3, 5, 6, 3, 2); ALTER TABLE t ADD c int DEFAULT 7 FIRST; DELETE FROM t WHERE id = 1;
        INSERT INTO wide VALUES (1, 'plain'); DELETE FROM parent WHERE id = 1;
        XA START 'x'; INSERT INTO t (id) VALUES (4); XA END 'x'; XA PREPARE 'x';
    """)
    db.sync()
    db.assert_mirrored("t", "wide", "child")
    assert (db.recopies(), db.comparisons()) == ({}, {})
    server.stop()
    server.start()
    db.sql(
        "XA COMMIT 'x'; INSERT INTO wide VALUES (2, '😀'); DELETE FROM parent WHERE id = 2; ALTER TABLE parent DROP n"
    )
    db.sync()
    db.assert_mirrored("t", "wide", "parent", "child")
    assert list(db.recopies()) == ["shop.wide"]
    assert {own["status"] for own in cli.json("pipeline", "verify", "shop")} == {"equal"}
    status = server.status
    file, offset = db.sql(status).split("\t")[:2]
    assert cli.json("pipeline", "versions", "shop", "--wait")[0]["position_text"] == f"{file}:{offset}"

    def assert_needs_a_copy(code):
        assert f"error[{code}]" in db.sync(code=None)
        cli.run("pipeline", "recopy", "shop")
        db.sync()
        db.assert_mirrored("t")

    db.sql("UPDATE t SET c = 8; FLUSH BINARY LOGS; FLUSH BINARY LOGS")
    server.stop(crash=False)
    server.start()
    db.sql(f"PURGE BINARY LOGS TO '{db.sql(status).split()[0]}'")
    assert_needs_a_copy("EXPIRED")

    # Another history with files of the same names, which grows past the position.
    db.sql("UPDATE t SET c = 9")
    db.sync()
    number = int(db.sql(status).split()[0].rpartition(".")[2])
    reset = "RESET MASTER" if "MASTER" in status else "RESET BINARY LOGS AND GTIDS"
    db.sql(f"{reset} TO {number}; DELETE FROM t WHERE id = 2;" + "UPDATE t SET c = c + 1;" * 5)
    assert_needs_a_copy("SOURCE_RESET")
