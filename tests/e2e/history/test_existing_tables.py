"""`table seed` starts a table from existing rows, which events then continue."""

import itertools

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
    assert (cli.rows("t"), cli.json("table", "describe", "t")["version"]) == (cli.rows("replayed"), 2)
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


TOWNS = {"name": "t", "keys": ["id"], "sequence_by": "seq", "except_column_list": ["seq"], "stored_as_scd_type": 2}
OLD = "SELECT 1 AS id, 'Bern' AS town, 'free' AS plan, 7 AS sk, 10 AS __START_AT, 99991231 AS __END_AT"


def versions(cli, *columns):
    return [tuple(row[name] for name in ("__START_AT", "__END_AT", *columns)) for row in cli.rows("t")]


@pytest.mark.parametrize("suffix", [pytest.param("csv", marks=pytest.mark.core), "jsonl"])
def test_a_column_that_only_the_seed_has_is_neither_tracked_nor_inherited(cli, suffix):
    events = [(20, "Bern"), (30, "Graz"), (40, "Graz")]
    cli.create(TOWNS)
    for order in itertools.permutations(events):
        for _ in range(2):
            cli.run("table", "seed", "t", "--query", OLD)
        for seq, town in order:
            row = {"id": 1, "town": town, "plan": "free", "seq": seq}
            text = f"id,town,plan,seq\n1,{town},free,{seq}\n"
            cli.apply("t", cli.write(f"{seq}.{suffix}", text if suffix == "csv" else [row]), "--force")
        assert versions(cli, "town", "sk") == [(10, 30, "Bern", 7), (30, None, "Graz", None)]
        cli.run("restore", "t", "--version", 0)


@pytest.mark.parametrize("setting", [{"ignore_null_updates": True}, {"absent_fields": "keep"}])
def test_a_partial_update_carries_the_values_of_a_seed_over(cli, setting):
    cli.create(TOWNS | setting)
    cli.run("table", "seed", "t", "--query", OLD)
    file = cli.write("a.csv", "id,town,seq\n1,Graz,20\n")
    cli.apply("t", file if "absent_fields" in setting else [{"id": 1, "town": "Graz", "seq": 20}])
    assert versions(cli, "town", "plan") == [(10, 20, "Bern", "free"), (20, None, "Graz", "free")]


@pytest.mark.core
def test_a_seed_is_known_by_its_source_and_forgotten_with_its_rows(any_cli):
    cli, (east, west) = any_cli, (f"SELECT {key} AS id, 1 AS seq" for key in (1, 2))
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    for undo in ("sql", "TRUNCATE TABLE t"), ("restore", "t", "--version", 0), ("sql", "TRUNCATE TABLE t"):
        cli.run("table", "seed", "t", "--query", east)
        assert "--name" in cli.fails("table", "seed", "t", "--query", west, code=None)
        cli.run("table", "seed", "t", "--query", west, "--name", "west")
        version = cli.json("table", "describe", "t")["version"]
        cli.run("table", "seed", "t", "--query", east)
        assert ([row["id"] for row in cli.rows("t")], cli.json("table", "describe", "t")["version"]) == (
            [1, 2],
            version,
        )
        cli.run(*undo)


def test_a_directory_needs_no_slash(cli):
    deltalake.write_deltalake(cli.cwd / "old", pa.table({"id": [1], "seq": [1]}))
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    cli.run("table", "seed", "t", "old")
    assert cli.rows("t") == [{"id": 1, "seq": 1}]
