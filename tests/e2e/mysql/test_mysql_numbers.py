"""A decimal of more than 38 digits stays a number, and only the zero date becomes NULL unasked."""

from decimal import Decimal

import pytest

MIRROR = ("mirror", "env:MYSQL_URL", "--name", "shop", "--once")
PAYMENTS = "CREATE TABLE t (id int PRIMARY KEY, n decimal(65, 30)); INSERT INTO t VALUES (1, 98.96), (2, 100.04)"


def type_of(db, table="t"):
    return str(db.read(table).schema.field("n").type)


@pytest.mark.core
def test_a_wide_decimal_follows_its_values_until_none_holds_them(db, cli):
    db.sql(PAYMENTS)
    cli.run(*MIRROR)
    assert type_of(db) == "decimal128(18, 6)"
    db.sql("INSERT INTO t VALUES (3, 0.123456789012345678901234567891), (4, -1234567.5)")
    cli.run(*MIRROR)
    assert type_of(db) == "decimal128(38, 30)"
    db.assert_mirrored("t")
    cli.run("pipeline", "verify", "shop")
    db.sql(f"INSERT INTO t VALUES (5, {'9' * 35}.{'9' * 30})")
    assert "--numeric string" in cli.run(*MIRROR, code=1).stderr
    cli.run(*MIRROR, "--numeric", "string")
    assert (type_of(db), db.recopies()) == ("string", {})
    db.assert_mirrored("t")


def test_a_decimal_setting_rounds_but_filters_by_the_exact_value(db):
    db.sql(f"{PAYMENTS}, (3, 100.001), (4, 100)")
    db.source = "{mysql: {url: 'env:MYSQL_URL', numeric: {'*': 'decimal(9,2)'}}}"
    db.pipeline("[{match: t, name: shop.t, filter: n > 100}]")
    db.sync()
    db.sql("ALTER TABLE t ADD note int; INSERT INTO t VALUES (5, 100.004, 1)")
    db.sync()
    assert db.read("t").sort_by("id")["n"].to_pylist() == [Decimal("100.04"), 100, 100]
    assert db.warnings("shop.t") == ["VALUE_ROUNDED"]


def test_stored_text_becomes_decimals_except_in_keys(db):
    db.sql(f"""{PAYMENTS}; CREATE TABLE parent (n decimal(50, 2) PRIMARY KEY);
        CREATE TABLE child (id int PRIMARY KEY, n decimal(50, 2), FOREIGN KEY (n) REFERENCES parent (n))""")
    automatic, db.source = db.source, "{mysql: {url: 'env:MYSQL_URL', numeric: {'*': string}}}"
    db.sync()
    db.source = automatic
    db.pipeline()
    db.sync()
    assert [type_of(db, table) for table in ("t", "parent", "child")] == ["decimal128(18, 6)", "string", "string"]
    assert (db.recopies(), db.comparisons()) == ({}, {})
    db.assert_mirrored("t")


def test_a_cascade_reaches_rows_with_wide_decimal_keys(db):
    db.sql("""CREATE TABLE parent (n decimal(50, 2) PRIMARY KEY);
        CREATE TABLE child (id int PRIMARY KEY, n decimal(50, 2),
            FOREIGN KEY (n) REFERENCES parent (n) ON DELETE CASCADE);
        INSERT INTO parent VALUES (1.5), (2), (3); INSERT INTO child VALUES (1, 1.5), (2, 2), (3, 3)""")
    db.sync()
    db.sql("DELETE FROM parent WHERE n = 1.5")
    db.sync()
    db.assert_mirrored("parent", "child")


@pytest.mark.core
def test_only_the_zero_date_becomes_null_unasked(db, cli):
    insert = "SET sql_mode = ''; INSERT INTO t VALUES ({0}, '{1}', '{1}')".format
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY, born date, seen datetime); {insert(1, '0000-00-00')}")
    cli.run(*MIRROR)
    db.sql(insert(2, "0000-00-00"))
    cli.run(*MIRROR)
    assert (cli.rows("shop.t"), db.warnings("shop.t")) == ([{"id": n, "born": None, "seen": None} for n in (1, 2)], [])
    db.sql(insert(3, "1980-00-00"))
    query = cli.run(*MIRROR, code=1).stderr.rpartition("to find the row, run: ")[2].partition(";")[0]
    assert db.sql(query).startswith("3\t1980-00-00")
    cli.run(*MIRROR, "--on-unrepresentable", "null")
    assert db.warnings("shop.t") == ["SET_TO_NULL"] * 2
