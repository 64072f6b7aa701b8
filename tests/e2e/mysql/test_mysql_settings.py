"""A server with a binlog filter, a login without TLS, and outdated statistics."""

import pytest
from mysql_server import Server


@pytest.fixture(scope="module")
def mysql(tmp_path_factory, mysql_template):
    server = Server(tmp_path_factory.mktemp("filtered"), mysql_template, binlog_ignore_db="ignored", tls_version="")
    server.sql("CREATE DATABASE ignored; CREATE TABLE ignored.u (id int PRIMARY KEY)")
    yield server
    server.close()


@pytest.mark.core
def test_a_filter_warns_and_a_hidden_truncate_is_noticed(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    assert "binlog-ignore-db=ignored" in db.sync()
    assert "BINLOG_FILTERED" in db.pipeline_warnings()
    db.sql(f"GRANT PROCESS ON *.* TO {db.name}")
    db.sync()
    assert db.comparisons() == {}
    db.server.sql(f"TRUNCATE {db.name}.t", "ignored")
    db.sync()
    db.assert_mirrored("t")


def test_a_table_that_is_not_in_the_binlog_fails_alone(db):
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); GRANT SELECT ON ignored.* TO {db.name}")
    db.pipeline("[{match: '*.*', name: 'shop.{table}'}]")
    assert "keeps database ignored out of the binlog" in db.sync(code=1)
    db.assert_mirrored("t")


def test_a_login_without_tls_trusts_the_servers_key_only_on_loopback(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    # MariaDB's accounts need no key.
    needs_key = not db.server.is_mariadb
    # Only the resolver knows that this name is the same server on loopback.
    local, remote = db.url, db.url.replace("127.0.0.1", "127.1")
    for url, fails in [
        (local, False),
        (f"{local}?ssl-mode=DISABLED", False),
        (f"{local}?get-server-public-key=0", needs_key),
        (remote, needs_key),
        (f"{remote}?ssl-mode=DISABLED", needs_key),
        (f"{remote}?get-server-public-key=1", False),
    ]:
        # Like a restart, this empties the server's cache of passwords.
        db.sql("FLUSH PRIVILEGES")
        cli.env["MYSQL_URL"] = url
        assert ("server-public-key-path=FILE" in db.sync(code=int(fails))) == fails


@pytest.mark.parametrize("sync_binlog", [1, 0])
def test_a_new_mirror_reports_a_binlog_that_is_not_durable(db, sync_binlog):
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY); SET GLOBAL sync_binlog = {sync_binlog}")
    assert ("sync_binlog = 1" in db.sync()) == (sync_binlog == 0)


@pytest.mark.parametrize("other", ["", "note text,"])
def test_dropping_a_partition_scans_no_other_despite_outdated_statistics(db, other):
    def rows_read():
        return int(db.sql(f"SHOW GLOBAL STATUS LIKE '{counter}'").split()[1])

    counter = "Handler_read_next" if db.server.is_mariadb else "Innodb_rows_read"
    rows = ", ".join(f"({key}, {key % 1000})" for key in range(5000))
    db.sql(f"""
        CREATE TABLE t (id int, day int, {other} PRIMARY KEY (id, day)) STATS_AUTO_RECALC = 0
            PARTITION BY RANGE (day) (PARTITION a VALUES LESS THAN (1), PARTITION b VALUES LESS THAN (1000));
        INSERT INTO t (id, day) VALUES {rows}""")
    db.sync()
    db.sql("ALTER TABLE t DROP PARTITION a")
    before = rows_read()
    db.sync()
    assert rows_read() - before < 1000
    db.assert_mirrored("t")
