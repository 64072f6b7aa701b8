"""Batches obey the constraints that SQL declares: `NOT NULL` and `PRIMARY KEY`."""

import pytest

KEYED = "CREATE TABLE t (id INT PRIMARY KEY, n INT, tags ARRAY<STRING>); INSERT INTO t VALUES (1, 10, array('a'))"
STORED = {"id": 1, "n": 10, "tags": ["a"]}


def refusal(cli, events: list[dict]) -> str:
    return cli.fails("apply", "t", cli.write("refused.jsonl", events))


@pytest.mark.core
@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
def test_null_in_a_not_null_column_fails_until_the_constraint_is_dropped(any_cli, key):
    any_cli.run("sql", f"CREATE TABLE t (id INT {key}, n INT NOT NULL)")
    events = [{"id": 1, "n": 1}, {"id": 2, "n": None}]
    assert "line 2, field n: the column is NOT NULL" in refusal(any_cli, events)
    assert "DROP NOT NULL" in refusal(any_cli, [{"id": 3}])
    assert any_cli.rows("t") == []

    any_cli.run("sql", "ALTER TABLE t ALTER COLUMN n DROP NOT NULL")
    any_cli.apply("t", events)
    assert any_cli.json("sql", "SELECT * FROM t ORDER BY id") == events


def test_null_in_a_not_null_column_can_be_quarantined(cli):
    cli.run("sql", "CREATE TABLE t (id INT, n INT NOT NULL) TBLPROPERTIES (tidegate.on_invalid = 'quarantine')")
    cli.apply("t", [{"id": 1, "n": 1}, {"id": 2, "n": None}])
    assert cli.rows("t") == [{"id": 1, "n": 1}]
    assert [reject["field"] for reject in cli.json("rejects", "t")] == ["n"]


def test_a_partial_update_may_omit_a_not_null_column_only_if_its_key_has_a_value(cli):
    properties = "tidegate.sequence_by = 'seq', tidegate.ignore_null_updates = true"
    cli.run("sql", f"CREATE TABLE t (id INT PRIMARY KEY, seq INT, n INT NOT NULL) TBLPROPERTIES ({properties})")
    cli.apply("t", [{"id": 1, "seq": 1, "n": 5}, {"id": 1, "seq": 2}])
    cli.apply("t", [{"id": 1, "seq": 3, "n": None}])
    assert "omits the NOT NULL column n" in refusal(cli, [{"id": 2, "seq": 4}])
    assert cli.rows("t") == [{"id": 1, "seq": 3, "n": 5}]


@pytest.mark.parametrize("definition", ["PRIMARY KEY", "NOT NULL"])
def test_an_empty_partition_value_is_invalid_where_null_is(cli, definition):
    cli.run("sql", f"CREATE TABLE t (c STRING {definition}, n INT) PARTITIONED BY (c)")
    assert "field c: Delta stores an empty partition value as NULL" in refusal(cli, [{"c": "", "n": 1}])
    assert cli.rows("t") == []


@pytest.mark.core
def test_a_primary_key_refuses_records_that_would_be_skipped_with_other_values(any_cli):
    any_cli.run("sql", KEYED)
    for events in [
        [{"id": 2}, STORED | {"n": 11}],
        [{"id": 2}, STORED | {"n": None}],
        [{"id": 2}, STORED | {"tags": ["b"]}],
        [{"id": 2, "n": 1}, {"id": 2, "n": 2}],
    ]:
        error = refusal(any_cli, events)
        assert "DUPLICATE_KEY" in error
        assert "record 2" in error
    assert any_cli.rows("t") == [STORED]


def test_a_primary_key_accepts_equal_records(cli):
    cli.run("sql", KEYED)
    new = {"id": 2, "n": None, "tags": None}
    cli.apply("t", [STORED, new, new])
    assert cli.rows("t") == [STORED, new]


def test_a_table_that_names_the_mode_skips_changed_rows_and_shows_it(cli):
    cli.run("sql", KEYED)
    assert "TBLPROPERTIES" not in cli.run("sql", "SHOW CREATE TABLE t", "-o", "csv").stdout
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES (tidegate.mode = 'insert_only')")
    cli.apply("t", [STORED | {"n": 11}])
    assert cli.rows("t") == [STORED]
    assert "'tidegate.mode' = 'insert_only'" in cli.run("sql", "SHOW CREATE TABLE t", "-o", "csv").stdout


def test_a_repeated_record_may_reorder_the_members_of_a_variant(cli):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, v VARIANT)")
    cli.apply("t", [{"id": 1, "v": {"a": 1, "b": 2}}])
    cli.apply(
        "t", [{"id": 1, "v": {"b": 2, "a": 1}}, {"id": 2, "v": {"a": 1, "b": 2}}, {"id": 2, "v": {"b": 2, "a": 1}}]
    )
    assert len(cli.rows("t")) == 2
    assert "DUPLICATE_KEY" in cli.fails("apply", "t", cli.write("other.jsonl", [{"id": 1, "v": {"a": 2, "b": 1}}]))
