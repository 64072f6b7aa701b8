"""Tables whose changes the log cannot describe equal the database, and no version of them is false."""

import decimal

import pytest
from postgres_server import Database, Server

UNLOGGED = """
    CREATE TABLE links (post int NOT NULL, tag int NOT NULL, note text, UNIQUE (post, tag));
    CREATE TABLE heap (n int);
    CREATE TABLE readings (id int PRIMARY KEY, n int); CREATE SCHEMA chunks;
    CREATE TABLE chunks.first () INHERITS (readings);
    INSERT INTO links VALUES (1, 1), (1, 2), (2, 1); INSERT INTO heap VALUES (1), (1), (2);
    INSERT INTO readings VALUES (1, 1); INSERT INTO chunks.first VALUES (1, 2), (2, 2)"""
CHANGES = """
    DELETE FROM links WHERE post = 1; INSERT INTO links VALUES (1, 2, 'again'); UPDATE links SET tag = 5 WHERE post = 2;
    DELETE FROM heap WHERE ctid = '(0,1)'; INSERT INTO heap VALUES (2); UPDATE readings SET n = 9 WHERE id = 2"""


def test_tables_without_an_identity_are_compared(db):
    db.sql(UNLOGGED)
    notices = db.sync()
    assert "not mirrored: chunks" in notices and "updates and deletes of 3 tables" in notices
    db.sql(CHANGES)
    assert "REPLICA IDENTITY" not in db.sync()
    db.assert_mirrored("links", "heap", "readings")
    assert list(db.cli.rows("shop.links")[0]) == ["post", "tag", "note"]
    assert db.recopies() == {}
    assert {row["status"] for row in db.cli.json("pipeline", "verify", "shop")} == {"equal"}
    db.sql("\n".join(line for line in notices.splitlines() if line.startswith("ALTER TABLE")))
    db.sql("DELETE FROM links WHERE post = 2; DELETE FROM heap WHERE n = 1")
    db.sync()
    db.assert_mirrored("links", "heap")
    assert db.warnings("shop.links") == []


def test_a_running_mirror_compares_when_the_counters_rise(db, eventually):
    db.sql(UNLOGGED)
    db.sync()
    with db.running():
        db.sql(CHANGES)
        eventually(lambda: not any(db.differences(table) for table in ["links", "heap", "readings"]))


