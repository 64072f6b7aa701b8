"""Whatever a reader skips by statistics, a filter returns the rows of a full scan."""

import math
import random
from typing import Any

import deltalake
import filter_rig as rig
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from filter_rig import COLUMNS, Filter
from open_tables_rig import alter, events, spec
from support.sample_seed import SEED

ALL_COLUMNS = {"delta.dataSkippingNumIndexedCols": "-1"}
TABLES = {"default": {"iceberg": False}, "all columns": {"properties": ALL_COLUMNS}}
FIXED = {"id": "long", "seq": "long", "op": "string"}
SCHEMA = pa.schema(
    [("id", pa.int64()), ("seq", pa.int64()), ("op", pa.string())]
    + [(name, column.arrow_type) for name, column in COLUMNS.items()]
)
FILES = 6


def fill(cli: Any, rng: random.Random) -> list[dict[str, Any]]:
    """Writes files with a narrow range of each column, and updates and deletes some rows. Returns the live rows."""
    rows: dict[int, dict[str, Any]] = {}
    positions = {name: rng.sample(range(FILES), FILES) for name in COLUMNS}
    for number in range(FILES):
        choices = {}
        for name, column in COLUMNS.items():
            first = positions[name][number] * (len(column.ascending) - 2) // (FILES - 1)
            values = column.ascending[first : first + rng.randint(2, 3)]
            choices[name] = rng.choice([values, values, values, [*values, None], [values[-1], None], [None]])
        changes = [(key, "u") for key in range(number * 10, number * 10 + 10)]
        changes += zip(rng.sample(sorted(rows), min(len(rows), 4)), "uudd", strict=False)
        batch = [
            {"id": key, "seq": number, "op": op} | {name: rng.choice(values) for name, values in choices.items()}
            for key, op in changes
        ]
        path = cli.cwd / f"{number}.parquet"
        pq.write_table(pa.Table.from_pylist(batch, SCHEMA), path)
        cli.apply("t", path)
        rows |= {row["id"]: row for row in batch}
    return [row for row in rows.values() if row["op"] == "u"]


def sample_filters(rng: random.Random, per_column: int) -> list[Filter]:
    # Only NaN and infinity match these, although Parquet's bounds would omit NaN.
    filters = [Filter("f32", ">", 2.0**100), Filter("f64", ">", math.inf)]
    for name, column in COLUMNS.items():
        comparisons = [Filter(name, test, value) for test in rig.COMPARISONS for value in column.ascending]
        filters += rng.sample(comparisons, min(per_column, len(comparisons)))
        filters.append(Filter(name, rng.choice(list(rig.NULL_TESTS))))
    return filters


def mismatches(cli: Any, rows: list[dict[str, Any]], filters: list[Filter], has_iceberg: bool) -> list[str]:
    location = cli.location("t")
    # PyIceberg compares floats by IEEE 754, and assumes that no 32-bit float is infinite.
    finite = [own for own in filters if not isinstance(own.value, float) or math.isfinite(own.value)]
    results = [
        ("Tidegate", filters, rig.tidegate_ids(cli, [own.sql({}) for own in filters]), rig.sql_order),
        ("DuckDB", filters, rig.duckdb_ids(location, filters), rig.sql_order),
        ("delta-rs", filters, rig.delta_rs_ids(location, filters), rig.sql_order),
        ("Polars", filters, rig.polars_ids(location, filters), rig.sql_order),
    ]
    if has_iceberg:
        results.append(("PyIceberg", finite, rig.pyiceberg_ids(location, finite), lambda value: value))
    wrong = []
    for reader, evaluated, found, order in results:
        for own, ids in zip(evaluated, found, strict=True):
            expected = sorted(row["id"] for row in rows if own.accepts(row, order))
            if sorted(ids) != expected:
                values = {repr(row[own.column]) for row in rows if (row["id"] in ids) != (row["id"] in expected)}
                wrong.append(f"{reader}: {own.sql({})}: {len(ids)} rows instead of {len(expected)}, at {values}")
    return wrong


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize(
    ("seed", "per_column"), [pytest.param(1, 2, id="short"), pytest.param(SEED, 20, id="long", marks=pytest.mark.slow)]
)
def test_filters_return_the_rows_of_a_full_scan(cli: Any, table: str, seed: int, per_column: int) -> None:
    rng = random.Random(f"{seed}{table}")
    columns = FIXED | {name: column.sql_type for name, column in COLUMNS.items()}
    definition = spec(columns=columns, maintenance="manual", checkpoint={"commits": 4}, **TABLES[table])
    cli.create(definition)
    rows = fill(cli, rng)
    wrong = mismatches(cli, rows, sample_filters(rng, per_column), definition["iceberg"])
    assert not wrong, "\n".join(wrong)


def test_min_and_max_are_values_and_not_rounded_or_truncated_bounds(cli: Any) -> None:
    columns = FIXED | {"note": "string", "naive": "timestamp_ntz"}
    cli.create(spec(columns=columns, iceberg=False))
    time = rig.NOON.replace(microsecond=1500)
    cli.apply("t", events([1, 2], 1, note="é" * 100, naive=str(time)))
    location = cli.location("t")
    database = rig.connect_duckdb(location)
    delta_rs = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(location))
    for column, value in [("note", "é" * 100), ("naive", time)]:
        query = f"SELECT min({column}) AS low, max({column}) AS high FROM t"
        assert database.execute(query).fetchall() == [(value, value)]
        assert pa.table(delta_rs.execute(query).read_all()).to_pylist() == [{"low": value, "high": value}]


@pytest.mark.parametrize("properties", [{}, ALL_COLUMNS], ids=list(TABLES))
@pytest.mark.core
def test_bounds_follow_renamed_and_widened_columns(cli: Any, properties: dict[str, str]) -> None:
    def define(**columns: str) -> dict[str, Any]:
        fields = {"iceberg": False, "column_mapping": "name", "properties": properties}
        return spec(columns=FIXED | {"note": "string"} | columns, **fields)

    cli.create(define(a="int", b="int", born="date", ratio="float", price="decimal(5,1)"))
    cli.apply("t", events([1], 1, a=1, b=500, born="2026-03-01", ratio=0.1, price="1.5"))
    cli.apply("t", events([2], 1, a=2, b=600, born="2026-03-05", ratio=0.05, price="9.5"))
    swap = [("a", "c"), ("b", "a"), ("c", "b")]
    cli.run("sql", ";".join(f"ALTER TABLE t RENAME COLUMN {old} TO {new}" for old, new in swap))
    alter(cli, define(b="decimal(14,2)", a="long", born="timestamp_ntz", ratio="double", price="decimal(22,3)"))
    conditions = ["a = 500", "b = 1.00", "born <= '2026-03-01 00:00:00'", "ratio > 0.07", "price = 1.500"]
    assert rig.tidegate_ids(cli, conditions) == [[1]] * len(conditions)
    database = rig.connect_duckdb(cli.location("t"))
    for where in conditions:
        assert database.execute(f"SELECT id FROM t WHERE {where}").fetchall() == [(1,)], where


def test_expressions_that_reorder_values_skip_nothing(cli: Any) -> None:
    cli.create(spec(iceberg=False))
    notes = {-1: "1", 0: "100", 1: "2"}
    cli.apply("t", [{"id": key, "seq": key, "op": "u", "note": note} for key, note in notes.items()])
    conditions = ["CAST(id AS BOOLEAN) < true", "CAST(seq AS BOOLEAN) < true", "CAST(note AS INT) > 50"]
    assert rig.tidegate_ids(cli, conditions) == [[0]] * len(conditions)
