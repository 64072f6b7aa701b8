"""A `numeric` without a precision is a decimal that never rounds, and no value becomes NULL unasked."""

import datetime
from decimal import Decimal

import pytest
from deltalake import DeltaTable
from support.mirror_comparisons import declare_views, mirror_result

MIRROR = ("mirror", "env:PG_URL", "--name", "shop", "--once")
AS_TEXT = "{postgres: {url: 'env:PG_URL', numeric: {'*': string}}}"
AUTOMATIC = "{postgres: {url: 'env:PG_URL'}}"
PAYMENTS = """CREATE TABLE t (id int PRIMARY KEY, n numeric, at timestamptz DEFAULT now());
    INSERT INTO t VALUES (1, 98.960), (2, 100.04), (3, NULL);"""
HUGE = "1e60 + 0.25"


def type_of(db, table="t", column="n"):
    fields = DeltaTable(db.cli.location(f"shop.{table}")).schema().fields
    data_type = next(field.type for field in fields if field.name == column)
    return data_type.element_type.type if data_type.type == "array" else data_type.type


def entry(db, settings):
    db.pipeline(f"[{{match: public.t, name: shop.t, {settings}}}]")


def current(db, condition="true"):
    return db.differences("t", f"SELECT id, n, at FROM shop.t WHERE {condition}")


@pytest.mark.parametrize(
    ("settings", "condition"),
    [
        pytest.param("iceberg: true", "true", marks=pytest.mark.core),
        ("stored_as_scd_type: 2, column_mapping: name", "__END_AT IS NULL"),
        ("merge: true", "true"),
        ("mode: append", "true"),
        ("poll: {}", "true"),
        ("poll: {column: at}", "true"),
        ("filter: n > -1 OR n IS NULL", "true"),
        ("transform: 'SELECT id, n, at FROM source'", "true"),
    ],
)
def test_a_column_is_rewritten_for_a_value_that_it_cannot_hold(db, cli, settings, condition):
    db.sql(f"{PAYMENTS} ALTER TABLE t REPLICA IDENTITY FULL")
    entry(db, settings)
    db.sync()
    assert type_of(db) == "decimal(18,6)"
    features = DeltaTable(cli.location("shop.t")).protocol().reader_features
    steps = [("1e12", "decimal(28,10)"), ("1 / 3.0", "decimal(38,20)"), ("1e-25", "decimal(38,25)")]
    for key, (value, expected) in enumerate(steps, 4):
        db.sql(f"INSERT INTO t VALUES ({key}, {value})")
        db.sync()
        assert (type_of(db), current(db, condition)) == (expected, [])
    assert DeltaTable(cli.location("shop.t")).protocol().reader_features == features
    assert (db.recopies(), db.warnings("shop.t")) == ({}, [])
    cli.run("pipeline", "verify", "shop")
    cli.run("verify", "shop.t")


def test_a_rewrite_keeps_every_version_of_a_history(db):
    db.sql(PAYMENTS)
    entry(db, "stored_as_scd_type: 2")
    db.sync()
    for value in ("1e-25", "5", "1e12"):
        db.sql(f"UPDATE t SET n = {value} WHERE id = 1")
        db.sync()
    versions = db.read("t", "SELECT n FROM shop.t WHERE id = 1 ORDER BY __START_AT")["n"].to_pylist()
    assert versions == [Decimal(value) for value in ("98.96", "1e-25", "5", "1e12")]


def test_verification_compares_numbers_by_value_and_repairs_them(db, cli):
    db.sql(f"{PAYMENTS} CREATE TABLE bag AS TABLE t; ALTER TABLE bag REPLICA IDENTITY FULL")
    db.sync()
    cli.run("pipeline", "verify", "shop")
    cli.run("sql", "UPDATE shop.t SET n = 98.960001 WHERE id = 1")
    assert [line["different"] for line in cli.json("pipeline", "verify", "shop", "--table", "shop.t", code=1)] == [1]
    db.sql("DELETE FROM bag WHERE id = 1; INSERT INTO bag VALUES (4, 1 / 3.0); INSERT INTO t VALUES (4, 1 / 3.0)")
    cli.run("pipeline", "verify", "shop", "--repair")
    db.assert_mirrored("t", "bag")


def test_the_first_copy_stores_text_if_no_decimal_holds_the_values(db):
    db.sql(f"{PAYMENTS} INSERT INTO t VALUES (4, {HUGE}); CREATE TABLE nan AS SELECT id, 'NaN'::numeric AS n FROM t")
    db.sql("ALTER TABLE nan ADD PRIMARY KEY (id)")
    db.pipeline(trigger="{max_events: 2}")
    assert "NUMERIC_AS_STRING" in db.sync()
    assert "NUMERIC_AS_STRING" not in db.sync()
    db.assert_mirrored("t", "nan")
    assert [(type_of(db, name), db.warnings(f"shop.{name}")) for name in ("t", "nan")] == [
        ("string", ["NUMERIC_AS_STRING"])
    ] * 2


