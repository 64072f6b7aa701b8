"""A mirror does not bring an erased person back."""

import mirror_erasures
import pytest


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
