"""The conversion table, and its warnings."""

import datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

# Column, source value, stored value.
TEXTS = [
    ({"type": "boolean"}, "1", True),
    ({"type": "boolean"}, "No", False),
    ({"type": "long"}, " 7.0 ", 7),
    ({"type": "decimal(8,2)"}, "1.234,5", "1234.50"),
    ({"type": "double"}, "12,5", 12.5),
    ({"type": "timestamp"}, "2026-05-01 10:00:00.1 UTC", "2026-05-01T10:00:00.100000Z"),
    ({"type": "timestamp"}, "2026-05-01 10:00:00.1234569 +02:00", "2026-05-01T08:00:00.123456Z"),
    ({"type": "date"}, "0000-00-00", None),
    ({"type": "date"}, "2026-05-01 00:00:00", "2026-05-01"),
    ({"type": "date", "format": "dd/MM/yyyy"}, "01/02/2026", "2026-02-01"),
    ({"type": "date", "format": "%m/%d/%Y"}, "1/2/2026", "2026-01-02"),
    ({"type": "date", "format": "yyyy-dd-MM"}, "2026-01-02", "2026-02-01"),
    ({"type": "array<decimal(6,2)>", "scale": 2}, '["AYag"]', ["1000.00"]),
]
NUMBERS = [
    ({"type": "boolean"}, 0, False),
    ({"type": "integer"}, 7.0, 7),
    ({"type": "long"}, float("nan"), None),
    ({"type": "double"}, float("-inf"), "-Infinity"),
    ({"type": "decimal(8,2)"}, 0.1, "0.10"),
    ({"type": "timestamp", "encoding": "epoch_ns"}, 1999, "1970-01-01T00:00:00.000001Z"),
]
TYPED = [
    ({"type": "long"}, Decimal("5.00"), 5),
    ({"type": "date"}, datetime.datetime(2026, 5, 1), "2026-05-01"),
    ({"type": "timestamp_ntz"}, pa.scalar(1999, pa.timestamp("ns")), "1970-01-01T00:00:00.000001"),
]


def create(cli, *columns, **spec):
    schema = [{"name": f"c{n}"} | column for n, column in enumerate(columns)]
    cli.create({"name": "t", "mode": "append", "schema": schema} | spec)


def warned(result):
    return {(warning["code"], warning["column"]) for warning in result["warnings"]}


@pytest.mark.parametrize(
    ("kind", "cases"), [("csv", TEXTS), ("jsonl", TEXTS + NUMBERS), ("parquet", TEXTS + NUMBERS + TYPED)]
)
@pytest.mark.core
def test_all_formats_convert_alike(cli, kind, cases):
    columns, values, expected = zip(*cases, strict=True)
    create(cli, *columns)
    row = {f"c{n}": value for n, value in enumerate(values)}
    if kind == "parquet":
        pq.write_table(pa.Table.from_pylist([row]), cli.cwd / "in.parquet")
    else:
        cli.write(f"in.{kind}", [row] if kind == "jsonl" else "|".join(row) + "\n" + "|".join(values))
    assert warned(cli.apply("t", f"in.{kind}")) >= {("PRECISION_TRUNCATED", "c6"), ("SET_TO_NULL", "c7")}
    assert cli.rows("t") == [dict(zip(row, expected, strict=True))]


@pytest.mark.parametrize(
    ("kind", "text", "message"),
    [
        ("date", "31/12/2026", "`format`"),
        ("double", "1,234", "source.decimal_separator"),
        ("long", "1.000", "source.decimal_separator"),
        ("long", "7.5", "expected an integer"),
        ("long", "1.23457E+15", "scientific notation"),
        ("long", "\\N", "source.null_value"),
        ("boolean", "2", "expected a boolean"),
        ("timestamp", "1767225600000", "epoch_ms"),
    ],
)
def test_ambiguous_or_lossy_values_are_rejected(cli, kind, text, message):
    create(cli, {"type": "long"}, {"type": kind})
    assert message in cli.fails("apply", "t", cli.write("in.csv", f"c0;c1\n1;{text}\n"))


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ({"type": "timestamp", "encoding": "epoch_s"}, 1_777_600_000_000),
        ({"type": "date"}, 20260501),
        ({"type": "array<date>"}, ["0000-00-00", "10000-01-01"]),
    ],
)
def test_a_date_beyond_the_calendar_is_invalid_unless_null_is_chosen(cli, column, value):
    create(cli, column)
    file = cli.write("a.jsonl", [{"c0": value}])
    assert "on_unrepresentable: null" in cli.fails("apply", "t", file)
    create(cli, column, name="nulls", on_unrepresentable="null")
    assert warned(cli.apply("nulls", file)) == {("SET_TO_NULL", "c0")}


