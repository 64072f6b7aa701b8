"""Queries at one transaction of PostgreSQL."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidegate
from adbc_driver_flightsql import DatabaseOptions, dbapi
from support.consistent_reads import SIZES, TOTAL, check_transfers, query, start_mirror

TABLES = "".join(f"CREATE TABLE {t} (id int PRIMARY KEY, balance int); INSERT INTO {t} VALUES (1, 100);" for t in "ab")
TRANSACTION, CURRENT = "SET tidegate.readConsistency = transaction;", "SET tidegate.readConsistency = current;"
LATEST = "SET tidegate.readConsistency = table;"


@pytest.mark.parametrize(("sums", "writes"), SIZES)
def test_reads_see_whole_transactions_and_their_own_writes(db, serve, sums, writes):
    check_transfers(db, serve, sums, writes)


def test_half_of_a_transaction_is_read_only_on_request(db, cli):
    db.sql(TABLES)
    db.pipeline("[{match: public.*, name: 'shop.{table}', on_truncate: fail}]")
    db.sync()
    db.sql("BEGIN; UPDATE a SET balance = 200; TRUNCATE b; COMMIT")
    db.sync(code=1)

    done = cli.run("sql", TOTAL, "-o", "csv")
    assert done.stdout.split() == ["n", "200"]
    assert "last common transaction" in done.stderr and "table shop.b has an error" in done.stderr
    assert cli.json("sql", LATEST + TOTAL) == [{"n": 300}]
    assert cli.json("sql", "SELECT balance FROM shop.a") == [{"balance": 200}]
    assert "table shop.b has an error" in cli.fails("sql", TRANSACTION + TOTAL)
    assert cli.json("get", "shop.a", 1, "--consistency", "transaction") == [{"id": 1, "balance": 200}]
    assert "is not running" in cli.run("sql", CURRENT + TOTAL, code=None).stderr
    assert "expected tidegate.readConsistency" in cli.run("sql", "SET tidegate.readConsistency = all", code=None).stderr

    for write in (f"CREATE TABLE copy AS {TOTAL}", f"{TRANSACTION} CREATE TABLE copy AS {TOTAL}"):
        assert "SET tidegate.readConsistency = table" in cli.fails("sql", write)
    cli.run("sql", f"{LATEST} CREATE TABLE copy AS {TOTAL}; CREATE VIEW total AS {TOTAL}")
    assert "SOURCE_NOT_READY" in cli.fails("sql", f"INSERT INTO copy {TOTAL}")
    cli.run("sql", "CREATE TABLE events AS SELECT 1 AS id")
    flow = "CREATE STREAMING TABLE s AS SELECT a.balance + b.balance AS n FROM STREAM events, shop.a, shop.b"
    assert "SET tidegate.readConsistency = table" in cli.fails("sql", flow)
    assert cli.json("sql", f"DROP TABLE s; {LATEST} {flow}; SELECT * FROM s") == [{"n": 300}]
    # A view does not keep the setting.
    assert cli.json("sql", "SELECT * FROM copy UNION ALL SELECT * FROM total ORDER BY n") == [{"n": 200}, {"n": 300}]
    assert "table shop.b has an error" in cli.fails("sql", f"{TRANSACTION} SELECT * FROM total")


def test_a_failed_table_is_read_with_those_that_have_not_changed_since(db, cli):
    db.sql(TABLES)
    db.pipeline("[{match: public.*, name: 'shop.{table}', on_truncate: fail}]")
    db.sync()
    db.sql("TRUNCATE b")
    db.sync(code=1)
    assert "READ_INEXACT" not in cli.run("sql", f"CREATE TABLE copy AS {TOTAL}").stderr
    assert cli.rows("copy") == [{"n": 200}]


def test_a_view_at_another_transaction_warns(db, cli):
    db.sql(TABLES)
    db.sync()
    cli.run("sql", f"CREATE MATERIALIZED VIEW total AS {TOTAL}")
    assert "READ_INEXACT" not in cli.run("sql", f"{TRANSACTION} SELECT * FROM total").stderr
    db.sql("UPDATE a SET balance = 0")
    db.sync()
    assert "READ_INEXACT" in cli.run("sql", f"{TRANSACTION} SELECT * FROM total").stderr


def test_a_transaction_read_is_not_older_than_a_default_one(db, serve, eventually):
    node = start_mirror(db, serve)
    db.sql("BEGIN; UPDATE a SET balance = 150; UPDATE b SET balance = 60; COMMIT")
    eventually(lambda: node.json("sql", TOTAL) == [{"n": 210}])
    assert node.json("sql", TRANSACTION + TOTAL) == [{"n": 210}]
    assert node.json("get", "shop.a", 1, "--consistency", "transaction") == [{"id": 1, "balance": 150}]


def test_a_header_selects_the_consistency(db, serve):
    node = start_mirror(db, serve)
    header = {f"{DatabaseOptions.RPC_CALL_HEADER_PREFIX.value}tidegate-read-consistency": "current"}
    url = f"grpc://127.0.0.1:{node.port}"
    with dbapi.connect(url, autocommit=True, db_kwargs=header) as connection, connection.cursor() as cursor:
        db.sql("UPDATE a SET balance = 101")
        assert cursor.execute(TOTAL).fetchall() == [(201,)]
        node.run("pipeline", "pause", "shop")
        with pytest.raises(dbapi.Error, match="is paused"):
            cursor.execute(TOTAL).fetchall()


def test_concurrent_waits_force_at_most_one_commit_a_second(db, serve):
    node = start_mirror(db, serve)

    def next_transaction():
        return int(db.admin("SELECT pg_snapshot_xmax(pg_current_snapshot())"))

    def read(_):
        with tidegate.connect(node.endpoint) as lake:
            return query(lake, "current", TOTAL)

    start, before = time.monotonic(), next_transaction()
    with ThreadPoolExecutor(20) as pool:
        assert set(pool.map(read, range(40))) == {200}
    assert next_transaction() - before <= 2 + (time.monotonic() - start) * 1.5


def test_a_wait_names_the_table_that_fails(db, serve):
    db.sql(TABLES)
    node = serve(env={"TIDEGATE_LIMITS_QUERY_TIMEOUT": "5s"})
    node.run("pipeline", "create", "-f", db.pipeline("[{match: public.*, name: 'shop.{table}', on_truncate: fail}]"))
    node.run("pipeline", "versions", "shop", "--wait")
    db.sql("TRUNCATE b")
    error = node.run("sql", CURRENT + TOTAL, code=None).stderr
    assert "TIMED_OUT" in error
    assert "shop.b" in error


def test_a_view_reads_a_table_without_a_key_at_the_same_transaction(db, serve, eventually):
    db.sql("CREATE TABLE payments (amount int); INSERT INTO payments VALUES (100)")
    node = start_mirror(db, serve)
    # The tables commit this at once, but the mirror records its next point only some seconds later.
    db.sql("BEGIN; UPDATE a SET balance = 150; INSERT INTO payments VALUES (50); COMMIT")
    eventually(lambda: len(node.rows("shop.payments")) == 2)
    difference = "SELECT (SELECT sum(balance) FROM shop.a) - (SELECT sum(amount) FROM shop.payments) AS n"
    assert "REPLICA IDENTITY FULL" in node.run("sql", f"CREATE MATERIALIZED VIEW difference AS {difference}").stderr
    assert node.rows("difference") == [{"n": 0}]


def test_a_current_read_sees_new_tables_and_columns(db, serve):
    node = start_mirror(db, serve)
    db.sql("CREATE TABLE fresh (id int PRIMARY KEY); INSERT INTO fresh VALUES (7)")
    assert node.json("sql", f"{CURRENT} SELECT id FROM shop.fresh") == [{"id": 7}]

    db.sql("ALTER TABLE a ADD COLUMN note text; UPDATE a SET note = 'new'")
    with dbapi.connect(f"grpc://127.0.0.1:{node.port}", autocommit=True) as connection, connection.cursor() as cursor:
        assert cursor.execute(f"{CURRENT} SELECT * FROM shop.a").fetchall() == [(1, 100, "new")]


def test_a_variable_is_assigned_at_the_chosen_consistency(db, serve):
    node = start_mirror(db, serve)
    db.sql("UPDATE a SET balance = 5")
    script = f"{CURRENT} DECLARE v INT; SET VAR v = (SELECT balance FROM shop.a); SELECT v AS n"
    assert node.json("sql", script) == [{"n": 5}]


def test_a_read_waits_for_the_point_after_an_erasure(db, serve, eventually):
    node = start_mirror(db, serve)
    db.sql("INSERT INTO a VALUES (2, 0)")
    eventually(lambda: len(node.rows("shop.a")) == 2)
    node.run("erase", "shop.a", "--where", "id = 2")
    assert node.json("sql", TRANSACTION + TOTAL) == [{"n": 200}]
