"""A mirror does not bring an erased person back."""

import pytest
from support import mirror_erasures


@pytest.mark.core
def test_changes_from_before_the_erasure_are_dropped(db):
    mirror_erasures.assert_backlog_is_dropped(db)


def test_rows_without_a_key_stay_erased(db):
    mirror_erasures.assert_rows_without_a_key_stay_erased(db)


def test_neither_a_poll_nor_a_backup_has_an_erased_key(db):
    mirror_erasures.assert_polls_bring_nobody_back(db)


def test_other_targets_of_the_source_follow_an_erasure(db) -> None:
    mirror_erasures.assert_other_targets_follow(db)


def test_a_cascade_follows_a_reject_with_a_text_key(db):
    mirror_erasures.assert_a_reject_with_a_text_key_is_followed(db)


def test_a_backlog_is_dropped_after_the_clock_was_set_back(db) -> None:
    def update(sql: str) -> None:
        db.admin(
            f"SELECT pg_replication_origin_create('{db.name}');"
            f"SELECT pg_replication_origin_session_setup('{db.name}');"
            f"BEGIN; SELECT pg_replication_origin_xact_setup('0/1', now() + '1 day'); {sql}; COMMIT"
        )

    mirror_erasures.assert_backlog_ends_at_a_position(db, update)


@pytest.mark.slow
def test_a_running_copy_omits_erased_keys(db, eventually) -> None:
    rows = 300_000
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text)")
    db.sql(f"INSERT INTO people SELECT n, md5(n::text) FROM generate_series(1, {rows}) n")
    db.pipeline()

    def bounds() -> list[int]:
        return list(db.cli.json("sql", "SELECT min(id) AS a, max(id) AS b, count(*) AS c FROM shop.people")[0].values())

    with db.running():
        eventually((db.cli.cwd / f"data/lake/shop.people/_delta_log/{1:020}.json").exists)
        db.cli.run("erase", "shop.people", "--key", 1, "--key", rows, "--allow-remains")
        eventually(lambda: bounds()[2] >= rows - 2)
        assert bounds() == [2, rows - 1, rows - 2]
        db.cli.run("verify", "shop.people", "--erased")


def test_a_new_pipeline_knows_a_renamed_source_by_its_oid(db) -> None:
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.sync()
    db.cli.run("erase", "shop.people", "--key", 1)
    db.sql("ALTER TABLE people RENAME TO persons")
    spec = f"name: other\nsource: {db.source}\ntables: [{{match: public.persons, name: shop.persons}}]\n"
    db.cli.run("pipeline", "run", "-f", db.cli.write("other.yaml", spec), "--once")
    assert mirror_erasures.emails(db, "persons") == ["bob"]
