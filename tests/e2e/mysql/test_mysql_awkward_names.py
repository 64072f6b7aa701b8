"""The mysql client and a shell read each name in a suggestion as that one name."""

import urllib.parse

import pytest
from support.awkward_names import (
    assert_commands_continue_halted_sources,
    assert_printable,
    awkward_names,
    setup_script,
)


def quoted(name):
    return "`" + name.replace("`", "``") + "`"


@pytest.fixture
def db(db):
    """Without `--binary-mode`, the client would change the names that the test creates. Suggestions run without it."""
    db.sql = lambda text: db.server.sql(text, "--binary-mode", db.name)
    return db


@pytest.mark.parametrize("mode", ["", "NO_BACKSLASH_ESCAPES,ANSI_QUOTES"])
def test_mysql_reads_the_table_in_a_suggested_statement(db, mode):
    names = awkward_names(5)
    for name in names:
        db.sql(f"CREATE TABLE {quoted(name)} (id int PRIMARY KEY) ENGINE = MyISAM")
    db.sync()
    for table in db.cli.json("table", "list"):
        warnings = db.cli.json("table", "describe", table["name"])["warnings"]
        [message] = [own["message"] for own in warnings if own["code"] == "NOT_TRANSACTIONAL"]
        assert_printable(message)
        db.server.sql(f"SET sql_mode = '{mode}';\n" + message.partition("; run: ")[2])
    engines = f"SELECT hex(table_name), engine FROM information_schema.tables WHERE table_schema = '{db.name}'"
    assert sorted(db.sql(engines).split("\n")) == [f"{name.encode().hex().upper()}\tInnoDB" for name in names]


@pytest.mark.core
def test_mysql_reads_the_database_in_a_suggested_grant(db, cli):
    for name in awkward_names(6):
        db.sql(f"CREATE DATABASE {quoted(name)}; CREATE TABLE {quoted(name)}.t (id int PRIMARY KEY)")
        db.sql(f"INSERT INTO {quoted(name)}.t VALUES (1)")
        cli.env["MYSQL_URL"] = db.url.rpartition("/")[0] + "/" + urllib.parse.quote(name, safe="")
        command = ("mirror", "env:MYSQL_URL", "--name", name[:2], "--once")
        db.server.sql(setup_script(cli.fails(*command)))
        cli.run(*command)
        assert cli.rows(f"{name[:2]}.t") == [{"id": 1}]


def test_a_shell_reads_the_source_of_a_halted_table(db):
    assert_commands_continue_halted_sources(db, quoted)
