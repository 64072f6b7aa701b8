"""A mirror does not bring an erased person back."""

import json
import re

import pytest
from support import mirror_erasures

COLUMNS = "(id int PRIMARY KEY, email text)"
LENIENT = {"properties": {"hiddenColumns.strict": "false"}}
STRICT: dict = {"properties": {}}
RESHAPE = "ALTER TABLE people CHANGE email address blob, RENAME TO persons, ALGORITHM = COPY"


@pytest.mark.core
def test_changes_from_before_the_erasure_are_dropped(db):
    mirror_erasures.assert_backlog_is_dropped(db)


def test_rows_without_a_key_stay_erased(db):
    mirror_erasures.assert_rows_without_a_key_stay_erased(db)


def test_neither_a_poll_nor_a_backup_has_an_erased_key(db):
    mirror_erasures.assert_polls_bring_nobody_back(db)


@pytest.mark.slow
def test_other_targets_of_the_source_follow_an_erasure(db) -> None:
    mirror_erasures.assert_other_targets_follow(db)


@pytest.mark.slow
def test_a_backlog_is_dropped_after_the_clock_was_set_back(db) -> None:
    future = "SET timestamp = 2140000000 /*!80001 , original_commit_timestamp = 2140000000000000 */"
    mirror_erasures.assert_backlog_ends_at_a_position(db, lambda sql: db.server.sql(f"USE {db.name}; {future}; {sql}"))


