"""No value changes silently when a restore or a merge gives its column another type."""

import json
from typing import Any

import pytest

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "except_column_list": ["seq"], "maintenance": "manual"}


def apply(cli: Any, seq: int, key: int = 1, **values: Any) -> int:
    return int(cli.apply("t", [{"id": key, "seq": seq} | values])["version"])


def copied(cli: Any, source: str, **options: Any) -> list[dict[str, Any]]:
    pipeline = {"name": "p", "source": {"delta": source} | options, "tables": [{"name": "copy", "keys": ["id"]}]}
    cli.run("pipeline", "run", "-f", "-", "--once", stdin=json.dumps(pipeline))
    return list(cli.rows("copy"))


@pytest.mark.parametrize(("whole", "fraction"), [pytest.param(5, 5.5, marks=pytest.mark.core), ([5], [5.5])])
def test_the_feed_does_not_truncate_a_fraction(cli: Any, whole: Any, fraction: Any) -> None:
    cli.create(SPEC)
    first = apply(cli, 1, price=whole)
    apply(cli, 2, price=fraction)
    restored = cli.json("restore", "t", "--version", first)["version"]
    assert "column price: its current type" in cli.fails("changes", "t", "--from", restored, code=None)
    assert "column price" in cli.fails("changes", "t", "--from", first, "--to", restored - 1, code=None)
    later = apply(cli, 3, key=2, price=whole)
    assert [row["price"] for row in cli.json("changes", "t", "--from", later)] == [whole]


@pytest.mark.parametrize("source", ["t", "./data/lake/t"])
@pytest.mark.parametrize("change", ["conversion", "widening"])
def test_a_pipeline_follows_a_restore_to_integers(cli: Any, source: str, change: str) -> None:
    schema = [{"name": name, "type": "int"} for name in ("id", "seq", "price")]
    cli.create(SPEC | ({"schema": schema} if change == "widening" else {}))
    first = apply(cli, 1, price=5)
    copied(cli, source)
    if change == "widening":
        schema[-1]["type"] = "double"
        cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(SPEC | {"schema": schema}))
    apply(cli, 2, price=5.5)
    apply(cli, 2, key=2, price=0.5, note="new")
    assert [row["price"] for row in copied(cli, source)] == [5.5, 0.5]
    cli.run("restore", "t", "--version", first)
    apply(cli, 3, key=3, price=7)
    assert copied(cli, source) == [{"id": 1, "price": 5}, {"id": 3, "price": 7}]


def test_a_pipeline_follows_a_restore_that_also_undoes_a_rename_and_a_drop(cli: Any) -> None:
    cli.create(SPEC)
    first = apply(cli, 1, price=5, note="a")
    copied(cli, "t")
    cli.run("table", "alter", "t", "--rename-column", "price", "cost")
    cli.run("table", "alter", "t", "--drop-column", "note")
    apply(cli, 2, cost=5.5)
    cli.run("restore", "t", "--version", first)
    assert copied(cli, "t") == [{"id": 1, "price": 5, "note": "a"}]


def test_a_pipeline_that_skips_changes_reads_the_appends_before_a_restore(cli: Any) -> None:
    cli.create(SPEC)
    first = apply(cli, 1, price=5)
    copied(cli, "t", skip_change_commits=True)
    apply(cli, 1, key=2, price=0.5)
    cli.run("restore", "t", "--version", first)
    assert [row["price"] for row in copied(cli, "t", skip_change_commits=True)] == [5, 0.5]


@pytest.mark.parametrize("value", [7, -(2**63), 2**53 + 2, 2**53 + 1, 2**63 - 1])
def test_a_long_merges_with_a_double_if_it_is_exact(cli: Any, value: int) -> None:
    cli.create(SPEC)
    apply(cli, 1, price=0.5)
    apply(cli, 1, key=2, cost=value)
    merge = ("table", "alter", "t", "--rename-column", "price", "cost")
    if float(value) == value:
        cli.run(*merge)
        assert [float(row["cost"]) for row in cli.rows("t")] == [0.5, value]
        cli.run("changes", "t", "--from", 1)
    else:
        assert "cannot be merged" in cli.fails(*merge, code=None)
        assert [row["cost"] for row in cli.rows("t")] == [None, value]


@pytest.mark.parametrize("column", ["id", "price"])
def test_the_feed_of_a_restore_that_undoes_a_rename_has_the_removed_values(cli: Any, column: str) -> None:
    cli.create(SPEC)
    first = apply(cli, 1, price=5)
    apply(cli, 1, key=2, price=7)
    cli.run("table", "alter", "t", "--rename-column", column, "other")
    restored = cli.json("restore", "t", "--version", first)["version"]
    for start, inserts in [(restored, []), (first, [(1, 5, "insert"), (2, 7, "insert")])]:
        feed = cli.json("changes", "t", "--from", start)
        assert [(row["id"], row["price"], row["_change_type"]) for row in feed] == [*inserts, (2, 7, "delete")]
