"""Checks of `tidegate.readConsistency` that PostgreSQL and MySQL share."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidegate

from support.sample_seed import SEED

TOTAL = "SELECT (SELECT sum(balance) FROM shop.a) + (SELECT sum(balance) FROM shop.b) AS n"
# Sessions of the check of `current`. Their waits share the requests to the database.
SESSIONS = 10


def start_mirror(db, serve):
    """Mirrors two tables whose balances add up to 200 on a node, which becomes `db.cli`."""
    for table in "ab":
        db.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, balance int); INSERT INTO {table} VALUES (1, 100)")
    db.sql("CREATE TABLE notes (id int PRIMARY KEY, v int)")
    pipeline = db.pipeline(trigger="{interval: 20ms}")
    db.cli = serve()
    db.cli.run("pipeline", "create", "-f", pipeline)
    db.cli.run("pipeline", "versions", "shop", "--wait")
    return db.cli


def query(lake, consistency, text):
    return lake.sql(f"SET tidegate.readConsistency = {consistency}; {text}")["n"][0].as_py()


def check_transfers(db, serve, sums, writes):
    """Under concurrent transfers, `sums` queries see whole transactions, and `writes` reads see their own write."""
    node, stop = start_mirror(db, serve), threading.Event()

    def transfer():
        rng = random.Random(SEED)
        while not stop.wait(0.02):
            change = "BEGIN; UPDATE a SET balance = balance - {0}; UPDATE b SET balance = balance + {0}; COMMIT;"
            db.sql("".join(change.format(rng.randrange(1, 50)) for _ in range(5)))

    def write_and_read(session):
        with tidegate.connect(node.endpoint) as lake:
            for key in range(session, writes, SESSIONS):
                db.sql(f"INSERT INTO notes VALUES ({key}, {key})")
                if key % 2:
                    assert query(lake, "current", f"SELECT max(v) AS n FROM shop.notes WHERE id = {key}") == key
                else:
                    assert lake.get_rows("shop.notes", [key], consistency="current").missing_keys == []

    with ThreadPoolExecutor(SESSIONS + 1) as pool, tidegate.connect(node.endpoint) as lake:
        transfers = pool.submit(transfer)
        try:
            sessions = [pool.submit(write_and_read, session) for session in range(SESSIONS)]
            assert [query(lake, "transaction", TOTAL) for _ in range(sums)] == [200] * sums
            with tidegate.connect(node.endpoint) as plain:
                assert [plain.sql(TOTAL)["n"][0].as_py() for _ in range(sums)] == [200] * sums
                plain.sql(f"CREATE TABLE totals AS {TOTAL}")
                for _ in range(sums // 4):
                    plain.sql(f"INSERT INTO totals {TOTAL}")
                assert set(plain.read("totals")["n"].to_pylist()) == {200}
            for session in sessions:
                session.result()
            assert query(lake, "current", TOTAL) == 200
            assert query(lake, "transaction", "SELECT balance AS n FROM shop.a") < 100
        finally:
            stop.set()
        transfers.result()


SIZES = [pytest.param(8, 4, marks=pytest.mark.core), pytest.param(1000, 200, marks=pytest.mark.slow)]
