"""A mirror does not bring an erased person back."""

import json
import re

import mirror_erasures
import pytest

SLOW_CASES = [pytest.param(case, marks=pytest.mark.slow) for case in ["polled", "rotated"]]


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


@pytest.mark.parametrize("case", ["renamed", *SLOW_CASES])
def test_a_new_pipeline_stops_at_a_table_that_may_be_an_erased_one(db, case: str) -> None:
    def run(*names: str) -> list:
        settings = {"poll": {"column": "id"}} if case == "polled" else {}
        tables = json.dumps([mirror_erasures.target(db, name, name, **settings) for name in names])
        file = db.cli.write("other.yaml", f"name: other\nsource: {db.source}\ntables: {tables}\n")
        return ["pipeline", "run", "-f", file, "--once"]

    columns = "(id int PRIMARY KEY, email text)"
    db.sql(f"CREATE TABLE people {columns}; INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.sync()
    db.cli.run("erase", "shop.people", "--key", 1)
    db.sql(f"CREATE TABLE staff {columns}; INSERT INTO staff VALUES (1, 'eve')")
    assert "ERASURE_INCOMPLETE" not in db.cli.run(*run("staff")).stderr
    db.sql("RENAME TABLE people TO persons; CREATE TABLE items (id int PRIMARY KEY, price int)")
    if case == "rotated":
        db.sql(f"DO sleep(1); CREATE TABLE people {columns}")
    db.cli.run(*run("staff", "items"))
    for _ in range(2):
        error = db.cli.fails(*run("staff", "items", "persons"), code=None)
        assert mirror_erasures.emails(db, "persons") == []
    db.cli.run("sql", re.findall(r'tidegate sql "(.*?)"', error)[0])
    db.cli.run(*run("staff", "items", "persons"))
    assert [mirror_erasures.emails(db, name) for name in ["staff", "persons"]] == [["eve"], ["bob"]]
    if case == "renamed":
        db.sql(f"CREATE TABLE guests {columns}; INSERT INTO guests VALUES (1, 'joe')")
        db.cli.fails(*run("guests"), code=None)
        db.cli.run("sql", "ALTER TABLE shop.guests SET TBLPROPERTIES ('erasure.sameSourceAs' = 'none')")
        db.cli.run(*run("guests"))
        assert mirror_erasures.emails(db, "guests") == ["joe"]


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [True, False], ids=["deleted in the source", "rebuilt and replaced"])
def test_a_renamed_table_is_copied_without_a_sign_of_erased_rows(db, is_deleted: bool) -> None:
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.sync()
    db.cli.run("erase", "shop.people", "--key", 1)
    db.sql("RENAME TABLE people TO persons")
    rebuild = "DO sleep(1); CREATE TABLE people LIKE persons; ALTER TABLE persons FORCE, ALGORITHM = COPY"
    db.sql("DELETE FROM persons WHERE id = 1" if is_deleted else rebuild)
    tables = json.dumps([mirror_erasures.target(db, "persons", "persons")])
    file = db.cli.write("other.yaml", f"name: other\nsource: {db.source}\ntables: {tables}\n")
    assert ("ERASURE_INCOMPLETE" in db.cli.run("pipeline", "run", "-f", file, "--once").stderr) != is_deleted
    assert "bob" in mirror_erasures.emails(db, "persons")


@pytest.mark.slow
def test_a_table_that_was_renamed_with_its_columns_warns(db) -> None:
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.sync()
    db.cli.run("erase", "shop.people", "--key", 1)
    db.sql("ALTER TABLE people RENAME COLUMN email TO address, RENAME TO persons")
    tables = json.dumps([mirror_erasures.target(db, "persons", "persons")])
    file = db.cli.write("other.yaml", f"name: other\nsource: {db.source}\ntables: {tables}\n")
    assert "ERASURE_INCOMPLETE" in db.cli.run("pipeline", "run", "-f", file, "--once").stderr
