"""Polling by a role that may only SELECT, and verification on a schedule."""

import json
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from postgres_server import Server

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text, at {} DEFAULT {})"
STAMPED = TABLE.format("timestamptz", "now()")


def poll(db, *entries, **sections):
    """Polls as a role without any other right. Only a poll can find a change, unless an entry says otherwise."""
    role = f"reader_{db.name}"
    if role not in db.cli.env["PG_URL"]:
        db.admin(f"CREATE ROLE {role} LOGIN PASSWORD 'p'; GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}")
        db.cli.env["PG_URL"] = db.server.url(db.name, f"{role}:p")
    defaults = {"match": "t", "name": "shop.{table}", "poll": {"column": "at", "overlap": "0s", "count": False}}
    spec = {"name": "shop", "source": {"postgres": {"url": "env:PG_URL"}}, "trigger": {"interval": "100ms"}}
    tables = [defaults | entry for entry in entries or [{}]]
    return db.cli.write("shop.yaml", json.dumps(spec | sections | {"tables": tables}))


@pytest.mark.parametrize(
    ("column", "default", "sees_activity"),
    [
        ("timestamptz", "now()", False),
        ("timestamp", "(now() AT TIME ZONE 'America/Los_Angeles')", True),
        ("bigint", "nextval('versions')", False),
    ],
)
def test_a_commit_that_is_later_than_the_overlap_is_not_missed(db, column, default, sees_activity):
    db.sql(f"CREATE SEQUENCE versions; {TABLE.format(column, default)}; INSERT INTO t VALUES (1, 'a')")
    poll(db)
    if sees_activity:
        db.admin(f"GRANT pg_read_all_stats TO reader_{db.name}")
    db.sync()
    db.sync()
    with db.transaction("INSERT INTO t VALUES (2, 'late')"):
        time.sleep(1.1)
        for key in (3, 4):
            db.sql(f"INSERT INTO t VALUES ({key}, 'early')")
            db.sync()
    db.sync()
    db.assert_mirrored("t")
    assert (db.slots(), db.admin("TABLE pg_publication")) == ([], "")


@pytest.mark.core
def test_a_transaction_that_is_open_during_the_first_copy_is_not_missed(db):
    db.sql(STAMPED)
    poll(db)
    with db.transaction("INSERT INTO t VALUES (1, 'late')"):
        time.sleep(1.1)
        db.sync()
    db.sync()
    db.assert_mirrored("t")


def test_ties_are_read_across_chunks_and_polls(db):
    db.sql(f"{TABLE.format('int', 7)}; INSERT INTO t SELECT generate_series(1, 25)")
    poll(db, trigger={"max_events": 10})
    db.sync()
    db.sync()
    db.sql("INSERT INTO t SELECT generate_series(-25, 0); UPDATE t SET v = 'tied' WHERE id = 5")
    db.sync()
    db.assert_mirrored("t")


@pytest.mark.parametrize("column", ["timestamptz", "timestamp(0)", "date"])
def test_future_dates_among_the_rows_do_not_move_the_watermark(db, column):
    db.sql(f"{TABLE.format(column, 'now()')}; INSERT INTO t VALUES (1, 'future', '2999-01-01'), (2, 'b', DEFAULT)")
    poll(db)
    db.sync()
    for value in ("c", "d"):
        db.sql(f"UPDATE t SET v = '{value}', at = now() WHERE id = 2")
        db.sync()
        db.assert_mirrored("t")


def test_a_row_that_changes_behind_the_copy_is_polled(db, eventually):
    db.sql(f"{STAMPED}; INSERT INTO t SELECT generate_series(1, 200)")
    poll(db, trigger={"interval": "100ms", "max_events": 10})
    with db.running() as diagnostics:
        eventually(lambda: "copied" in diagnostics())
    db.sql("UPDATE t SET v = 'behind', at = now() WHERE id = 1")
    time.sleep(1.1)
    db.sql("UPDATE t SET v = 'ahead', at = now() WHERE id = 200")
    db.sync()
    db.assert_mirrored("t")


