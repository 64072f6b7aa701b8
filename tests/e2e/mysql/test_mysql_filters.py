"""A `filter` selects the rows that MySQL or MariaDB selects."""

import json

import pytest
from mysql_types import LENIENT
from support.mirror_filters import (
    ASCII_WORDS,
    COMPARISONS,
    NULL_TESTS,
    NUMBER,
    ORDERED,
    ROUNDS,
    SLOW_ROUNDS,
    TEXT,
    WORDS,
    Column,
    assert_filters_match,
    assert_text_conditions_match,
    ids,
    quoted,
)

FRACTIONS = ["-2.5", "0", "0.1", "9", "100", "100.50"]
MOMENTS = quoted("2026-01-01", "2026-01-01 10:00:00", "2025-12-31 23:59:59", "0000-00-00")
# A cast has the connection's collation, whose default depends on how the client was built.
DEFAULT_COLLATION = "SET NAMES utf8mb4;"
COLUMNS = [
    *(
        Column(name, ["0", "1", "9", "10"], ["9.5", "'9'", "true"], [*NUMBER, "{c} % 2 = 1"])
        for name in ["tinyint(1)", "smallint", "mediumint", "int unsigned", "bigint"]
    ),
    Column("bigint unsigned", ["0", "18446744073709551615", "18446744073709551614"]),
    *(Column(name, FRACTIONS, [], NUMBER) for name in ["decimal(9,2)", "decimal(50,3)", "float", "double"]),
    Column("float(7,2)", FRACTIONS, [], COMPARISONS),
    Column("year", ["1999", "2026"], ["26", "99"], COMPARISONS),
    Column("bit(1)", ["0", "1"], ["true"]),
    Column("bit(12)", ["0", "9", "2748"]),
    *(
        Column(name, MOMENTS + quoted("2026-00-10", "2026-02-31"), quoted("2026-1-1"))
        for name in ["date", "datetime(3)"]
    ),
    Column("timestamp NULL", MOMENTS),
    Column("time(1)", quoted("9:00:00", "10:00:00.5", "-01:00:00", "100:00:00")),
    *(
        Column(name, WORDS, [], TEXT)
        for name in ["char(8)", "text", "varchar(9) CHARSET latin1", "varchar(9) COLLATE utf8mb4_bin"]
    ),
    *(Column(name, quoted("a", "A", "a ", "ab"), ["x'6100'"]) for name in ["binary(2)", "varbinary(4)", "blob"]),
    Column("enum('paid','New','zoo')", quoted("paid", "new", "ZOO"), quoted("other"), [*ORDERED, "{c} LIKE 'n%'"]),
    Column("set('b','a')", quoted("", "a", "a,b", "B,A")),
    Column("json", quoted("9", "10", '"a"', "{}"), quoted("a"), COMPARISONS + NULL_TESTS),
    Column("geometry", ["POINT(1, 2)"], [], NULL_TESTS),
]
MARIADB_COLUMNS = [
    Column("uuid", quoted("A0EEBC99-9C0B-1EF8-BB6D-6BB9BD380A12", "b0eebc99-9c0b-1ef8-bb6d-6bb9bd380a11")),
    Column("inet6", quoted("::9", "::10", "0:0::A")),
]


def collated_columns(db, round_number):
    """The rounds of the full tier together have every collation of the server."""
    query = "SELECT collation_name FROM information_schema.collations WHERE character_set_name <> 'binary' ORDER BY 1"
    names = db.sql(query).split()
    chosen = names[round_number - 1 :: SLOW_ROUNDS] if round_number else names[::40]
    return [
        Column(
            f"varchar(9) COLLATE {name}", WORDS if name.startswith(("utf", "ucs", "latin1")) else ASCII_WORDS, [], TEXT
        )
        for name in chosen
    ]


@pytest.mark.parametrize("round_number", ROUNDS)
def test_seeded_filters_select_the_rows_of_the_database(db, round_number):
    columns = COLUMNS + collated_columns(db, round_number) + (MARIADB_COLUMNS if db.server.is_mariadb else [])
    assert_filters_match(db, columns, round_number, f"{DEFAULT_COLLATION} {LENIENT};")


def test_derived_text_has_the_collation_that_the_database_gives_it(db):
    casts = ["CAST({c} AS char) = 'paid'", "CAST({c} AS char) LIKE 'p%'", "substr(CAST({c} AS char), 1, 2) = 'pa'"]
    derived = [
        "substr({c}, 1, 2) = 'pa'",
        "CAST(substr({c}, 1, 2) AS char) = 'pa'",
        "CAST({c} AS char(2)) = 'pa'",
        "concat('A', char_length({c})) = 'a4'",
        "concat('A', char_length({c}) + 7) = {c}",
        "lower(CASE WHEN {c} IS NULL THEN 'a' ELSE 'b' END) = 'B'",
    ]
    # MySQL 9.6 moved MD5 into an optional component.
    if db.server.is_mariadb or db.server.version < (9, 6):
        derived.append("md5({c}) LIKE '%A%'")
    conditions = {"varchar(9) COLLATE latin1_bin": casts + derived, "varbinary(9)": casts}
    assert_text_conditions_match(db, conditions, DEFAULT_COLLATION)


def test_derived_text_that_only_the_dialect_can_compare_warns(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, name text, code varbinary(9))")
    filters = {"cut": "upper(CAST(name AS char(2))) = 'PA'", "searched": "strpos(CAST(code AS char), 'a') > 0"}
    entries = [{"match": db.pattern, "name": f"shop.{name}", "filter": text} for name, text in filters.items()]
    db.pipeline(json.dumps(entries))
    db.sync()
    assert all("INEXACT_FILTER" in db.warnings(entry["name"]) for entry in entries)


@pytest.mark.core
def test_each_merged_source_compares_by_its_own_collation(db, cli):
    for number, collation in enumerate(["utf8mb4_bin", "utf8mb4_general_ci"]):
        db.sql(f"CREATE TABLE t_{number} (id int, state varchar(9) COLLATE {collation})")
        db.sql(f"INSERT INTO t_{number} VALUES ({number}1, 'paid'), ({number}2, 'Paid'), ({number}3, 'new')")
    db.pipeline(json.dumps([{"match": f"{db.name}.t_*", "name": "shop.t", "filter": "state = 'paid'"}]))
    db.sync()
    assert ids(db, "t") == [1, 11, 12]
    db.sql("ALTER TABLE t_0 MODIFY state varchar(9) COLLATE utf8mb4_general_ci; DELETE FROM t_1 WHERE id > 11")
    db.sync()
    assert ids(db, "t") == [1, 2, 11]
    cli.run("pipeline", "verify", "shop")
