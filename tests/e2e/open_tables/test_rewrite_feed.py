"""delta-rs reads the feed of a commit that swaps whole files, or the table warns."""

import json
from collections import Counter
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from deltalake import DeltaTable, QueryBuilder

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual", "change_data_feed": True}
REPLACE = "CREATE OR REPLACE TABLE t TBLPROPERTIES (delta.enableChangeDataFeed = true) AS SELECT"


def create_with_vector(cli: Any, **fields: Any) -> int:
    cli.create(SPEC | fields)
    cli.apply("t", [{"id": key, "seq": 1, "n": key, "note": "a"} for key in (1, 2, 3)])
    return int(cli.apply("t", [{"id": 1, "seq": 2, "n": 5, "note": "b"}])["version"])


def replace(cli: Any, query: str) -> None:
    rows = "* FROM VALUES (1), (2), (3) AS v(id)"
    cli.run("sql", f"{REPLACE} {rows}; DELETE FROM t WHERE id = 1; {REPLACE} {query}")


def fill(cli: Any, **fields: Any) -> None:
    schema = [{"name": name, "type": "long"} for name in ("id", "seq", "n")]
    schema += [{"name": "note", "type": "string"}, {"name": "extra", "type": "long", "default": "7"}]
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(SPEC | fields | {"schema": schema}))


def warns(cli: Any) -> bool:
    return any(warning["code"] == "FEED_NOT_PORTABLE" for warning in cli.json("table", "describe", "t")["warnings"])


def has_change_files(cli: Any) -> bool:
    """Whether the latest commit has them. delta-rs 1.8 reads it either way, but 1.6 needs them."""
    commit = max(Path(cli.location("t"), "_delta_log").glob(f"{'[0-9]' * 20}.json"))
    return any("cdc" in json.loads(line) for line in commit.read_text().splitlines())


def assert_feed_reproduces_table(cli: Any) -> None:
    table = DeltaTable(cli.location("t"))
    expected = pyarrow.table(QueryBuilder().register("t", table).execute("SELECT * FROM t").read_all())
    feeds = [pyarrow.table(table.load_cdf(starting_version=0).read_all()).to_pylist()]
    for feed in [*feeds, cli.json("changes", "t", "--from", 0)]:
        replayed: Counter[tuple[Any, ...]] = Counter()
        for row in feed:
            sign = 1 if row["_change_type"] in ("insert", "update_postimage") else -1
            replayed[tuple(row[name] for name in expected.column_names)] += sign
        assert replayed == Counter(tuple(row.values()) for row in expected.to_pylist())
    assert not warns(cli)


@pytest.mark.core
def test_a_replacement_has_change_files(cli: Any) -> None:
    replace(cli, "* FROM t WHERE id < 3")
    assert has_change_files(cli)
    assert_feed_reproduces_table(cli)


def test_a_new_default_and_its_restores_have_change_files(cli: Any) -> None:
    plain = create_with_vector(cli)
    fill(cli)
    assert has_change_files(cli)
    filled = cli.apply("t", [{"id": 2, "seq": 2, "extra": 8}])["version"]
    assert_feed_reproduces_table(cli)
    cli.run("restore", "t", "--version", plain)
    assert has_change_files(cli)
    last = cli.json("restore", "t", "--version", filled)["version"]
    assert has_change_files(cli)
    feed = pyarrow.table(DeltaTable(cli.location("t")).load_cdf(starting_version=last).read_all()).to_pylist()
    assert sorted((row["_change_type"], row["id"], row["extra"]) for row in feed) == [
        *(("delete", key, None) for key in (1, 2, 3)),
        *(("insert", key, extra) for key, extra in [(1, 7), (2, 8), (3, 7)]),
    ]


def test_a_replacement_with_other_columns_warns(cli: Any) -> None:
    replace(cli, "id AS other FROM t")
    assert warns(cli)


def test_a_restore_to_integers_warns(cli: Any) -> None:
    version = create_with_vector(cli)
    cli.apply("t", [{"id": 1, "seq": 3, "n": 5.5}])
    assert not warns(cli)
    cli.run("restore", "t", "--version", version)
    assert warns(cli)


def test_the_rows_of_a_table_with_hidden_columns_are_not_copied(cli: Any) -> None:
    create_with_vector(cli, mask={"note": "null"})
    directory = Path(cli.location("t"), "_change_data")
    files = set(directory.iterdir())
    fill(cli, mask={"note": "null"})
    assert set(directory.iterdir()) == files
    assert warns(cli)


def test_the_default_feed_copies_nothing_and_describe_names_the_setting(cli: Any) -> None:
    create_with_vector(cli, change_data_feed="inferred")
    fill(cli, change_data_feed="inferred")
    assert not Path(cli.location("t"), "_change_data").exists()
    assert "change_data_feed: true" in cli.run("table", "describe", "t").stderr
