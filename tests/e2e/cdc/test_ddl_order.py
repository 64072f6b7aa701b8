"""Schema change records have their own topic, so they can arrive before rows that predate them."""

import pytest
from test_column_changes import DEBEZIUM, change, ddl, statement, stopped


def row(pos, **values):
    return change(pos, **values)["payload"]


def lasting(cli):
    return {own["code"] for own in cli.json("table", "describe", "t")["warnings"]} - {"NEW_COLUMN", "COLUMN_CHANGED"}


def apply_all(cli, events, batches):
    cli.create(DEBEZIUM)
    for numbers in batches.split():
        cli.apply("t", [events[int(number)] for number in numbers])


@pytest.mark.parametrize("batches", ["1 02", "1 0 2", "1 2 0", "12 0", "10 2"])
@pytest.mark.core
def test_a_default_fills_rows_that_arrive_after_its_statement(cli, batches):
    apply_all(cli, [row(1, id=1), ddl(2, "ADD n int DEFAULT 5"), row(3, id=2, n=None)], batches)
    assert cli.rows("t") == [dict(id=1, n=5), dict(id=2, n=None)]


@pytest.mark.parametrize("batches", ["0 1234", "01234", "0 13 24", "13 024", "0 1234 1 2"])
def test_a_default_survives_a_rename(cli, batches):
    added, renamed = ddl(2, "ADD a int DEFAULT 5"), ddl(4, "RENAME COLUMN a TO b")
    apply_all(cli, [row(1, id=1), added, row(3, id=2, a=6), renamed, row(5, id=3, b=7)], batches)
    assert cli.rows("t") == [dict(id=1, b=5), dict(id=2, b=6), dict(id=3, b=7)]
    assert lasting(cli) == set()


@pytest.mark.parametrize("batches", ["1 2", "12", "1 02", "12 0", "1 2 0", "0 2 1"])
def test_a_truncate_removes_older_rows_whenever_they_arrive(cli, batches):
    apply_all(cli, [row(1, id=1), statement(2, "TRUNCATE TABLE t"), row(3, id=2)], batches)
    assert (cli.rows("t"), lasting(cli) - {"ALL_FILTERED"}) == ([dict(id=2)], set())


@pytest.mark.parametrize("batches", ["01234", "0 1 2 3 4", "12 3 04", "0 3 1 2 4"])
@pytest.mark.parametrize("end", ["DROP TABLE t", "RENAME TABLE t TO u"])
def test_a_table_that_is_created_again_starts_empty(cli, batches, end):
    created = "CREATE TABLE IF NOT EXISTS t (id int)"
    apply_all(
        cli, [row(1, id=1), statement(2, end), statement(3, created), row(4, id=2), statement(5, created)], batches
    )
    assert cli.rows("t") == [dict(id=2)]


@pytest.mark.parametrize(
    ("batches", "codes"),
    [
        ("01 2 3 4", set()),
        ("0 2 3 4 1", {"DDL_NOT_APPLIED"}),
    ],
)
def test_events_from_before_a_drop_do_not_silently_fill_the_new_column(cli, batches, codes):
    events = [
        row(1, id=1, c="old"),
        row(2, id=2, c="old"),
        ddl(3, "DROP c"),
        ddl(4, "ADD c text"),
        row(5, id=3, c="new"),
    ]
    apply_all(cli, events, batches)
    assert lasting(cli) - {"STREAMS_INTERRUPTED"} == codes
    assert codes or [own["c"] for own in cli.rows("t")] == [None, None, "new"]


@pytest.mark.parametrize("is_ddl_first", [False, True])
def test_a_name_that_is_reused_within_a_batch_stops_the_table(cli, is_ddl_first):
    old, statements = [row(1, id=1, c="old")], [ddl(3, "DROP c"), ddl(4, "ADD c text")]
    first, second = (statements, old) if is_ddl_first else (old, statements)
    cli.create(DEBEZIUM)
    cli.apply("t", first)
    stopped(cli, [*second, row(5, id=3, c="new")], "COLUMN_REUSED")