def test_reconciliation_finds_deletes_within_the_limit(db, cli):
    db.sql(f"{STAMPED}; INSERT INTO t SELECT generate_series(1, 10)")
    poll(db, {"poll": {"column": "at", "reconcile": "0s"}, "max_delete_fraction": 0.3, "stored_as_scd_type": 2})
    db.sync()
    db.sql("DELETE FROM t WHERE id < 3; INSERT INTO t VALUES (11, 'no time', NULL); UPDATE t SET v = 'x' WHERE id = 3")
    db.sync()
    current = "SELECT id, v, at FROM shop.t WHERE __END_AT IS NULL"
    assert db.differences("t", current) == []
    assert len(cli.rows("shop.t")) == 12
    db.sql("DELETE FROM t WHERE id < 9")
    assert "TOO_MANY_DELETES" in db.sync(code=1)
    assert len(cli.json("sql", current)) == 9
    poll(db, {"poll": {"column": "at", "reconcile": "0s"}, "max_delete_fraction": 1, "stored_as_scd_type": 2})
    db.sync()
    assert db.differences("t", current) == []


def test_full_exports_follow_views_duplicates_and_ddl(db, cli):
    db.sql(
        "CREATE TABLE t (n int, tags text[]); INSERT INTO t VALUES (1, '{a}'), (1, '{a}'), (2, NULL); "
        "CREATE MATERIALIZED VIEW totals AS SELECT n, count(*) FROM t GROUP BY n"
    )
    poll(db, {"poll": {}}, {"match": "totals", "poll": {}, "keys": ["n"]})
    changes = ["", "DELETE FROM t WHERE ctid = '(0,1)'", "ALTER TABLE t ADD c int DEFAULT 4", "TRUNCATE t"]
    for change in changes:
        db.sql(f"{change}; REFRESH MATERIALIZED VIEW totals")
        db.sync()
        db.assert_mirrored("t", "totals")
    version = cli.json("table", "describe", "shop.t")["version"]
    db.sync()
    assert cli.json("table", "describe", "shop.t")["version"] == version
    db.sql("INSERT INTO t VALUES (1), (1)")
    poll(db, {"name": "shop.keyed", "poll": {}, "keys": ["n"]})
    assert "DUPLICATE_KEY" in db.sync(code=1)


def test_no_version_has_false_nulls_after_a_schema_change(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)")
    poll(db, {"poll": {}})
    for change in ["", "ALTER TABLE t ALTER v TYPE text", "ALTER TABLE t ADD w int DEFAULT 4, ALTER id TYPE bigint"]:
        db.sql(change)
        db.sync()
        db.assert_mirrored("t")
    for rows in list(db.versions("t"))[1:]:
        assert len(rows) == 2 and all(None not in row.values() for row in rows)


@pytest.mark.parametrize("scd_type", [1, 2])
def test_a_type_change_keeps_the_delete_limit_and_publishes_no_nulls(db, scd_type):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT n, n FROM generate_series(1, 4) n")
    entry = {"poll": {}, "stored_as_scd_type": scd_type}
    poll(db, entry | {"max_delete_fraction": 0.3})
    db.sync()
    db.sql("ALTER TABLE t ALTER v TYPE text; DELETE FROM t WHERE id < 3; INSERT INTO t VALUES (5, 'e'), (6, 'f')")
    assert "TOO_MANY_DELETES" in db.sync(code=1)
    assert [row["v"] for row in db.cli.rows("shop.t")] == [1, 2, 3, 4]
    poll(db, entry | {"max_delete_fraction": 0.5})
    db.sync()
    assert db.differences("t", "SELECT id, v FROM shop.t" + " WHERE __END_AT IS NULL" * (scd_type - 1)) == []
    current = [row for rows in db.versions("t") for row in rows if row.get("__END_AT") is None]
    assert all(row["v"] is not None for row in current if "v" in row)


def test_the_warning_of_a_missing_source_ends_when_the_table_returns(db):
    db.sql(f"{STAMPED}; INSERT INTO t VALUES (1, 'a'); CREATE TABLE u (LIKE t INCLUDING ALL)")
    poll(db, {}, {"match": "u"})
    db.sync()
    db.sql("ALTER TABLE t RENAME TO away")
    db.sync()
    assert db.warnings("shop.t") == ["SOURCE_TABLE_MISSING"]
    db.sql("DELETE FROM away; INSERT INTO away VALUES (2, 'b'); ALTER TABLE away RENAME TO t")
    db.sync()
    db.assert_mirrored("t")
    assert db.warnings("shop.t") == []