def test_readers_see_the_old_rows_until_a_new_copy_is_complete(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT n, n FROM generate_series(1, 9) n")
    db.sql("CREATE TABLE bag AS TABLE t; ALTER TABLE bag REPLICA IDENTITY FULL; CREATE TABLE report AS TABLE t")
    db.sql("ALTER TABLE report ADD PRIMARY KEY (id)")
    db.pipeline(trigger="{interval: 100ms, max_events: 4}")
    db.sync()
    db.sql("ALTER TABLE t ALTER v TYPE text; ALTER TABLE bag ADD w int")
    db.sql("DROP TABLE report; CREATE TABLE report AS TABLE t")
    db.sync()
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.bag")
    db.sql("UPDATE t SET v = v || '0' WHERE id = 1")
    db.sync()
    db.assert_mirrored("t", "bag", "report")
    for table in ["t", "bag", "report"]:
        versions = list(db.versions(table))
        sizes = [len(rows) for rows in versions]
        assert sizes[0] == 0 and sizes == sorted(sizes), table
        assert all(row["v"] is not None for rows in versions for row in rows), table


@pytest.mark.background_work
@pytest.mark.core
def test_a_scheduled_verification_repairs_what_it_finds(db, eventually):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    db.sync()
    db.cli.run("sql", "DELETE FROM shop.t WHERE id = 1")
    file = db.cli.cwd / "shop.yaml"
    file.write_text(file.read_text() + "verify: {interval: 1s}\n")
    with db.running() as diagnostics:
        eventually(lambda: "repairing it" in diagnostics() and not db.differences("t"))
    assert db.cli.json("pipeline", "show", "shop")["verify"] == {"interval": "1s"}


def test_a_setting_makes_numeric_a_decimal(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, total numeric); INSERT INTO t VALUES (1, 98.96), (2, 100.04)")
    db.sync()
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(10,2)'}}}"
    db.pipeline("[{match: t, name: shop.t, on_unrepresentable: null}]")
    db.sql("INSERT INTO t VALUES (3, 'Infinity')")
    db.sync()
    assert db.read("t", "SELECT max(total) AS most FROM shop.t").to_pylist() == [{"most": decimal.Decimal("100.04")}]


def test_names_stay_distinct_and_extensions_are_left_out(db):
    db.sql("CREATE TABLE 订单 (id int PRIMARY KEY); CREATE TABLE 客户 (id int PRIMARY KEY)")
    db.sql("INSERT INTO 订单 VALUES (1)")
    db.admin("CREATE TABLE systems (id int); ALTER EXTENSION plpgsql ADD TABLE systems")
    db.sync()
    assert [table["name"] for table in db.cli.json("table", "list")] == ["shop.u5ba2u6237", "shop.u8ba2u5355"]
    assert db.cli.rows("shop.u8ba2u5355") == [{"id": 1}]


def test_a_row_filter_on_the_publication_is_removed(db):
    if db.server.version < 15:
        pytest.skip("publications have filters from PostgreSQL 15")
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    db.sync()
    db.sql(f"ALTER PUBLICATION {db.slots()[0]} SET TABLE t WHERE (id < 2); INSERT INTO t VALUES (1), (2)")
    db.sync()
    db.assert_mirrored("t")


@pytest.mark.parametrize(("encoding", "expected"), [("SQL_ASCII", [None, None]), ("WIN1252", ["é", "\x81"])])
def test_text_that_the_server_cannot_convert_stops_nothing(postgres, cli, encoding, expected):
    db = Database(postgres, encoding.lower(), cli)
    postgres.sql(f"DROP DATABASE {db.name}")
    postgres.sql(f"CREATE DATABASE {db.name} OWNER {db.name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
    insert = "INSERT INTO t VALUES ({0}, chr(233)), ({0} + 1, chr(129)), ({0} + 2, 'plain')".format
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY, v text); {insert(0)}")
    db.pipeline("[{match: t, name: shop.t, on_unrepresentable: null}]")
    db.sync()
    db.sql(insert(3))
    db.sync()
    assert [row["v"] for row in cli.rows("shop.t")] == [*expected, "plain"] * 2


def test_an_existing_mirror_warns_while_it_can_become_a_synchronous_standby(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    db.sync()
    db.sql("INSERT INTO t VALUES (1)")
    db.admin("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
    try:
        db.sync()
        assert db.cli.rows("shop.t") == [{"id": 1}]
        assert db.pipeline_warnings() == ["SYNCHRONOUS_STANDBY"]
    finally:
        db.admin("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
    db.sync()
    assert db.pipeline_warnings() == []


def test_a_new_mirror_starts_with_a_warning_beside_a_real_standby(db, postgres, tmp_path_factory, eventually):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    standby = Server(tmp_path_factory.mktemp("standby"), primary=postgres)
    try:
        db.admin("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
        eventually(lambda: db.admin("SELECT sync_state FROM pg_stat_replication") == "sync")
        db.sync()
        assert db.cli.rows("shop.t") == [{"id": 1}]
        assert db.pipeline_warnings() == ["SYNCHRONOUS_STANDBY"]
    finally:
        db.admin("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
        standby.close()


def test_it_refuses_to_become_the_only_synchronous_standby(db, eventually):
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    eventually(lambda: db.admin("SELECT count(*) FROM pg_stat_replication") == "0")
    db.admin("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (replica, *)'; SELECT pg_reload_conf()")
    try:
        assert "synchronous_standby_names" in db.sync(code=1)
    finally:
        db.admin("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
    assert db.slots() == []


def test_a_decimal_setting_rounds_values_but_no_key(db):
    db.sql("CREATE TABLE t (id numeric PRIMARY KEY, n numeric)")
    db.sql("INSERT INTO t VALUES (7.001, 1 / 3.0), (7.002, 2 / 3.0)")
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(10,2)'}}}"
    db.pipeline()
    db.sync()
    assert [(float(row["id"]), float(row["n"])) for row in db.cli.rows("shop.t")] == [(7.001, 0.33), (7.002, 0.67)]
    assert db.warnings("shop.t") == ["VALUE_ROUNDED"]
    db.cli.run("table", "acknowledge", "shop.t")
    for value, codes in [("1.2500", []), ("1.251", ["VALUE_ROUNDED"])]:
        db.sql(f"UPDATE t SET n = {value}")
        db.sync()
        assert db.warnings("shop.t") == codes


@pytest.mark.parametrize("poll", ["{}", "{column: at}"])
def test_a_polled_value_that_is_rounded_warns(db, poll):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric, at timestamptz); INSERT INTO t VALUES (1, 1.5, now())")
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(10,2)'}}}"
    db.pipeline(f"[{{match: public.t, name: shop.t, poll: {poll}}}]")
    db.sync()
    assert db.warnings("shop.t") == []
    db.sql("UPDATE t SET n = 1.251, at = now()")
    db.sync()
    assert db.warnings("shop.t") == ["VALUE_ROUNDED"]


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ("expectations: [{name: e, expect: v IS NOT NULL, on_violation: drop}]", "v"),
        ("column_list: [id, v], track_history_column_list: [v]", "v"),
        ("source: {columns: {v: w}}", "w"),
    ],
)
def test_no_version_of_a_history_has_false_nulls_after_a_type_change(db, settings, name):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)")
    db.pipeline(f"[{{name: shop.t, stored_as_scd_type: 2, {settings}}}]")
    db.sync()
    for change in ["ALTER TABLE t ALTER v TYPE text", "ALTER TABLE t ALTER v TYPE numeric(4, 1) USING v::numeric"]:
        db.sql(change)
        db.sync()
        assert db.differences("t", f"SELECT id, {name} AS v FROM shop.t WHERE __END_AT IS NULL") == []
    db.sql("UPDATE t SET v = 7 WHERE id = 1")
    db.sync()
    versions = list(db.versions("t"))
    assert all(row[name] is not None for rows in versions for row in rows if name in row and row["__END_AT"] is None)
    assert sorted(row[name] for row in versions[-1] if row[name] is not None) == [1, 2, 7]
    # A `column_list` hides the other columns, and the new type arrives as a new column.
    of_hiding = {"NEW_CLEAR_COLUMN"} if "column_list" in settings else set()
    assert set(db.warnings("shop.t")) == {"HISTORY_GAP", "STREAMS_INTERRUPTED"} | of_hiding


def test_a_name_that_returns_after_a_rename_comes_with_its_values(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)")
    db.pipeline("[{name: shop.t, stored_as_scd_type: 2}]")
    db.sync()
    for name in ("first", "second"):
        for change in (f"RENAME v TO {name}", "ADD v float8 DEFAULT random()"):
            db.sql(f"ALTER TABLE t {change}")
            db.sync()
    assert db.differences("t", "SELECT id, first, second, v FROM shop.t WHERE __END_AT IS NULL") == []
    current = [row for rows in db.versions("t") for row in rows if row["__END_AT"] is None]
    assert all(row["v"] is not None for row in current if "v" in row)


@pytest.mark.parametrize("settings", ["stored_as_scd_type: 0", "mode: insert_only"])
def test_a_table_that_keeps_first_values_warns_of_a_column_that_it_cannot_fill(db, cli, settings):
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, v int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 1)"
    )
    db.pipeline(f"[{{name: shop.t, {settings}}}]")
    db.sync()
    db.sql("ALTER TABLE t ALTER v TYPE text; INSERT INTO t VALUES (2, 'b')")
    assert "its earlier values are in v__dropped" in db.sync()
    assert [(row["v__dropped"], row["v"]) for row in cli.rows("shop.t")] == [(1, None), (None, "b")]
    assert set(db.warnings("shop.t")) == {"COLUMN_NOT_FILLED", "STREAMS_INTERRUPTED"}


@pytest.mark.parametrize("settings", ["", "stored_as_scd_type: 2"])
def test_a_table_that_is_dropped_during_its_first_copy_is_reported_once(db, eventually, settings):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY)")
    db.sql("INSERT INTO t SELECT generate_series(1, 5000)")
    db.pipeline(f"[{{match: public.*, name: 'shop.{{table}}', {settings}}}]", "{interval: 100ms, max_events: 10}")
    with db.running() as diagnostics:
        eventually(lambda: "table shop.t: copied 20" in diagnostics())
    db.sql("DROP TABLE t")
    assert "its copy did not finish" in db.sync()
    assert db.warnings("shop.t") == ["SOURCE_TABLE_MISSING"]
    db.cli.run("table", "acknowledge", "shop.t")
    db.sync()
    assert db.warnings("shop.t") == []