@pytest.mark.parametrize("value", [pytest.param(HUGE, marks=pytest.mark.core), "'NaN'"])
def test_a_later_value_that_fits_no_decimal_stops_only_its_table(db, cli, value):
    db.sql(f"{PAYMENTS} CREATE TABLE other (id int PRIMARY KEY)")
    cli.run(*MIRROR)
    db.sql(f"INSERT INTO t VALUES (4, {value}); INSERT INTO other VALUES (1)")
    error = cli.run(*MIRROR, code=1).stderr
    assert "column n:" in error and "--numeric string" in error
    assert type_of(db) == "decimal(18,6)"
    db.assert_mirrored("other")
    cli.run(*MIRROR, "--numeric", "string")
    db.assert_mirrored("t")
    assert (type_of(db), db.recopies()) == ("string", {})


def test_new_columns_and_arrays_hold_their_values(db):
    db.sql(PAYMENTS)
    db.pipeline("[{match: t, name: shop.t}, {match: t, name: shop.merged, merge: true}]")
    db.sync()
    db.sql(f"""ALTER TABLE t ADD third numeric DEFAULT 1 / 3.0, ADD huge numeric DEFAULT {HUGE}, ADD list numeric[];
        ALTER TABLE t RENAME n TO amount; INSERT INTO t (id, list) VALUES (4, '{{1.50, NULL, 1e-9}}')""")
    db.sync()
    db.assert_mirrored("t")
    db.assert_merged("merged", "public.t")
    for table in ("t", "merged"):
        types = [type_of(db, table, column) for column in ("amount", "third", "huge", "list")]
        assert types == ["decimal(18,6)", "decimal(38,20)", "string", "decimal(28,10)"]
    assert "shop.t" not in db.recopies()


@pytest.mark.parametrize("earlier", ["int", "text", "numeric(9, 2)"])
@pytest.mark.parametrize("scd_type", [1, 2])
def test_a_column_that_becomes_numeric_becomes_a_decimal(db, earlier, scd_type):
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY, n {earlier}, at date); INSERT INTO t VALUES (1, '7')")
    entry(db, f"stored_as_scd_type: {scd_type}")
    db.sync()
    db.sql("ALTER TABLE t ALTER n TYPE numeric USING n::numeric / 3")
    db.sync()
    assert (type_of(db), current(db, "__END_AT IS NULL" if scd_type == 2 else "true")) == ("decimal(38,20)", [])


def test_tenants_with_other_number_types_share_one_exact_column(db, cli):
    for tenant, kind, value in [(1, "numeric", "1.5"), (2, "numeric(20, 9)", "0.123456789"), (3, "bigint", "1e17")]:
        db.sql(f"CREATE TABLE t_{tenant} (id int PRIMARY KEY, n {kind}); INSERT INTO t_{tenant} VALUES (1, {value})")
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    assert type_of(db) == "decimal(28,10)"
    assert sorted(db.read("t")["n"].to_pylist()) == [Decimal("0.123456789"), Decimal("1.5"), Decimal("1e17")]
    cli.run("pipeline", "verify", "shop")


@pytest.mark.parametrize("settings", ["merge: false", "poll: {}, max_delete_fraction: 0.6"])
def test_a_new_key_is_a_decimal(db, cli, settings):
    db.sql("CREATE TABLE t (id numeric PRIMARY KEY, n int); INSERT INTO t VALUES (9.50, 1), (10, 2), (11, 3)")
    entry(db, settings)
    db.sync()
    db.sql("UPDATE t SET id = 1e20 WHERE id = 10; UPDATE t SET id = 9.5, n = 4 WHERE n = 1")
    db.sync()
    assert type_of(db, column="id") == "decimal(38,10)"
    db.assert_mirrored("t")
    cli.run("pipeline", "verify", "shop")
    db.sql("INSERT INTO t VALUES (1 / 3.0, 5)")
    assert "pipeline recopy shop --table shop.t" in db.sync(code=1)
    db.source = AS_TEXT
    entry(db, settings)
    cli.run("pipeline", "recopy", "shop", "--table", "shop.t")
    db.sync()
    db.assert_mirrored("t")