@pytest.mark.parametrize("scd_type", [1, 2])
def test_a_count_finds_deletes_and_missed_rows_before_the_reconciliation(db, scd_type):
    db.sql(f"{STAMPED}; INSERT INTO t SELECT generate_series(1, 5), 'a', '2001-01-01'")
    poll(db, {"poll": {"column": "at"}, "stored_as_scd_type": scd_type})
    current = "SELECT id, v, at FROM shop.t" + " WHERE __END_AT IS NULL" * (scd_type - 1)
    db.sync()
    for change in ["DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (6)", "INSERT INTO t VALUES (7, 'b', NULL)"]:
        db.sql(change)
        db.sync()
        assert db.differences("t", current) == []
    # Only a comparison would find this update, and equal counts start none.
    db.sql("UPDATE t SET v = 'hidden' WHERE id = 2; INSERT INTO t VALUES (8)")
    db.sync()
    assert {row["id"]: row["v"] for row in db.cli.json("sql", current) if row["id"] in (2, 8)} == {2: "a", 8: None}


def test_a_count_finds_a_delete_beside_steady_inserts(db, cli, eventually):
    db.sql(f"{STAMPED}; INSERT INTO t SELECT generate_series(1, 3), 'a', '2001-01-01'")
    db.sql("CREATE VIEW w AS TABLE t; CREATE TABLE stop (); CREATE SEQUENCE ids START 10")
    counted = {"poll": {"column": "at"}}
    poll(db, counted, counted | {"match": "w", "keys": ["id"]})
    db.sync()
    inserts = """DO $$ BEGIN WHILE NOT EXISTS (TABLE stop) LOOP
        INSERT INTO t VALUES (nextval('ids'), 'new', clock_timestamp()); COMMIT; PERFORM pg_sleep(0.001);
    END LOOP; END $$"""

    def old_rows() -> list[dict[int, str]]:
        assert "failed to count" not in db.sync()
        tables = [cli.json("sql", f"SELECT id, v FROM shop.{name} WHERE id < 10") for name in "tw"]
        return [{row["id"]: row["v"] for row in rows} for rows in tables]

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(db.sql, inserts)
        try:
            eventually(lambda: db.sql("SELECT max(id) > 10 FROM t") == "t")
            # Only a comparison would find this update, and inserts alone start none.
            db.sql("UPDATE t SET v = 'hidden' WHERE id = 2")
            assert old_rows() == [{1: "a", 2: "a", 3: "a"}] * 2
            db.sql("DELETE FROM t WHERE id = 1")
            assert old_rows() == [{2: "hidden", 3: "a"}] * 2
        finally:
            db.sql("INSERT INTO stop DEFAULT VALUES")
        writer.result()


def test_a_single_run_copies_polled_and_logged_tables_without_a_warning(db):
    db.sql(f"{STAMPED}; CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO t VALUES (1); INSERT INTO u VALUES (2)")
    db.pipeline("[{match: t, name: shop.t, poll: {}}, {match: u, name: shop.u}]")
    assert "UNMATCHED_RULE" not in db.sync()
    db.assert_mirrored("t", "u")


def test_a_table_moves_between_polls_and_the_log(db):
    db.sql(f"{STAMPED}; INSERT INTO t SELECT generate_series(1, 5)")
    for key, setting in enumerate([", poll: {column: at}", "", ", poll: {column: at}", ", poll: {}"]):
        db.pipeline(f"[{{match: t, name: shop.t{setting}}}]")
        db.sql(f"DELETE FROM t WHERE id = {key}; UPDATE t SET v = '{key}'")
        db.sync()
        db.assert_mirrored("t")


def test_invalid_settings_are_named(db, cli):
    db.sql(f"{STAMPED}; CREATE VIEW w AS TABLE t")
    for entry, message in [
        ({"poll": {"column": "typo"}}, "has no column typo"),
        ({"poll": {"column": "v"}}, "expected a timestamp, date or integer"),
        ({"poll": {"overlap": "1m"}}, "require column"),
        ({"match": "w"}, "requires a key"),
        ({"mode": "append"}, "mode: append"),
    ]:
        assert message in cli.fails("pipeline", "validate", "-f", poll(db, entry), code=2)
    db.sql("CREATE TABLE secret (id int PRIMARY KEY, at date)")
    assert "GRANT SELECT ON" in cli.fails("pipeline", "validate", "-f", poll(db, {"match": "secret"}), code=2)


