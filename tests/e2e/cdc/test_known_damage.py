"""A table follows a change of its source that the events show, or it stops."""

import pytest
from change_events import pg
from test_column_changes import DEBEZIUM, change, column, ddl, statement, stopped

POSTGRES = {"name": "t", "keys": ["id"], "source": {"format": "debezium"}}


def row(lsn, **values):
    return pg("c", 0, None, lsn - 1, lsn, at=lsn) | {"after": values | {"empty": None}}


@pytest.mark.core
@pytest.mark.parametrize(("lacking_lsn", "expected"), [(30, [None, None, "new"]), (10, ["old", None, "new"])])
def test_a_column_that_returns_is_a_new_one_unless_its_absence_was_late(cli, lacking_lsn, expected):
    cli.create(POSTGRES)
    for event in row(20, id=1, note="old"), row(lacking_lsn, id=2), row(40, id=3, note="new"):
        cli.apply("t", [event])
    assert column(cli, "note") == expected


def test_a_history_stops_at_a_column_that_returns(cli):
    cli.create(POSTGRES | {"stored_as_scd_type": 2})
    cli.apply("t", [row(20, id=1, note="old"), row(30, id=2)])
    assert "dropped it and added it again" in stopped(cli, [row(40, id=3, note="new")], "COLUMN_REUSED")


@pytest.mark.parametrize(
    ("format_name", "envelope"),
    [
        ("goldengate", lambda n: {"table": "d.t", "op_type": "I", "pos": str(n)}),
        ("envelope", lambda n: {"operation": "insert", "timestamp": f"2026-01-0{n}T00:00:00Z"}),
    ],
)
def test_a_renamed_field_stops_the_table_in_every_format(cli, format_name, envelope):
    cli.create(POSTGRES | {"source": {"format": format_name}})
    cli.apply("t", [envelope(1) | {"after": {"id": 1, "city": "Oslo", "n": 1}}])
    stopped(cli, [envelope(2) | {"after": {"id": 2, "town": "Bern", "n": 2}}], "COLUMN_SPLIT")


@pytest.mark.parametrize(
    ("renames", "is_replaced"),
    [
        ("t TO t_old, t_copy TO t", True),
        ("t TO _t_del, _t_gho TO t", False),
        ("t TO _t_old, _t_new TO t", False),
        ("t TO away, away TO t", False),
    ],
)
def test_another_table_under_the_name_stops_unless_it_is_a_migration(cli, renames, is_replaced):
    cli.create(DEBEZIUM)
    cli.apply("t", [change(1, id=1)])
    events = [statement(2, f"RENAME TABLE {renames}"), change(3, id=2)]
    if is_replaced:
        assert "another table took the source table's name" in stopped(cli, events, "ROWS_REMAIN")
    else:
        cli.apply("t", events)
        assert column(cli, "id") == [1, 2]


def test_another_primary_key_stops_the_table(cli):
    cli.create(DEBEZIUM)
    cli.apply("t", [change(1, id=1, code=1)])
    events = [ddl(2, "DROP PRIMARY KEY, ADD PRIMARY KEY (code)"), change(3, id=1, code=2)]
    assert "the source has another primary key" in stopped(cli, events, "KEY_EXTENDED")
