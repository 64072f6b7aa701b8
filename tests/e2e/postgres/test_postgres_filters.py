"""A `filter` selects the rows that PostgreSQL selects."""

import json

import pytest
from support.mirror_filters import (
    COMPARISONS,
    NULL_TESTS,
    NUMBER,
    ORDERED,
    ROUNDS,
    TEXT,
    WORDS,
    Column,
    assert_filters_match,
    assert_text_conditions_match,
    ids,
    quoted,
)

TYPES = """
CREATE EXTENSION citext;
CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
CREATE COLLATION numbered (provider = icu, locale = 'und-u-kn-true');
CREATE DOMAIN code AS char(8);
"""
UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
FRACTIONS = ["-2.5", "0", "0.1", "9", "100", "100.004", "100.50"]
MOMENTS = quoted("2026-01-01", "2026-01-01 10:00:00.5", "infinity", "-infinity", "12000-01-01", "0044-03-15 BC")
COLUMNS = [
    Column("boolean", ["true", "false"], quoted("yes", "f")),
    *(
        Column(name, ["-3", "0", "9", "10"], ["9.5"], [*NUMBER, "{c} % 2 = 1", "{c} > '9'"])
        for name in ["smallint", "integer", "bigint"]
    ),
    *(
        Column(name, [*FRACTIONS, "'NaN'"], [], NUMBER)
        for name in ["numeric", "numeric(9, 2)", "numeric(50, 3)", "price"]
    ),
    *(Column(name, FRACTIONS + quoted("NaN", "-0", "Infinity"), [], NUMBER) for name in ["real", "double precision"]),
    *(
        Column(name, MOMENTS, quoted("2026-01-01T11:00:00+02:00", "Jan 1 2026"), [*ORDERED, "CAST({c} AS date) <= {a}"])
        for name in ["date", "timestamp", "timestamptz"]
    ),
    Column("time", quoted("9:00", "10:00:00.5", "24:00")),
    Column("timetz", quoted("9:00+02", "8:00+00", "10:00+05:30")),
    Column("interval", quoted("1 day", "24 hours", "90 minutes", "-1 year"), ["INTERVAL '2 hours'"]),
    Column("bytea", quoted("", "a", "\\x61", "\\x00ff")),
    *(Column(name, WORDS, [], TEXT) for name in ["text", "varchar(9)", "char(8)", "code", "citext", "name"]),
    *(Column(f'text COLLATE "{name}"', WORDS, [], TEXT) for name in ["C", "en-x-icu", "sv-x-icu", "numbered"]),
    # LIKE needs PostgreSQL 18 with this collation.
    Column("text COLLATE folded", WORDS, [], [template for template in TEXT if "LIKE" not in template]),
    Column("uuid", quoted(UUID, "b" + UUID[1:]), quoted(UUID.upper(), UUID.replace("-", ""))),
    Column("mood", quoted("sad", "happy")),
    Column("json", quoted("{}", "null"), [], NULL_TESTS),
    Column("jsonb", quoted('{"b":1,"a":2}', '{"a": 2.0, "b": 1}', "9", "10", "null")),
    Column("inet", quoted("9.0.0.1", "10.0.0.1/32", "::1")),
    Column("macaddr", quoted("08:00:2B:01:02:03", "0800.2b01.0204")),
    Column("bit(4)", quoted("0101", "1000"), quoted("x5")),
    Column("money", quoted("9", "10.50", "-1")),
    Column("int4range", quoted("[1,4]", "[1,5)", "[10,11)", "empty")),
    Column("pair", quoted("(1,a)", "(1,)", "(,)"), [], NULL_TESTS),
    Column("integer[]", quoted("{}", "{9,NULL}", "{10}", "{{9},{1}}"), [], [*COMPARISONS, "9 = ANY({c})"]),
    Column("citext[]", quoted("{a}", '{A,"b c"}', "{B}"), [], [*COMPARISONS, "'a' = ANY({c})"]),
]


def filtered(db, settings=None, **filters):
    entries = [{"match": "public.t", "name": f"shop.{name}", "filter": text} for name, text in filters.items()]
    db.pipeline(json.dumps([entry | (settings or {}) for entry in entries]))


@pytest.mark.parametrize("round_number", ROUNDS)
def test_seeded_filters_select_the_rows_of_the_database(db, icu, round_number):
    db.admin(TYPES)
    assert_filters_match(db, COLUMNS, round_number, "SET TimeZone = 'UTC';")


