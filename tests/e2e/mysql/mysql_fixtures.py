"""One MySQL server for each test process with a database for each test, and a server for one test alone."""

import itertools

import pytest
from mysql_server import Database, Server

NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def mysql(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("mysql"))
    yield server
    server.close()


@pytest.fixture
def db(mysql, cli):
    return Database(mysql, f"db{next(NUMBERS)}", cli)


@pytest.fixture
def own_db(tmp_path, cli):
    server = Server(tmp_path, sync_binlog=1)
    yield Database(server, "shop", cli)
    server.close()
