"""One MySQL server for each module with a database for each test, and a server for one test alone."""

import itertools
import os

import pytest
from mysql_server import Database, Server

NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def mysql_template(tmp_path_factory):
    """A path that all test processes of this run share."""
    base = tmp_path_factory.getbasetemp()
    return (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "mysql-template"


# An idle server uses over 1% of a core, which would cost more during the remaining tests than starting it again.
@pytest.fixture(scope="module")
def mysql(tmp_path_factory, mysql_template):
    server = Server(tmp_path_factory.mktemp("mysql"), mysql_template)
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
