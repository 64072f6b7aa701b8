"""`table seed` starts a table from existing rows, which events then continue."""

import deltalake
import pyarrow as pa
import pytest
from history_samples import SPEC, draw_events, history_of
from support.sample_seed import SEED


@pytest.mark.core
def test_a_seeded_history_equals_that_of_all_events(any_cli, tmp_path):
    earlier, others = draw_events(SEED, 200)
    any_cli.create(SPEC | {"name": "old"})
    any_cli.apply("old", earlier)
    any_cli.create(SPEC | {"name": "t"})

    any_cli.apply("t", others[0::2])
    any_cli.run("table", "seed", "t", "--query", "SELECT * FROM old")
    any_cli.apply("t", others[1::2])
    assert any_cli.rows("t") == history_of(earlier + others)


def test_a_delta_table_is_loaded_once_and_masked(cli, tmp_path):
    rows = [{"id": 1, "city": "Oslo", "since": 10, "until": 20}, {"id": 1, "city": "Lima", "since": 20, "until": 99}]
    deltalake.write_deltalake(tmp_path / "old", pa.Table.from_pylist(rows))
    bounds = {"start": "since", "end": "until", "open_end": 99, "current": "is_current"}
    cli.env["SECRET"] = "0123456789" * 4
    masked = {"mask": {"city": "hash"}, "mask_secret": "env:SECRET", "apply_as_deletes": None}
    for name in "t", "replayed":
        cli.create(SPEC | {"name": name, "history_columns": bounds} | masked)

    for _ in range(2):
        cli.run("table", "seed", "t", tmp_path / "old")
    cli.apply("replayed", [{"id": 1, "city": row["city"], "seq": row["since"]} for row in rows])
    assert (cli.rows("t"), cli.json("table", "describe", "t")["version"]) == (cli.rows("replayed"), 1)
    assert "Oslo" not in str(cli.rows("t"))
    assert "TABLE_NOT_FOUND" in cli.fails("table", "seed", "missing", tmp_path / "old")


def test_a_partial_update_does_not_fill_the_null_of_a_loaded_version(cli):
    earlier, _ = draw_events(SEED, 50)
    cli.create(SPEC | {"name": "old"})
    cli.apply("old", earlier)
    cli.create(SPEC | {"name": "t", "ignore_null_updates": True})
    cli.run("table", "seed", "t", "--query", "SELECT * FROM old")
    assert cli.rows("t") == history_of(earlier)


def test_a_deleted_row_is_not_loaded_as_a_live_one(cli):
    cli.create(SPEC | {"name": "t", "stored_as_scd_type": 1, "delete_mode": "soft"})
    rows = "SELECT * FROM VALUES (1, 'Oslo', false), (2, 'Lima', true) AS old (id, city, is_deleted)"
    assert "a deleted row" in cli.fails("table", "seed", "t", "--query", rows)
    cli.run("table", "seed", "t", "--query", f"{rows} WHERE NOT is_deleted")
    assert [(row["id"], row["is_deleted"]) for row in cli.rows("t")] == [(1, False)]
