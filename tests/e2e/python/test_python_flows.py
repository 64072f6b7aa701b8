"""SQL and Databricks-style flows through the Python client."""

from datetime import UTC, date, datetime

import pyarrow as pa
import pytest
import tidegate
from tidegate import col, expr, struct

EVENTS = [
    {"id": 1, "city": "Pune", "tier": "silver", "op": "I", "seq": 1},
    {"id": 1, "city": "Goa", "tier": None, "op": "U", "seq": 4},
    {"id": 1, "city": "Pune", "tier": "gold", "op": "U", "seq": 2},
    {"id": 2, "city": "Agra", "tier": "gold", "op": "I", "seq": 1},
    {"id": 2, "city": None, "tier": None, "op": "D", "seq": 3},
]
FLOW = {
    "keys": [col("id")],
    "sequence_by": col("seq"),
    "apply_as_deletes": expr("op = 'D'"),
    "except_column_list": ["op", "seq"],
}
VARIANTS = {
    "plain": ({}, [(1, "Goa", None)]),
    "nulls": ({"ignore_null_updates": True, "sequence_by": struct("seq", "op")}, [(1, "Goa", "gold")]),
    "nulls_on": ({"ignore_null_updates_column_list": ["tier"], "once": True}, [(1, "Goa", "gold")]),
    "nulls_except": ({"ignore_null_updates_except_column_list": ["tier"]}, [(1, "Goa", None)]),
    "columns": ({"except_column_list": None, "column_list": ["id", "city"]}, [(1, "Goa")]),
    "truncated": ({"apply_as_truncates": "seq = 4"}, []),
    "history": (
        {"stored_as_scd_type": "2", "track_history_except_column_list": ["tier"]},
        [(1, "Pune", "gold", 1, 4), (1, "Goa", None, 4, None), (2, "Agra", "gold", 1, 3)],
    ),
}


@pytest.fixture
def dp(tmp_path, binary):
    with tidegate.connect(local=tmp_path / "data", binary=binary) as connection:
        yield connection


def values(dp, table):
    return [tuple(row.values()) for row in dp.read(table, order=True).to_pylist()]


@pytest.mark.core
def test_sql_keeps_its_session_and_reports_errors(dp):
    dp.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, city STRING)")
    assert dp.sql("INSERT INTO t VALUES (1, 'Pune'), (2, 'Goa')")["num_inserted_rows"].to_pylist() == [2]
    dp.sql("CREATE TEMPORARY VIEW v AS SELECT city FROM t WHERE id = 2")
    result = dp.sql("SELECT * FROM v")
    assert (result.to_pylist(), result.schema.metadata) == ([{"city": "Goa"}], None)
    with pytest.raises(tidegate.TidegateError, match="TABLE_NOT_FOUND"):
        dp.sql("SELECT * FROM missing")


@pytest.mark.parametrize("source", ["bronze", pa.Table.from_pylist(EVENTS)], ids=["table", "frame"])
def test_each_argument_takes_effect_and_a_rerun_changes_nothing(dp, source):
    dp.create_table({"name": "bronze", "mode": "append"})
    dp.apply("bronze", EVENTS)
    for name, (arguments, expected) in VARIANTS.items():
        dp.create_streaming_table(name)
        dp.create_auto_cdc_flow(name, source, **FLOW | arguments)
        assert values(dp, name) == expected, name
        version = dp.describe(name).version
        dp.apply_changes(name, source, **FLOW | arguments)
        assert dp.describe(name).version == version, name
    with pytest.raises(tidegate.TidegateError, match="INVALID_ALTER.*keys"):
        dp.create_auto_cdc_flow("plain", source, **FLOW | {"keys": ["city"]})


@pytest.mark.core
def test_a_flow_from_a_directory_picks_up_new_files(dp, cli):
    landing = cli.write("it's here/1.jsonl", EVENTS[:1]).parent
    dp.create_streaming_table("shop.users", comment="the shop's users", partition_cols=["city"])
    dp.create_auto_cdc_flow("shop.users", landing, **FLOW)
    cli.write("2.jsonl", EVENTS[1:]).rename(landing / "2.jsonl")
    dp.create_auto_cdc_flow("shop.users", landing, **FLOW)
    assert dp.read("shop.users").to_pylist() == [{"id": 1, "city": "Goa", "tier": None}]
    assert dp.describe("shop.users").spec["partition_by"] == ["city"]


@pytest.mark.parametrize(
    "version",
    [int, str, lambda n: date(2026, 5, n), lambda n: datetime(2026, 5, n, tzinfo=UTC)],
    ids=["int", "str", "date", "datetime"],
)
def test_a_snapshot_function_resumes_at_the_last_version(dp, version):
    one, two, three = map(version, [1, 2, 3])
    pune, goa = (pa.table({"id": [1], "city": [city]}) for city in ["Pune", "Goa"])
    dp.create_auto_cdc_from_snapshot_flow("t", {None: (pune, one), one: (goa, two)}.get, ["id"], 2)
    dp.apply_changes_from_snapshot("t", {two: (goa.slice(0, 0), three)}.get, ["id"], 2)
    assert values(dp, "t") == [(1, "Pune", one, two), (1, "Goa", two, three)]
    with pytest.raises(tidegate.TidegateError, match="OUT_OF_ORDER_SNAPSHOT_VERSION"):
        dp.apply_changes_from_snapshot("t", lambda latest: (goa, two), ["id"], 2)


def test_a_table_is_a_snapshot_source(dp):
    dp.sql("CREATE TABLE export (id BIGINT PRIMARY KEY); INSERT INTO export VALUES (1), (2)")
    dp.create_auto_cdc_from_snapshot_flow("t", "export", ["id"])
    dp.sql("DELETE FROM export WHERE id = 1")
    dp.create_auto_cdc_from_snapshot_flow("t", "export", ["id"])
    assert values(dp, "t") == [(2,)]


def test_unsupported_arguments_are_never_ignored(dp):
    for arguments in [{"system_sequence_by": "seq"}, {"stored_as_scd_type": "bitemporal"}, {"depends_on": ["f"]}]:
        with pytest.raises(tidegate.TidegateError, match=f"UNSUPPORTED.*{next(iter(arguments))}"):
            dp.create_auto_cdc_flow("t", EVENTS, **FLOW | arguments)
    with pytest.raises(tidegate.TidegateError, match="COLUMNS_AND_EXCEPT"):
        dp.create_auto_cdc_flow("t", EVENTS, **FLOW, column_list=["id"])
    with pytest.raises(TypeError, match="pyspark"):
        dp.create_auto_cdc_flow("t", EVENTS, ["id"], object())
    assert dp.tables() == []
