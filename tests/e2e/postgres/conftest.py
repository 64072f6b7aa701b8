"""One PostgreSQL server for each test process, and a database for each test."""

import contextlib
import itertools

import pytest
from postgres_server import Database, Server
from postgres_types import SETUP

NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def postgres(tmp_path_factory):
    # Autovacuum would visit the database of every finished test once a minute.
    server = Server(tmp_path_factory.mktemp("postgres"), autovacuum="off")
    yield server
    server.close()


@pytest.fixture
def db(postgres, cli):
    database = Database(postgres, f"db{next(NUMBERS)}", cli)
    database.sql(SETUP)
    yield database
    # The server has fewer slots than a process has tests. One that a node takes meanwhile goes after the next test.
    with contextlib.suppress(AssertionError):
        postgres.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")


@pytest.fixture
def icu(db):
    if db.server.version < 15:
        pytest.skip("conda-forge builds PostgreSQL 14 without ICU")
