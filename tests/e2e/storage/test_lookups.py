"""Rows by key: `tidegate get`, `GetRows` and its Python client."""

import datetime
import json
from decimal import Decimal

import deltalake
import pyarrow
import pytest
import tidegate
from recorded_s3 import recorded_s3

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'", "except_column_list": ["op"]}


def event(key, seq, op="U"):
    return {"id": key, "seq": seq, "op": op, "v": f"{key}@{seq}"}


def load(cli, **fields):
    """Leaves the keys -1 to 9 at version 2. Key 3 is updated, and key 4 is deleted."""
    cli.create(SPEC | fields)
    cli.apply("t", [event(key, 1) for key in range(-1, 10)])
    cli.apply("t", [event(3, 2), event(4, 2, "D")])


@pytest.mark.core
def test_rows_are_in_the_order_of_their_keys(any_cli):
    load(any_cli)
    done = any_cli.run("get", "t", 9, 4, 3, 77, -1, 9, "--columns", "v", "-o", "json")
    assert json.loads(done.stdout) == [{"v": value} for value in ["9@1", "3@2", "-1@1", "9@1"]]
    assert 'version 2; no row for "4", "77"' in done.stderr


@pytest.mark.parametrize("fields", [{"stored_as_scd_type": 2}, {"partition_by": ["v"]}, {"cluster_by": ["v"]}])
def test_every_kind_of_table_returns_the_current_rows(any_cli, fields):
    load(any_cli, **fields)
    assert any_cli.json("get", "t", 4, 3, 2, "--columns", "v,id") == [{"v": "3@2", "id": 3}, {"v": "2@1", "id": 2}]
    assert any_cli.json("get", "t", 2) == any_cli.json("read", "t", "--where", "id = 2")


def test_text_keys_may_look_like_other_values(any_cli):
    keys = ["7", "007", "1.50", "1e3", "true", "null", "two words"]
    any_cli.create(SPEC)
    any_cli.apply("t", [event(key, 1) for key in [*keys, "1.5", "1000"]])
    assert [row["id"] for row in any_cli.json("get", "t", *keys)] == keys


def test_invalid_requests_are_explained(any_cli):
    load(any_cli)
    assert "key 2 of 2" in any_cli.fails("get", "t", 1, "one", code=2)
    assert "values for id" in any_cli.fails("get", "t", '{"key": 1}', code=2)
    assert "invalid key" in any_cli.fails("get", "t", "1.5", code=2)
    assert "at most 10000 keys" in any_cli.fails("get", "t", *range(10_001), code=2)
    assert "UNKNOWN_COLUMN" in any_cli.run("get", "t", 1, "--columns", "absent", code=None).stderr
    assert "TABLE_NOT_FOUND" in any_cli.run("get", "absent", 1, code=None).stderr
    any_cli.run("sql", "CREATE TABLE heap (n INT)")
    assert "has no primary key" in any_cli.fails("get", "heap", 1, code=2)


@pytest.mark.core
def test_python_keys_have_every_type(serve):
    moment = datetime.datetime(2025, 1, 2, 3, 4, 5, 6, datetime.UTC)
    key = {"s": "é", "d": moment.date(), "t": moment, "n": Decimal("1.50"), "b": b"\x00\xff", "f": True}
    types = "s STRING, d DATE, t TIMESTAMP, n DECIMAL(6, 2), b BINARY, f BOOLEAN"
    with tidegate.connect(serve().endpoint, retry_timeout=0) as lake:
        lake.sql(f"CREATE TABLE t ({types}, v INT, PRIMARY KEY ({', '.join(key)}))")
        lake.sql(f"INSERT INTO t VALUES ({', '.join(map(tidegate.sql_literal, key.values()))}, 1)")
        other = key | {"f": False}
        found = lake.get_rows("t", [key, other, tuple(key.values())], min_version=1)
        assert (found.rows.to_pylist(), found.missing_keys, found.version) == ([key | {"v": 1}] * 2, [other], 1)
        assert lake.get_rows("t", [], columns=["v"]).rows.schema.names == ["v"]
        with pytest.raises(tidegate.TidegateError, match="version 2 is not available"):
            lake.get_rows("t", [key], min_version=2)
        with pytest.raises(tidegate.TidegateError, match="transaction"):
            lake.get_rows("t", [key], consistency="serializable")


def test_the_commit_of_another_engine_is_read_on_request(serve):
    node = serve()
    node.create(SPEC | {"partition_by": ["part"]})
    node.apply("t", [event(1, 1) | {"part": "a"}])
    assert len(node.json("get", "t", 1, 2)) == 1
    deltalake.DeltaTable(node.location("t")).update(new_values={"id": 2}, predicate="id = 1")
    assert [row["id"] for row in node.json("read", "t", "--where", "id IN (1, 2)")] == [2]
    assert [row["id"] for row in node.json("get", "t", 1, 2, "--min-version", 2)] == [2]


def test_a_warm_lookup_makes_no_request_to_the_store(cli, serve, tmp_path):
    with recorded_s3(tmp_path) as store:
        cli.env |= store.env | {"TIDEGATE_LAKE": "s3://lake/lookups"}
        node = serve()
        load(node)
        with tidegate.connect(node.endpoint) as lake:
            lake.get_rows("t", pyarrow.array([3, 4, 5]))
            store.take()
            assert lake.get_rows("t", [5, 4, 3]).rows["v"].to_pylist() == ["5@1", "3@2"]
        assert store.take() == []


def test_a_repeated_key_counts_against_the_memory_limit(cli):
    cli.create(SPEC)
    cli.apply("t", [event(1, 1) | {"v": "x" * 200_000}])
    assert "RESOURCE_EXHAUSTED" in cli.run("get", "t", *[1] * 10_000, code=None).stderr


TEXT_KEYS = ["{3F2504E0-4F89}", "[1]", "1", "1E3", "null", '"open', '{"other": 1}', '"both"', "both", "AB   "]


def load_text_keys(cli):
    cli.create(SPEC | {"schema": [{"name": name, "type": "string"} for name in ("id", "seq", "op", "v")]})
    cli.apply("t", [event(key, "1") for key in TEXT_KEYS])


@pytest.mark.core
def test_a_text_key_is_written_as_it_is_stored(any_cli):
    load_text_keys(any_cli)
    assert [row["id"] for row in any_cli.json("get", "t", *TEXT_KEYS)] == TEXT_KEYS
    assert [any_cli.json("explain", "t", "--key", key)["row"]["id"] for key in TEXT_KEYS] == TEXT_KEYS
    assert [row["id"] for row in any_cli.json("get", "t", '"[1]"', '{"id": "both"}')] == ["[1]", "both"]


def test_an_erasure_takes_exactly_the_written_text_key(cli):
    load_text_keys(cli)
    assert "including its quotes" in cli.fails("erase", "t", "--key", '"both"', code=2)
    for mistaken in ('{"ID": "1"}', '{"id": "1", "v": 3}', '["1"]'):
        assert "a JSON object with only id" in cli.fails("erase", "t", "--key", mistaken, code=2)
    assert "line 1" in cli.fails("erase", "t", "--keys", cli.write("padded", "AB   \n"), code=2)

    cli.run("erase", "t", "--key", "[1]", "--key", "1E3", "--key", json.dumps({"id": '"both"'}))
    cli.run("erase", "t", "--keys", cli.write("keys", '{3F2504E0-4F89}\n null \n"AB   "\n'))
    assert {row["id"] for row in cli.json("read", "t")} == {"1", '"open', '{"other": 1}', "both"}
