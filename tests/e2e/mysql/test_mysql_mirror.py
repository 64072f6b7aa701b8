"""The guide leads from an unconfigured server to a queried table, and a mirror equals the database."""

import os

import pytest
from mysql_types import COLUMNS, LENIENT, rows

DEFAULTS = [
    "gtid_mode = ON_PERMISSIVE",
    "gtid_mode = OFF_PERMISSIVE",
    "gtid_mode = OFF",
    "enforce_gtid_consistency = DEFAULT",
    "binlog_row_metadata = DEFAULT",
]


@pytest.mark.core
def test_the_guide_works_as_written(repo, tmp_path, binary, mysql, monkeypatch):
    if not mysql.has_gtids:
        pytest.skip("it would turn GTIDs on for the other tests")
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    mysql.sql("".join(f"SET GLOBAL {setting};" for setting in DEFAULTS))
    monkeypatch.setenv("PATH", f"{mysql.client.parent}{os.pathsep}{os.environ['PATH']}")
    mysql.sql("CREATE DATABASE shop; CREATE TABLE shop.orders (id int PRIMARY KEY, item text, total decimal(8, 2))")
    mysql.sql("INSERT INTO shop.orders VALUES (1, 'lamp', 40), (2, 'desk', 250)")
    text = (repo / "docs/mysql.md").read_text().replace("3306", str(mysql.port))
    assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0


@pytest.mark.core
def test_copied_and_logged_values_of_all_types_equal_the_database(db, request):
    if db.server.is_mariadb:
        # A label has an emoji, which would cause a new copy.
        db.sql("SET GLOBAL binlog_row_metadata = FULL")
        request.addfinalizer(lambda: db.sql("SET GLOBAL binlog_row_metadata = DEFAULT"))
    db.sql(
        f"{LENIENT}; CREATE TABLE t (id int PRIMARY KEY, {COLUMNS}); INSERT INTO t VALUES {rows(0)};"
        "CREATE TABLE bag AS SELECT * FROM t; INSERT INTO bag SELECT * FROM t"
    )
    db.sync()
    db.assert_mirrored("t", "bag")
    # A logged delete finds its row in `bag` only if each of its values equals the copied one.
    db.sql(
        f"{LENIENT}; INSERT INTO t VALUES {rows(100)}; DELETE FROM bag LIMIT 17;"
        f"ALTER TABLE t ADD added int DEFAULT 7, RENAME COLUMN c0 TO renamed; {db.server.compression};"
        "XA START 'x'; UPDATE t SET id = id + 200 WHERE id % 2; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'"
    )
    db.sync()
    db.assert_mirrored("t", "bag")
    assert db.recopies() == {}


def test_shards_are_independent(db):
    db.assert_shards_are_independent()


def test_migrations_may_be_staggered(db):
    db.assert_migrations_may_be_staggered(["ADD w int DEFAULT 7 FIRST", "RENAME COLUMN v TO x", "MODIFY n bigint"])


def test_workers_divide_a_copy(db, start_cluster, eventually):
    numbers = "WITH RECURSIVE s(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM s WHERE n < 399)"
    # The ranges follow the estimated rows, which by default come from a random sample and change in the background.
    statistics = "STATS_AUTO_RECALC = 0, STATS_SAMPLE_PAGES = 10000"
    db.sql(f"""CREATE TABLE t (part int, id int, v int, PRIMARY KEY (part, id)) {statistics};
        INSERT INTO t {numbers} SELECT a.n % 7, a.n * 400 + b.n, a.n * 400 + b.n FROM s a, s b; ANALYZE TABLE t""")
    db.assert_workers_divide_a_copy(start_cluster, eventually)