def erase_first_person(db, **settings: object) -> None:
    db.sql(f"CREATE TABLE people {COLUMNS}; INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.pipeline(json.dumps([mirror_erasures.target(db, "people", "erased", **settings)]))
    db.sync()
    db.cli.run("erase", "shop.erased", "--key", 1)


def copy_command(db, *names: str, **settings: object) -> list:
    tables = json.dumps([mirror_erasures.target(db, name, name, **settings) for name in names])
    file = db.cli.write("other.yaml", f"name: other\nsource: {db.source}\ntables: {tables}\n")
    return ["pipeline", "run", "-f", file, "--once"]


def copy_tables(db, *names: str, **settings: object) -> list[tuple[list[int], bool]]:
    """Runs a second pipeline. Returns the keys of each table, and whether a warning says to erase it."""
    log = db.cli.run(*copy_command(db, *names, **(LENIENT | settings))).stderr
    return [
        (sorted(row["id"] for row in db.cli.json("read", f"shop.{name}")), f"tidegate erase shop.{name} " in log)
        for name in names
    ]


def create_unrelated(db, name: str, key: int = 1, columns: str = COLUMNS) -> None:
    db.sql(f"CREATE TABLE {name} {columns}; INSERT INTO {name} (id) VALUES ({key})")


@pytest.mark.parametrize("settings", [{}, pytest.param({"poll": {}}, marks=pytest.mark.slow)], ids=["logged", "polled"])
def test_erased_keys_follow_a_source_that_is_renamed_rebuilt_and_replaced(db, settings: dict) -> None:
    erase_first_person(db, **settings)
    # Creation times have whole seconds.
    db.sql(f"{RESHAPE}; DO sleep(1)")
    for name in ["people", "staff"]:
        create_unrelated(db, name)
    assert copy_tables(db, "persons", "people", "staff", **settings) == [([2], False), ([1], True), ([1], False)]


def test_a_dropped_source_stops_no_table(db) -> None:
    erase_first_person(db)
    db.sql("DROP TABLE people")
    create_unrelated(db, "staff")
    create_unrelated(db, "items", columns="(id int PRIMARY KEY, price int)")
    assert copy_tables(db, "staff", "items") == [([1], True), ([1], False)]


def test_any_table_with_an_erased_key_warns_while_the_source_is_lost(db) -> None:
    erase_first_person(db)
    db.sql(f"SET sql_log_bin = 0; {RESHAPE}")
    create_unrelated(db, "staff", key=3)
    assert copy_tables(db, "persons", "staff") == [([1, 2], True), ([3], False)]


@pytest.mark.slow
def test_a_strict_table_waits_for_a_decision(db) -> None:
    erase_first_person(db)
    db.sql(f"SET sql_log_bin = 0; {RESHAPE}")
    create_unrelated(db, "staff")
    error = db.cli.fails(*copy_command(db, "persons", "staff", **STRICT), code=None)
    assert db.cli.json("read", "shop.persons") == []
    db.cli.run("sql", re.findall(r'tidegate sql "(ALTER TABLE shop.persons .*?)"', error)[0])
    db.cli.run("sql", "ALTER TABLE shop.staff SET TBLPROPERTIES ('erasure.sameSourceAs' = 'none')")
    assert copy_tables(db, "persons", "staff", **STRICT) == [([2], False), ([1], False)]


@pytest.mark.slow
def test_the_storage_id_shows_a_rename_that_the_binlog_lacks(db) -> None:
    db.sql(f"GRANT PROCESS ON *.* TO {db.name}")
    erase_first_person(db)
    db.sql("DO sleep(1); SET sql_log_bin = 0; RENAME TABLE people TO persons")
    create_unrelated(db, "people")
    assert copy_tables(db, "persons", "people") == [([2], False), ([1], True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("definition", "removal"),
    [("LIKE people", "RENAME TABLE people TO former"), (COLUMNS, "DROP TABLE people")],
    ids=["online change", "restore"],
)
def test_a_copy_that_replaces_the_source_keeps_its_erased_keys(db, definition: str, removal: str) -> None:
    erase_first_person(db)
    db.sql(f"DO sleep(1); CREATE TABLE shadow {definition}; INSERT INTO shadow SELECT * FROM people")
    db.sql(f"{removal}; RENAME TABLE shadow TO people")
    assert copy_tables(db, "people") == [([2], False)]


@pytest.mark.slow
def test_a_later_erasure_keeps_the_trace_of_a_rotated_source(db) -> None:
    erase_first_person(db)
    db.sql("DO sleep(1); RENAME TABLE people TO persons; CREATE TABLE people LIKE persons")
    db.sync()
    db.cli.run("erase", "shop.erased", "--key", 9, "--allow-remains")
    assert copy_tables(db, "persons") == [([2], False)]


@pytest.mark.parametrize("seconds_apart", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_a_polled_table_warns_once_if_an_erased_source_replaces_its_own(db, seconds_apart: int) -> None:
    create_unrelated(db, "staff", key=3)
    db.sql(f"DO sleep({seconds_apart})")
    erase_first_person(db)
    assert copy_tables(db, "staff", poll={}) == [([3], False)]
    db.sql("RENAME TABLE staff TO former, people TO staff")
    assert [copy_tables(db, "staff", poll={})[0][1] for _ in range(2)] == [True, False]


@pytest.mark.slow
def test_a_strict_polled_table_stops_if_an_erased_source_replaces_its_own(db) -> None:
    create_unrelated(db, "staff", key=3)
    erase_first_person(db)
    command = copy_command(db, "staff", poll={}, **STRICT)
    db.cli.run(*command)
    db.sql("RENAME TABLE staff TO former, people TO staff")
    for _ in range(2):
        assert "erasure.sameSourceAs" in db.cli.fails(*command, code=None)
    assert [row["id"] for row in db.cli.json("read", "shop.staff")] == [3]


def test_the_receipt_names_a_target_of_the_source_under_another_name(db) -> None:
    erase_first_person(db)
    db.sql("RENAME TABLE people TO persons")
    create_unrelated(db, "items", columns="(id int PRIMARY KEY, price int)")
    db.cli.run(*copy_command(db, "persons", "items"))
    for table, other in [("erased", "persons"), ("persons", "erased")]:
        receipt = db.cli.json("erase", f"shop.{table}", "--key", 2, "--cascade", code=1)
        assert f"under another name: shop.{other};" in json.dumps(receipt["warnings"])


@pytest.mark.slow
def test_a_table_that_takes_the_name_in_the_same_statement_keeps_the_erased_keys(db) -> None:
    erase_first_person(db)
    db.sql(f"DO sleep(1); CREATE TABLE shadow {COLUMNS}; INSERT INTO shadow SELECT * FROM people")
    db.sql("RENAME TABLE people TO former, shadow TO people")
    db.sync()
    assert mirror_erasures.emails(db, "erased") == ["bob"]
    assert copy_tables(db, "people") == [([2], False)]
