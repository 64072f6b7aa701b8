"""Values that contradict the type that an earlier batch inferred."""

import json
from typing import Any

import duckdb
import pyarrow
import pyarrow.parquet
import pytest
from deltalake import DeltaTable
from pyiceberg.table import StaticTable

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}
# The least integer that IEEE 754 cannot represent as a double.
INEXACT = 2**53 + 1


def order(key: int, price: float, seq: int = 1) -> dict[str, Any]:
    return {"id": key, "seq": seq, "price": price, "items": [{"n": 1, "fee": price}], "rates": [price]}


def warned(result: dict[str, Any], code: str) -> list[str]:
    """The paths with which the warnings start."""
    return sorted(warning["message"].split()[0] for warning in result.get("warnings", []) if warning["code"] == code)


def as_text(rows: list[dict[str, Any]]) -> list[str]:
    """Unlike a comparison of values, this distinguishes 1 from 1.0."""
    return sorted(json.dumps([row[name] for name in ("id", "price", "items", "rates")], sort_keys=True) for row in rows)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"iceberg": True},
        {"column_mapping": "name"},
        {"stored_as_scd_type": 2, "change_data_feed": True},
        {"mode": "append", "keys": [], "sequence_by": None},
    ],
    ids=["plain", "iceberg", "mapped", "history", "append"],
)
@pytest.mark.core
def test_a_fraction_converts_inferred_longs(cli: Any, other_readers: Any, fields: dict[str, Any]) -> None:
    cli.create(SPEC | fields)
    first = cli.write("a.jsonl", [order(1, 0), order(2, 10)])
    cli.apply("t", first)
    location = cli.location("t")
    features = set(DeltaTable(location).protocol().reader_features or [])
    result = cli.apply("t", cli.write("b.jsonl", [order(3, 4.99)]))
    assert warned(result, "COLUMN_CHANGED") == ["items[].fee", "price", "rates[]"]
    cli.apply("t", first, "--batch-id", "replay")

    expected = duckdb.sql(f"FROM read_json('{cli.cwd}/*.jsonl')").to_arrow_table().to_pylist()
    found = other_readers(location, polars="column_mapping" not in fields)
    found |= {"tidegate": cli.json("read", "t"), "feed": cli.json("changes", "t", "--from", 1)}
    if "iceberg" in fields:
        table = StaticTable.from_metadata(location)
        found["PyIceberg"] = table.scan().to_arrow().to_pylist()
        # The Iceberg specification has no promotion from long to double.
        assert len({schema.find_field("price").field_id for schema in table.schemas().values() if schema.fields}) == 2
    for reader, rows in found.items():
        assert as_text(rows) == as_text(expected), reader
    assert set(DeltaTable(location).protocol().reader_features or []) == features
    cli.run("verify", "t", "--index")


def test_csv_and_parquet_fractions_convert_a_column_on_workers(start_cluster: Any) -> None:
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"})
    cluster.start_worker("worker")
    cluster.wait(workers=1)
    cli = cluster.nodes[0]
    cli.create(SPEC)
    cli.apply("t", cli.write("a.csv", "id,seq,a,b\n1,1,5,6\n"))
    assert warned(cli.apply("t", cli.write("b.csv", "id,seq,a,b\n2,1,0.5,7.0\n")), "COLUMN_CHANGED") == ["a"]
    pyarrow.parquet.write_table(pyarrow.table({"id": [3], "seq": [1], "a": [1], "b": [0.1]}), cli.cwd / "c.parquet")
    cli.apply("t", "c.parquet")
    assert [(row["a"], row["b"]) for row in cli.rows("t")] == [(5, 6), (0.5, 7), (1, 0.1)]