def test_infinite_dates_become_the_bounds_of_the_calendar(cli):
    # The numbers are those of Debezium's `PostgresValueConverter`.
    cases = [
        ({"type": "date"}, "infinity", "9999-12-31"),
        ({"type": "date"}, -2147472692, "9999-12-31"),
        ({"type": "date"}, -2147472691, "0001-01-01"),
        ({"type": "timestamp"}, "-infinity", "0001-01-01T00:00:00.000000Z"),
        ({"type": "timestamp_ntz", "encoding": "epoch_us"}, 9223372036825200000, "9999-12-31T23:59:59.999999"),
        ({"type": "timestamp_ntz", "encoding": "epoch_ms"}, -9223372036832400000, "0001-01-01T00:00:00.000000"),
    ]
    columns, values, expected = zip(*cases, strict=True)
    create(cli, *columns)
    cli.apply("t", [{f"c{n}": value for n, value in enumerate(values)}])
    assert tuple(cli.rows("t")[0].values()) == expected


def test_a_format_reads_a_date_from_a_json_number(cli):
    create(cli, {"type": "date", "format": "yyyyMMdd"})
    cli.apply("t", [{"c0": 20260501}])
    assert cli.rows("t") == [{"c0": "2026-05-01"}]


def test_a_detected_decimal_comma_applies_to_the_file_and_its_rejects(cli):
    create(cli, {"type": "double"}, {"type": "byte"}, on_invalid="quarantine")
    cli.apply("t", cli.write("in.csv", "c0;c1\n1,5;1\n1,234;1\n2.000;1\n3.000;999\n"))
    assert [row["c0"] for row in cli.rows("t")] == [1.5, 1.234, 2000]
    assert cli.json("rejects", "t")[0]["event"] == '{"c0":"3000","c1":"999"}'


def test_inference_keeps_every_digit(cli):
    create(cli, {"type": "long"})
    long = "0.12345678901234567890"
    cli.apply("t", cli.write("a.csv", f"c0,zip,rate,exact\n1,94107,0.5,{long}\n"))
    assert cli.rows("t") == [{"c0": 1, "zip": 94107, "rate": 0.5, "exact": long}]
    for name, content in [
        ("b.csv", "c0,zip\n2,02139\n"),
        ("c.csv", f"c0,rate\n2,{long}\n"),
        ("d.jsonl", '{"zip":"02139"}'),
        ("e.jsonl", f'{{"rate":{long}}}'),
    ]:
        assert "inferred type" in cli.fails("apply", "t", cli.write(name, content))


def test_scale_warns_when_all_values_look_like_decimal_text(cli):
    create(cli, {"type": "decimal(12,2)", "scale": 2})
    assert warned(cli.apply("t", [{"c0": "1500"}])) == {("DECIMAL_TEXT", "c0")}
    assert cli.rows("t") == [{"c0": "-26467.32"}]
    assert not warned(cli.apply("t", [{"c0": "1500"}, {"c0": "AYag"}]))


NEWER = {"c0": 1, "c1": "2026-05-01 10:00:00.1234569", "v": "a"}
OLDER = [{"c0": 1, "c1": f"2026-05-01 10:00:00.123456{digit}", "v": "z"} for digit in "10"]


@pytest.mark.parametrize("sequence", ["c1", ["c0", "c1"]])
def test_truncated_digits_still_order_events(cli, sequence):
    create(cli, {"type": "long"}, {"type": "timestamp"}, mode="cdc", keys=["c0"], sequence_by=sequence)
    assert warned(cli.apply("t", [OLDER[0], NEWER])) == {("PRECISION_TRUNCATED", "c1")}
    assert cli.apply("t", OLDER[1:])["late"] == 1
    assert cli.rows("t") == [{"c0": 1, "c1": "2026-05-01T10:00:00.123456Z", "v": "a"}]


def test_a_sequence_that_cannot_keep_its_digits_rejects_ties(cli):
    create(cli, {"type": "long"}, {"type": "timestamp"}, mode="cdc", keys=["c0"], sequence_by="c1")
    cli.apply("t", [NEWER | {"c1": "2026-01-01"}])
    assert warned(cli.apply("t", [NEWER])) == {("SEQUENCE_TRUNCATED", "c1")}
    for event in OLDER:
        assert "same microsecond" in cli.fails("apply", "t", cli.write("late.jsonl", [event]))