def test_a_replica_that_hides_its_replay_time_is_polled_with_a_warning(db, tmp_path, eventually):
    db.sql(f"{STAMPED}; INSERT INTO t VALUES (1, 'a')")
    db.admin("""
        ALTER FUNCTION pg_last_xact_replay_timestamp RENAME TO real_replay_timestamp;
        CREATE FUNCTION pg_catalog.pg_last_xact_replay_timestamp() RETURNS timestamptz LANGUAGE plpgsql AS $$
        BEGIN RAISE feature_not_supported USING MESSAGE = 'this is not supported for Aurora'; END $$;
    """)
    poll(db)
    standby = Server(tmp_path, primary=db.server)
    try:
        db.cli.env["PG_URL"] = standby.url(db.name, f"reader_{db.name}:p")
        db.sync()
        standby.sql("SELECT pg_wal_replay_pause()")
        db.sql("INSERT INTO t VALUES (2, 'delayed')")
        db.sync()
        standby.sql("SELECT pg_wal_replay_resume()")
        eventually(lambda: standby.sql("SELECT count(*) FROM t", db.name) == "2")
        db.sync()
        db.assert_mirrored("t")
        assert "TRANSACTIONS_HIDDEN" in db.warnings("shop.t")
    finally:
        standby.close()


def test_a_standby_is_polled(db, tmp_path, eventually):
    db.sql(f"{STAMPED}; INSERT INTO t VALUES (1, 'a')")
    poll(db)
    standby = Server(tmp_path, primary=db.server)
    try:
        db.cli.env["PG_URL"] = standby.url(db.name, f"reader_{db.name}:p")
        db.sync()
        standby.sql("SELECT pg_wal_replay_pause()")
        db.sql("INSERT INTO t VALUES (2, 'delayed')")
        time.sleep(1.1)
        db.sync()
        standby.sql("SELECT pg_wal_replay_resume()")
        eventually(lambda: standby.sql("SELECT count(*) FROM t", db.name) == "2")
        db.sync()
        db.assert_mirrored("t")
    finally:
        standby.close()


@pytest.mark.background_work
def test_a_node_polls_beside_the_log_and_verifies_on_a_schedule(db, serve, free_port, eventually):
    db.sql(f"{STAMPED}; CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO t VALUES (1); INSERT INTO u VALUES (1)")
    http = f"127.0.0.1:{free_port()}"
    db.cli = node = serve("--http", http)
    node.env["PG_URL"] = db.url
    polled = "{match: t, name: shop.t, poll: {column: at, count: false}}"
    file = db.pipeline(f"[{{match: public.*, name: 'shop.{{table}}'}}, {polled}]")
    node.write("shop.yaml", (node.cwd / file).read_text() + "verify: {interval: 200ms, repair: false}\n")
    node.run("pipeline", "create", "-f", file)

    def verified():
        tables = node.json("pipeline", "status", "shop")["tables"]
        return [(own["verified"]["status"], own["verified"]["differences"]) for own in tables if "verified" in own]

    eventually(lambda: verified() == [("equal", 0)] * 2)
    assert db.admin("SELECT tablename FROM pg_publication_tables") == "u"
    db.sql("INSERT INTO t VALUES (2, 'too old to poll', '2001-01-01'); INSERT INTO u VALUES (2)")
    eventually(lambda: verified() == [("different", 1), ("equal", 0)])
    with urllib.request.urlopen(f"http://{http}/metrics") as response:
        assert b'tidegate_pipeline_verify_differences{pipeline="shop",table="shop.t"} 1' in response.read()
    assert any("1 missing" in own["message"] for own in node.json("pipeline", "events", "shop"))
    node.run("pipeline", "verify", "shop", "--repair")
    eventually(lambda: verified() == [("equal", 0)] * 2)
    db.assert_mirrored("t", "u")
    node.run("pipeline", "drop", "shop")
