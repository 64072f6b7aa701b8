"""`ties: later_batch` (R-T7) against the results recorded from Spark's AUTO CDC, and with other table settings."""

import json

import pytest
from tie_histories import RECORDED, batches, compare, recorded_histories, run_flows, states

COLUMNS = {"id": "integer", "a": "string", "b": "string", "op": "string", "seq": "integer"}
LATER = {
    "name": "t",
    "schema": [{"name": name, "type": kind} for name, kind in COLUMNS.items()],
    "keys": ["id"],
    "sequence_by": "seq",
    "apply_as_deletes": "op = 'D'",
    "except_column_list": ["op", "seq"],
}
SPEC = LATER | {"ties": "greatest_value"}
both_types = pytest.mark.parametrize("scd", [1, 2])


def apply(cli, *histories):
    """Applies one history for each key; returns the last batch's result."""
    return [cli.apply("t", events, "--batch-id", f"batch-{cli.files}") for events in batches(histories)][-1]


def shown(cli, count=1):
    return states(cli.rows("t"), count)


def current(scd, *values):
    """The states of keys whose only upsert is at sequence 1."""
    return [f"{value}:1-" if value and scd == 2 else value for value in values]


@pytest.mark.core
def test_flows_agree_with_spark_except_for_the_known_differences(cli):
    histories, recorded = recorded_histories(), json.loads(RECORDED.read_text())
    compare(histories, [recorded[history] for history in histories], run_flows(cli, histories))


@both_types
def test_a_repeated_batch_changes_nothing_but_its_events_win_in_a_new_one(cli, scd):
    cli.create(LATER | {"stored_as_scd_type": scd})
    first, second = batches(["1yq | 1xp"])
    for batch_id, events in (("first", first), ("second", second), ("first", first)):
        cli.apply("t", events, "--batch-id", batch_id)
    assert (shown(cli), cli.json("table", "describe", "t")["version"]) == (current(scd, "xp"), 2)
    cli.apply("t", first, "--batch-id", "third")
    assert shown(cli) == current(scd, "yq")


@both_types
def test_the_last_record_of_a_batch_wins(cli, scd):
    cli.create(LATER | {"stored_as_scd_type": scd})
    apply(cli, "1yp 1xq", "1xq 1yp", "1xp 1-", "1zz | 1yp 1xq", "1yp | 1yp 1xq 1yp", "1xq | 1- 1_p")
    assert shown(cli, 6) == current(scd, "xq", "yp", "", "xq", "yp", "_p")


@both_types
def test_a_table_keeps_the_greatest_value_until_it_is_altered(cli, scd):
    def alter(spec):
        cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec | {"stored_as_scd_type": scd}))

    cli.create(SPEC | {"stored_as_scd_type": scd})
    apply(cli, "1yp | 1xp", "1xp | 1yp", "1xp | 1-", "1- | 1xp")
    assert shown(cli, 4) == current(scd, "yp", "yp", "xp", "xp")
    alter(LATER)
    assert shown(cli, 4) == current(scd, "yp", "yp", "xp", "xp")
    apply(cli, "1xp", "1xp", "1wp", "1wp")
    assert shown(cli, 4) == current(scd, "xp", "xp", "wp", "wp")
    alter(SPEC)
    apply(cli, "1wp", "1yp")
    assert shown(cli, 4) == current(scd, "xp", "yp", "wp", "wp")


@pytest.mark.parametrize(
    ("scd", "expected"),
    [(1, ["xq", "yp", "xq", "yp"]), (2, ["xq:1-", "yp:1-", "xq:1-", "yq:1-2 yp:2-"])],
)
def test_a_later_partial_update_replaces_only_the_values_that_it_sets(cli, scd, expected):
    cli.create(LATER | {"stored_as_scd_type": scd, "ignore_null_updates": True})
    apply(cli, "1yq | 1x_", "1yq | 1_p", "1yq 2_q | 1x_", "1zq 2_p | 1y_")
    assert shown(cli, 4) == expected


def test_soft_deletes(cli):
    cli.create(LATER | {"delete_mode": "soft"})
    apply(cli, "1yq | 1xp", "1xp | 1-", "1yq 2- | 2xp", "1yq 2- | 1xp", "1xp 2- | 2-")
    assert shown(cli, 5) == ["xp"] * 5
    marks = [(row["is_deleted"], row["deleted_at"]) for row in cli.rows("t")]
    assert marks == [(False, None), (True, 1), (False, None), (True, 2), (True, 2)]


@both_types
@pytest.mark.parametrize("feed", ["inferred", True])
def test_the_change_feed_has_the_net_changes_of_ties(cli, scd, feed):
    cli.create(LATER | {"stored_as_scd_type": scd, "change_data_feed": feed})
    apply(cli, "1yq | 1xp", "1xp | 1xp", "1xp | 1-", "1- | 1xp")
    found = sorted((row["id"], row["_change_type"], row["a"]) for row in cli.json("changes", "t", "--from", 2))
    updated = [(0, "update_postimage", "x"), (0, "update_preimage", "y")]
    assert found == [*updated, (2, "delete", "x"), (3, "insert", "x")]


@both_types
def test_a_tie_warns_unless_the_order_decides_it(cli, scd):
    def warning(history, key):
        result = apply(cli, *[""] * key, history)
        return "".join(warning["message"] for warning in result["warnings"] if warning["code"] == "TIES")

    cli.create(LATER | {"stored_as_scd_type": scd})
    ordered = ["1yq | 1xp", "1- | 1-", "1xp 1yq", "1xp | 1-", "1- | 1xp", "1yq | 1yq 1xp"]
    assert [warning(history, key) for key, history in enumerate(ordered)] == [""] * len(ordered)
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(SPEC | {"stored_as_scd_type": scd}))
    assert "ties: later_batch" in warning("1yq | 1xp", len(ordered))


def test_listed_values_have_no_order(cli):
    rows = "VALUES (0, 'y', 'p', 1), (0, 'x', 'q', 1) AS rows(id, a, b, seq)"
    flow = f"CREATE FLOW f AS AUTO CDC ONCE INTO t FROM (SELECT * FROM {rows}) KEYS (id) SEQUENCE BY seq"
    assert "nothing in their input orders this tie" in cli.fails("sql", f"CREATE STREAMING TABLE t; {flow}")
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.ties' = 'greatest_value')")
    assert "warning[TIES]" in cli.run("sql", flow).stderr
    assert shown(cli) == ["yp1"]