@pytest.mark.parametrize(
    ("fields", "stored", "later"),
    [
        ({}, {}, [{"id": 2.5}]),
        ({}, {}, [{"seq": 2.5}]),
        ({}, {"price": INEXACT}, [{"price": 2.5}]),
        ({}, {"rates": [INEXACT]}, [{"rates": [2.5]}]),
        ({}, {}, [{"price": 2.5}, {"price": INEXACT}]),
        ({}, {}, [{"price": "0.123456789012345678"}]),
        ({}, {}, [{"price": 2.5}, {"price": "free"}]),
        ({"schema": [{"name": name, "type": "long"} for name in ("id", "seq", "price")]}, {}, [{"price": 2.5}]),
        ({"schema_evolution": "none"}, {}, [{"price": 2.5}]),
        ({"partition_by": ["price"]}, {}, [{"price": 2.5}]),
        ({"iceberg": True, "column_mapping": "name"}, {}, [{"price": 2.5}]),
        ({"on_invalid": "quarantine"}, {}, [{"price": 2.5}]),
    ],
)
def test_other_fractions_stay_invalid(cli: Any, fields: dict, stored: dict, later: list[dict]) -> None:
    cli.create(SPEC | fields)
    cli.apply("t", [order(1, 5) | stored])
    file = cli.write("later.jsonl", [order(2, 5) | values for values in later])
    if "on_invalid" in fields:
        assert cli.apply("t", file)["quarantined"] == 1
    else:
        assert "error[INVALID_VALUE]" in cli.fails("apply", "t", file, code=None)
    assert as_text(cli.rows("t")) == as_text([order(1, 5) | stored])


def test_the_feed_does_not_round_an_overwritten_integer(cli: Any) -> None:
    cli.create(SPEC)
    versions = [cli.apply("t", [order(1, price, seq)])["version"] for seq, price in enumerate([INEXACT, 5, 0.5])]
    assert "would round" in cli.fails("changes", "t", "--from", versions[0], code=None)
    assert cli.rows("t", "--version", versions[0])[0]["price"] == INEXACT
    assert [row["price"] for row in cli.json("changes", "t", "--from", versions[2])] == [5, 0.5]


@pytest.mark.parametrize("source", ["t", "./data/lake/t"])
def test_a_pipeline_follows_the_conversion_of_its_source(cli: Any, source: str) -> None:
    cli.create(SPEC | {"except_column_list": ["seq"]})
    pipeline = {"name": "p", "source": {"delta": source}, "tables": [{"name": "copy", "keys": ["id"]}]}

    def copied() -> list[str]:
        cli.run("pipeline", "run", "-f", "-", "--once", stdin=json.dumps(pipeline))
        return as_text(cli.rows("copy"))

    first = cli.apply("t", [order(1, 5)])["version"]
    assert copied() == as_text([order(1, 5)])
    cli.apply("t", [order(2, 6)])
    cli.apply("t", [order(1, 5.5, seq=2)])
    assert copied() == as_text([order(1, 5.5), order(2, 6.0)])
    if source == "t":
        cli.run("restore", "t", "--version", first)
        assert copied() == as_text([order(1, 5.0)])


@pytest.mark.parametrize(
    "fields",
    [{}, {"iceberg": True}, {"column_mapping": "name"}, {"mode": "append", "keys": [], "sequence_by": None}],
    ids=["plain", "iceberg", "mapped", "append"],
)
def test_a_nested_field_gets_the_type_of_its_first_value(cli: Any, other_readers: Any, fields: dict[str, Any]) -> None:
    cli.create(SPEC | fields)
    batches = [
        {"items": [], "ship": {"fee": None, "note": None, "to": None}},
        {"items": [{"n": None}], "ship": {"fee": 2.5, "note": "fragile", "to": {"zip": 7}}},
        {"items": [{"n": 3}], "ship": {"fee": None, "note": None, "to": None}},
    ]
    expected = [{"id": key, "seq": 1} | values for key, values in enumerate(batches)]
    for row in expected:
        cli.apply("t", cli.write(f"{row['id']}.jsonl", [row]))
    cli.apply("t", "0.jsonl", "--batch-id", "replay")

    found = other_readers(cli.location("t"), polars="column_mapping" not in fields)
    found |= {"tidegate": cli.json("read", "t"), "feed": cli.json("changes", "t", "--from", 1)}
    if "iceberg" in fields:
        found["PyIceberg"] = StaticTable.from_metadata(cli.location("t")).scan().to_arrow().to_pylist()
    for reader, rows in found.items():
        rows = sorted(rows, key=lambda row: row["id"])
        assert [{name: row[name] for name in expected[0]} for row in rows] == expected, reader


