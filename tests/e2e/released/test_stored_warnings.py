"""A data directory of release 0.7.0 with stored warnings opens and continues. Never regenerate it.

Its mirror `shop` has the table `prices` with a `numeric` column, which the view `top` reads and the view `counts`
does not. The pipeline `depot` applied a NULL to a `NOT NULL` column of `events`, and `ties` has had two events with one
sequence.
"""

import tarfile
from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def _stored(cli):
    with tarfile.open(Path(__file__).parent / "format-4/warnings-0.7.0.tar.xz") as archive:
        archive.extractall(cli.cwd)


def test_the_check_changes_nothing(cli):
    def contents():
        return {path: path.is_file() and path.read_bytes() for path in (cli.cwd / "stored").rglob("*")}

    before = contents()
    cli.run("upgrade", "--check", "--local", "stored")
    assert contents() == before


def test_tables_keep_their_warnings_and_continue(upgrade):
    client = upgrade("stored")
    for table, code in {"events": "NOT_NULL_VIOLATED", "ties": "TIES", "shop.prices": "NUMERIC_AS_STRING"}.items():
        assert code in [warning["code"] for warning in client.json("table", "describe", table)["warnings"]]

    for table in "events", "ties":
        before = client.rows(table)
        event = {"id": 100, "seq": 100, "v": "new"}
        client.apply(table, [event])
        assert client.rows(table) == [*before, event]