def test_derived_text_has_the_collation_that_the_database_gives_it(db, icu):
    db.admin(TYPES)
    derived = [
        "CAST({c} AS text) = 'paid'",
        "CAST({c} AS varchar(2)) = 'pa'",
        "CAST({c} AS char(9)) = 'paid'",
        "concat('A', char_length({c})) = 'a4'",
        "lower(CASE WHEN {c} IS NULL THEN 'a' ELSE 'b' END) = 'B'",
    ]
    assert_text_conditions_match(db, dict.fromkeys(["text COLLATE folded", "citext", "char(8)"], derived))


@pytest.mark.core
def test_each_version_is_filtered_by_its_own_values(db, cli):
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, total numeric, due date, step int); ALTER TABLE t REPLICA IDENTITY FULL"
    )
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(9,2)'}}}"
    filtered(db, {"stored_as_scd_type": 2}, t="total > 100 AND due > '2026-01-01'")
    db.sync()
    db.sql(
        "INSERT INTO t VALUES (1, 100.001, 'infinity', 1); UPDATE t SET due = '-infinity', step = 2;"
        "UPDATE t SET due = '2030-01-01', step = 3; UPDATE t SET total = 100, step = 4; DELETE FROM t"
    )
    db.sync()
    assert sorted(row["step"] for row in cli.json("sql", "SELECT step FROM shop.t")) == [1, 3]


@pytest.mark.slow
def test_a_row_enters_with_a_large_value_that_the_filter_reads(db):
    db.admin("CREATE EXTENSION citext")
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, country char(3), body citext);"
        "INSERT INTO t VALUES (1, 'SE', 'X' || large(1))"
    )
    filtered(db, t="country = 'NO' AND body LIKE 'x%'")
    db.sync()
    db.sql("UPDATE t SET country = 'NO'")
    db.sync()
    db.assert_mirrored("t")


def test_another_collation_or_dialect_corrects_the_rows(db, icu):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'a'), (2, 'Z'), (3, 'b')")
    filtered(db, {"dialect": "legacy"}, t="name < 'c' AND \"id\" / 2 > 0")
    db.sync()
    assert ids(db, "t") == [2, 3]
    db.sql('ALTER TABLE t ALTER name TYPE text COLLATE "en-x-icu"')
    db.sync()
    assert ids(db, "t") == [3]
    filtered(db, {"dialect": "spark"}, t="name < 'c' AND \"id\" / 2 > 0")
    db.sync()
    assert ids(db, "t") == [1, 3]
    assert db.recopies() == {}


def test_a_file_without_a_dialect_keeps_that_of_each_existing_table(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (6), (7)")
    filtered(db, {"dialect": "legacy"}, old="id / 2 = 3")
    db.sync()
    filtered(db, old="id / 2 = 3", new="id / 2 = 3")
    db.sync()
    assert (ids(db, "old"), ids(db, "new")) == ([6, 7], [6])
    cli.run("pipeline", "verify", "shop")


def test_a_filter_that_the_database_cannot_evaluate_warns(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, doc json, state mood, due date)")
    db.sql("INSERT INTO t VALUES (1, '{}', 'sad', '2026-01-01'), (2, '[]', 'happy', 'infinity')")
    filters = {"doc": "doc = '{}'", "state": "greatest(state, 'happy') = 'sad'", "due": "date_part('day', due) = 1"}
    filtered(db, **filters)
    db.sync()
    for column in filters:
        warnings = cli.json("table", "describe", f"shop.{column}")["warnings"]
        assert {warning["column"] for warning in warnings if warning["code"] == "INEXACT_FILTER"} == {column}
        assert ids(db, column) == [1]
    filtered(db, doc="doc IS NOT NULL")
    db.sync()
    assert "INEXACT_FILTER" not in db.warnings("shop.doc")
    filtered(db, due="due > 'soon'")
    assert "soon" in cli.run("pipeline", "validate", "-f", "shop.yaml", code=2).stderr


def test_a_transform_warns_of_a_column_that_the_database_compares_differently(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, country char(3), name text); ALTER TABLE t REPLICA IDENTITY FULL")
    query = "SELECT * FROM source WHERE country = 'NO' AND name = 'a' AND id > 0"
    db.pipeline(json.dumps([{"match": "public.t", "name": "shop.t", "transform": query}]))
    db.sync()
    warnings = cli.json("table", "describe", "shop.t")["warnings"]
    assert [warning["column"] for warning in warnings if warning["code"] == "INEXACT_FILTER"] == ["country"]