def test_a_new_table_keeps_the_type_of_a_key_that_was_erased(db, cli):
    db.sql("CREATE TABLE t (id numeric PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    db.source = AS_TEXT
    db.sync()
    cli.run("erase", "shop.t", "--where", "id = '1'")
    cli.run("table", "drop", "shop.t", "--yes")
    db.source = AUTOMATIC
    db.pipeline()
    db.sync()
    assert cli.rows("shop.t") == [{"id": "2"}]


def test_a_hashed_number_stays_text(db, cli):
    db.sql(PAYMENTS)
    cli.env["MASK_SECRET"] = "0123456789abcdef"
    entry(db, "mask: {n: hash}, mask_secret: 'env:MASK_SECRET'")
    db.sync()
    assert (type_of(db), db.warnings("shop.t")) == ("string", [])
    cli.run("pipeline", "verify", "shop")


def test_stored_text_becomes_decimals_without_a_read_of_the_database(db, cli):
    db.sql(f"""{PAYMENTS} ALTER TABLE t ADD huge numeric DEFAULT {HUGE};
        CREATE TABLE parent (id numeric PRIMARY KEY);
        CREATE TABLE child (id int PRIMARY KEY, n numeric REFERENCES parent);
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1, 1)""")
    tables = "[{match: '*', name: 'shop.{table}'}, {match: t, name: shop.history, stored_as_scd_type: 2}]"
    db.source = AS_TEXT
    db.pipeline(tables)
    db.sync()
    declare_views(db, silver="SELECT id, n FROM t", gold="SELECT max(n) AS highest FROM silver")
    db.sql("UPDATE t SET n = 9.5 WHERE id = 1")
    db.source = AUTOMATIC
    db.pipeline(tables)
    db.sync()
    db.assert_mirrored("t", "parent", "child")
    assert [type_of(db, table) for table in ("t", "history", "child")] == ["decimal(18,6)", "decimal(18,6)", "string"]
    assert (type_of(db, column="huge"), type_of(db, "parent", "id")) == ("string", "string")
    assert mirror_result(db, "SELECT * FROM gold") == ([["100.040000"]], False)
    assert db.read("history").num_rows == 4
    assert (db.recopies(), db.comparisons()) == ({}, {})
    assert [db.warnings(f"shop.{table}") for table in ("t", "parent", "child")] == [["NUMERIC_AS_STRING"]] * 3


def test_a_flow_stops_if_its_key_is_text_that_became_a_decimal(db, cli):
    def flow(name, key):
        return f"""CREATE OR REFRESH STREAMING TABLE {name};
            CREATE FLOW {name}_flow AS AUTO CDC INTO {name} FROM STREAM shop.t KEYS ({key}) SEQUENCE BY at"""

    db.sql(f"{PAYMENTS} DELETE FROM t WHERE n IS NULL")
    db.source = AS_TEXT
    db.pipeline("[{match: t, name: shop.t}]")
    db.sync()
    cli.run("sql", f"{flow('by_id', 'id')}; {flow('by_number', 'n')}")

    db.sql("INSERT INTO t VALUES (4, 100.04)")
    db.source = AUTOMATIC
    db.pipeline("[{match: t, name: shop.t}]")
    db.sync()
    cli.run("sql", flow("by_id", "id"))
    assert "STALE_VALUES" in cli.fails("sql", flow("by_number", "n"))
    assert (len(cli.rows("by_id")), len(cli.rows("by_number"))) == (3, 2)


@pytest.mark.parametrize(("acknowledges", "expected"), [(True, "string"), (False, "decimal(18,6)")])
def test_an_acknowledged_warning_keeps_a_column_text(db, cli, acknowledges, expected):
    db.sql(f"{PAYMENTS} INSERT INTO t VALUES (4, 'NaN')")
    db.sync()
    if acknowledges:
        cli.run("table", "acknowledge", "shop.t")
    db.sql("DELETE FROM t WHERE id = 4")
    db.sync()
    db.sql("ALTER TABLE t RENAME n TO amount")
    db.sync()
    assert (type_of(db, column="amount"), "NUMERIC_AS_STRING" in db.warnings("shop.t")) == (expected, False)


def test_workers_count_the_digits_of_a_divided_copy(db, start_cluster, eventually):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric)")
    db.sql("INSERT INTO t SELECT n, n FROM generate_series(1, 110000) n")
    eventually(lambda: db.sql("SELECT pg_stat_get_live_tuples('t'::regclass)") == "110000")
    db.sql("UPDATE t SET n = 1 / 3.0 WHERE id = 100000; ANALYZE t")
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env={"TIDEGATE_CLUSTER_NODE_TIMEOUT": "15s"})
    log = {"TIDEGATE_LOG": "tidegate_server=info,tidegate_engine=info"}
    workers = [cluster.start_worker(name, env=log) for name in ("one", "two")]
    cluster.wait(workers=2)
    db.cli = cluster.nodes[0]
    db.cli.run("pipeline", "create", "-f", db.pipeline())
    total = "SELECT sum(n) FROM {}"
    expected = [db.sql(total.format("t"))]
    query = total.format("shop.t")
    eventually(lambda: db.cli.run("sql", query, "-o", "csv", code=None).stdout.split()[-1:] == expected)
    assert any("copied a key range" in worker.log.read_text() for worker in workers)