def test_other_values_in_a_field_that_holds_strings_are_reported(cli: Any) -> None:
    def apply(key: int, extra: object, **ship: object) -> list[str]:
        return warned(cli.apply("t", [{"id": key, "seq": 1, "extra": extra, "ship": ship}]), "STORED_AS_TEXT")

    cli.create(SPEC)
    assert apply(1, {}, fee=None, sizes=[]) == []
    assert apply(2, {}, fee="007", sizes=["S"]) == []
    assert apply(3, {"a": 1}, fee=2.5, sizes=[7]) == ["extra", "ship.fee", "ship.sizes[]"]
    assert [row["ship"]["fee"] for row in cli.rows("t")] == [None, "007", "2.5"]


def test_a_key_with_a_fraction_is_a_string(cli: Any) -> None:
    cli.create(SPEC)
    cli.apply("t", cli.write("a.csv", "id,seq\n1.1,1\n1.10,1\n"))
    assert sorted(row["id"] for row in cli.rows("t")) == ["1.1", "1.10"]


@pytest.mark.parametrize(
    ("name", "content"), [("a.csv", "id,seq\n1.0,1\n2.0,1\n"), ("a.jsonl", '{"id":1.0,"seq":1}\n{"id":2.0,"seq":1}\n')]
)
def test_a_whole_key_with_a_point_is_an_integer(cli: Any, name: str, content: str) -> None:
    cli.create(SPEC)
    cli.apply("t", cli.write(name, content))
    cli.apply("t", [{"id": 1, "seq": 2}])
    assert cli.rows("t") == [{"id": 1, "seq": 2}, {"id": 2, "seq": 1}]


@pytest.mark.parametrize(
    ("content", "source", "expected"),
    [
        ("id,seq,v\n1,1,5\n2,1,NULL\n", {"null_value": "NULL"}, [5, None]),
        ("id,seq,v\n1,1,a\n2,1,\\N\n", {"null_value": "\\N"}, ["a", None]),
        ("id\tseq\tv\n1\t1\ta\\tb\n2\t1\t\\N\n", {"text_export": "postgres"}, ["a\tb", None]),
        (",id,seq\n2026-05-01,1,1\n", {"columns": {"": "v"}}, ["2026-05-01"]),
    ],
    ids=["word", "escape", "export", "unnamed"],
)
def test_a_misread_cell_stops_the_table_and_names_its_setting(
    cli: Any, content: str, source: dict, expected: list
) -> None:
    cli.create(SPEC)
    file = cli.write("a.csv", content)
    error = cli.fails("apply", "t", file)
    assert "TABLE_WOULD_DIFFER" in error and f"source.{next(iter(source))}" in error

    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(SPEC | {"source": source}))
    cli.apply("t", file)
    assert [row["v"] for row in cli.rows("t")] == expected


def test_text_that_resembles_null_or_an_escape_stays(cli: Any) -> None:
    cli.create(SPEC)
    cli.apply("t", cli.write("a.tsv", "id\tseq\tv\n1\t1\tNull\n2\t1\tC:\\temp\n"))
    cli.apply("t", cli.write("b.csv", 'id,seq,v\n3,1,"\\N"\n4,1,CORP\\Nina\n'))
    assert [row["v"] for row in cli.rows("t")] == ["Null", "C:\\temp", "\\N", "CORP\\Nina"]