@pytest.mark.core
def test_infinite_dates_become_the_bounds(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, day date, at timestamp, days date[])")
    insert = "INSERT INTO t VALUES ({}, '{sign}infinity', '{sign}infinity', '{{{sign}infinity}}');".format
    db.sql(insert(1, sign="-") + insert(2, sign=""))
    entry(db, "on_unrepresentable: fail")
    db.sync()
    db.sql(insert(3, sign="-") + insert(4, sign=""))
    db.sync()
    bounds = [(at.date(), at, [at.date()]) for at in (datetime.datetime.min, datetime.datetime.max)]
    assert [(row["day"], row["at"], row["days"]) for row in db.read("t").sort_by("id").to_pylist()] == bounds * 2
    assert db.warnings("shop.t") == []
    cli.run("pipeline", "verify", "shop")


@pytest.mark.core
def test_an_unrepresentable_value_stops_its_table_until_null_is_chosen(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, day date); CREATE TABLE other (id int PRIMARY KEY)")
    cli.run(*MIRROR)
    db.sql("INSERT INTO t VALUES (1, '20231-01-05'); INSERT INTO other VALUES (1)")
    error = cli.run(*MIRROR, code=1).stderr
    assert "column day:" in error and "--on-unrepresentable null" in error
    assert (cli.rows("shop.t"), cli.rows("shop.other")) == ([], [{"id": 1}])
    cli.run(*MIRROR, "--on-unrepresentable", "null")
    db.sql("INSERT INTO t VALUES (2, '20232-01-05')")
    cli.run(*MIRROR)
    assert cli.rows("shop.t") == [{"id": key, "day": None} for key in (1, 2)]
    assert db.warnings("shop.t") == ["SET_TO_NULL"]


@pytest.mark.parametrize(
    ("settings", "code"),
    [
        ("except_column_list: [day]", 0),
        ("filter: id > 1", 0),
        ("transform: 'SELECT * EXCEPT (day) FROM source'", 0),
        ("transform: 'SELECT id, day AS due FROM source'", 1),
        ("transform: 'SELECT id, year(day) AS year FROM source'", 1),
        ("merge: true", 1),
        ("poll: {}", 1),
    ],
)
def test_only_a_value_that_the_table_stores_stops_it(db, settings, code):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, day date); INSERT INTO t VALUES (2, '2023-01-05')")
    entry(db, settings)
    db.sync()
    db.sql("INSERT INTO t VALUES (1, '20231-01-05')")
    assert ("column day: Delta cannot represent" in db.sync(code=code)) == bool(code)


def test_a_transform_computes_with_numbers(db):
    db.sql("""CREATE TABLE t (id numeric PRIMARY KEY, p numeric, q numeric, n int, other numeric);
        ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1.50, 98.96, 100.04, 2, 'NaN'), (-1, 1, 1, 1, 1)""")
    query = (
        "SELECT id, p, greatest(p, q) AS high, p > q AS falls, p - q AS gain, p * n AS total, "
        "CAST(q AS decimal(30, 1)) AS near, other FROM {} WHERE id > 0"
    )
    entry(db, f'transform: "{query.format("source")}"')
    for values in ["(2, 0.0001, NULL, 3, 1)", "(3, 12345678901234567.89, 9.5, 1, 1)"]:
        db.sql(f"INSERT INTO t VALUES {values}")
        db.sync()
        for column in ("p", "high", "gain", "total", "near"):
            stored = db.cli.json("sql", f"SELECT {column} AS n FROM shop.t WHERE {column} IS NOT NULL ORDER BY id")
            expected = db.sql(f"SELECT {column} FROM ({query.format('t')}) rows ORDER BY id").split()
            assert [Decimal(str(row["n"])) for row in stored] == list(map(Decimal, expected))
    assert [row["falls"] for row in db.cli.json("sql", "SELECT falls FROM shop.t ORDER BY id")] == [False, None, True]
    types = [type_of(db, "t", column) for column in ("gain", "near", "other")]
    assert types == ["decimal(28,10)", "decimal(30,1)", "string"]
