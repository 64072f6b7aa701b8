"""Verification in the background, and `pipeline verify` on tables that are not followed."""

import re

import pytest
from support.mirror_verification import configure, failed_sources, last_equal, statuses, verified, verify_events
from support.webhook_receiver import receiving

pytestmark = pytest.mark.background_work

KEYS = {
    "numbers": "n - 5",
    "uuids": "md5(n::text)::uuid",
    "dates": "date '2024-02-25' + n",
    "times": "timestamptz '2024-01-01 00:00+02' + n * interval '1.5 s'",
    "texts": "md5(n::text)",
}


def create(db, table, key="n", rows=10):
    db.sql(f"CREATE TABLE {table} AS SELECT {key} AS id, n FROM generate_series(1, {rows}) n")
    db.sql(f"ALTER TABLE {table} ADD PRIMARY KEY (id)")


@pytest.mark.core
def test_a_new_mirror_verifies_quietly_unless_that_is_turned_off(db, eventually):
    create(db, "t")
    db.sync()
    assert verified(db) == {}
    with db.running() as diagnostics:
        eventually(lambda: statuses(db) == {"t": "equal"})
        assert "verified" not in diagnostics()
    assert verify_events(db) == []
    db.sync()
    assert last_equal(db)[0]
    configure(db, "verify: {enabled: false}")
    with db.running():
        db.sql("DELETE FROM t WHERE id = 1")
        eventually(lambda: not db.differences("t"))
    assert verified(db) == {}


def test_key_ranges_contain_every_row_once(db, cli, eventually):
    for table, key in KEYS.items():
        create(db, table, key)
    db.sync()
    for table in KEYS:
        cli.run("sql", f"UPDATE shop.{table} SET n = 0")
    cli.run("sql", "INSERT INTO shop.numbers VALUES (-100, 0), (100, 0)")
    configure(db, "verify: {interval: 1h, repair: false}", trigger="{interval: 100ms, max_events: 4}")
    with db.running():
        eventually(lambda: len(verified(db)) == len(KEYS))
    found = {table: result["differences"] for table, result in verified(db).items()}
    assert found == dict.fromkeys(KEYS, 10) | {"numbers": 12}, verified(db)


def test_a_single_run_repairs_every_kind_of_key(db, cli):
    keys = KEYS | {"decimals": "(n * 1e19)::numeric(30, 0)"}
    for table, key in keys.items():
        create(db, table, key)
    db.sql("CREATE TABLE bag AS TABLE numbers; ALTER TABLE bag REPLICA IDENTITY FULL; ANALYZE")
    db.sync()
    cli.run("sql", ";".join(f"UPDATE shop.{table} SET n = 0 WHERE n % 4 = 1" for table in keys))
    cli.run("sql", "DELETE FROM shop.texts WHERE n = 2; UPDATE shop.bag SET n = 0")
    cli.run("sql", "INSERT INTO shop.numbers (id, n) VALUES (-100, 0), (100, 0)")
    cli.run("sql", "INSERT INTO shop.texts (id, n) VALUES ('X', 0), ('y', 0)")
    configure(db, "verify: {interval: 1ms}", trigger="{max_events: 4}")
    # Each run verifies for only three seconds.
    for _ in range(20):
        db.sync()
        if statuses(db) == dict.fromkeys([*keys, "bag"], "equal"):
            break
    db.assert_mirrored(*keys, "bag")
    assert db.recopies() == {}


def test_a_single_run_counts_its_copy_as_a_pass(db):
    create(db, "t", rows=100_000)
    db.sync()
    db.sync()
    assert verified(db) == {}


def test_the_command_reports_what_a_single_run_would_repair(db, cli):
    create(db, "t")
    configure(db, "verify: {interval: 1ms}")
    db.sync()
    cli.run("sql", "DELETE FROM shop.t WHERE id = 1")
    assert cli.json("pipeline", "verify", "shop", code=1)[0]["missing"] == 1
    db.sync()
    db.assert_mirrored("t")


def test_a_repair_reads_only_the_range_that_differs(db, cli):
    create(db, "t", rows=30)
    db.sync()
    cli.run("sql", "DELETE FROM shop.t WHERE id = 15")
    configure(db, "verify: {interval: 1ms}", trigger="{max_events: 10}")
    cli.env["TIDEGATE_LOG"] = "tidegate_capture=debug"
    [started] = [line for line in db.sync().splitlines() if "started a comparison" in line]
    assert re.findall(r"Some\(\W+(\d+)", started) == ["10", "20"]
    db.assert_mirrored("t")


def test_duplicate_keys_stop_the_table(db):
    db.sql("CREATE TABLE t (id int, n int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 1)")
    configure(db, "verify: {interval: 1ms}", tables="[{match: public.t, name: shop.t, keys: [id]}]")
    db.sync()
    db.sql("INSERT INTO t VALUES (1, 2)")
    assert "DUPLICATE_KEY" in db.sync(code=None)
    assert failed_sources(db) == ["public.t"]


def test_an_append_table_may_keep_rows_but_not_lack_them(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY) PARTITION BY LIST (id)")
    db.sql("CREATE TABLE t_1 PARTITION OF t FOR VALUES IN (1, 2); CREATE TABLE t_2 PARTITION OF t DEFAULT")
    db.sql("INSERT INTO t VALUES (1), (2), (3)")
    configure(db, "verify: {interval: 1ms}", tables="[{match: public.t, name: shop.t, mode: append}]")
    db.sync()
    db.sql("DROP TABLE t_1")
    db.sync()
    assert (statuses(db), len(cli.rows("shop.t"))) == ({"t": "equal"}, 3)
    cli.run("sql", "DELETE FROM shop.t WHERE id = 3")
    assert "rules out a repair" in db.sync(code=None)
    assert (failed_sources(db), len(cli.rows("shop.t"))) == (["public.t"], 2)


def test_a_table_that_ignores_truncates_stops_only_for_wrong_rows(db, cli):
    create(db, "t")
    configure(db, "verify: {interval: 1ms}", tables="[{match: public.t, name: shop.t, on_truncate: ignore}]")
    db.sync()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (1, 5)")
    db.sync()
    assert statuses(db) == {"t": "equal"}
    cli.run("sql", "UPDATE shop.t SET n = 0")
    assert "1 of the source's rows are missing or different" in db.sync(code=None)
    assert (failed_sources(db), len(cli.rows("shop.t"))) == (["public.t"], 10)


def test_the_transfer_is_reported_and_limited(db, cli, eventually):
    create(db, "small")
    db.sql("CREATE TABLE wide AS SELECT 1 AS id, repeat('x', 1000000) AS v; ALTER TABLE wide ADD PRIMARY KEY (id)")
    configure(db, "verify: {interval: 100ms, max_bytes_per_day: 300MB}")
    with db.running():
        eventually(lambda: statuses(db) == {"small": "equal", "wide": "equal"})
        first = verified(db)
        eventually(lambda: verified(db)["small"]["time"] > max(result["time"] for result in first.values()))
    assert verified(db)["wide"] == first["wide"]
    assert 1_000_000 < first["wide"]["bytes_per_day"] < 1_020_000
    assert cli.json("pipeline", "status", "shop")["verify_bytes_per_day"] > first["wide"]["bytes_per_day"]


def test_a_repair_is_verified_at_once(db, cli, eventually):
    create(db, "t")
    tables = "[{match: public.t, name: shop.t}, {match: public.t, name: shop.polled, poll: {column: id}}]"
    configure(db, "verify: {interval: 7d, max_bytes_per_day: 1B}", tables=tables)
    db.sync()
    for table in ["t", "polled"]:
        cli.run("sql", f"DELETE FROM shop.{table} WHERE id = 1")
    with db.running():
        eventually(lambda: statuses(db) == {"t": "equal", "polled": "equal"})
    assert any("repairing it" in message for message in verify_events(db))
    db.assert_mirrored("t")


def test_the_command_clears_a_difference_that_has_ended(db, cli, eventually):
    for table in ["a", "b_1", "b_2"]:
        create(db, table)
    tables = "[{match: public.a, name: shop.a}, {match: 'public.b_*', name: shop.b}]"
    configure(db, "verify: {interval: 7d, repair: false}", tables=tables)
    db.sync()
    for table in "ab":
        cli.run("sql", f"DELETE FROM shop.{table} WHERE id = 1")
    with db.running():
        eventually(lambda: statuses(db) == {"a": "different", "b": "different"})
        db.sql("DELETE FROM a WHERE id = 1; DELETE FROM b_1 WHERE id = 1")
        cli.run("pipeline", "verify", "shop", code=1)
        eventually(lambda: statuses(db) == {"a": "equal", "b": "different"})
    db.sql("DELETE FROM b_2 WHERE id = 1")
    cli.run("pipeline", "verify", "shop")
    assert statuses(db) == {"a": "equal", "b": "equal"}


def test_the_delete_limit_applies_to_each_tenant(db, cli, eventually):
    for table in ["t_1", "t_2", "t_3"]:
        create(db, table, rows=2)
    settings = "verify: {interval: 1s, max_delete_fraction: 0.2}"
    configure(db, settings, tables="[{match: 'public.t_*', name: shop.t}]")
    db.sync()
    cli.run("sql", "INSERT INTO shop.t (_source_table, id, n) VALUES ('public.t_1', 9, 9)")
    cli.run("sql", "DELETE FROM shop.t WHERE _source_table = 'public.t_3'")
    with db.running():
        eventually(lambda: len(cli.rows("shop.t")) == 7 and failed_sources(db) == ["public.t_1"])
    db.assert_merged("t", "public.t_2", "public.t_3")


def test_a_stale_tenant_does_not_stop_the_repair_of_another(db, cli, eventually):
    for table in ["t_1", "t_2"]:
        create(db, table)
    db.admin("CREATE PUBLICATION tidegate FOR TABLE t_1, t_2")
    configure(db, "verify: {interval: 1s}", tables="[{match: 'public.t_*', name: shop.t}]")
    db.sync()
    db.admin("ALTER PUBLICATION tidegate DROP TABLE t_1")
    cli.run("sql", "DELETE FROM shop.t WHERE _source_table = 'public.t_2'")
    with db.running():
        eventually(lambda: statuses(db) == {"t": "skipped"})
    db.assert_merged("t", "public.t_2")
    assert last_equal(db) == [None]


def test_a_column_change_is_followed_by_a_sample(db, cli, eventually):
    tables = ["numbers", "texts"]
    for table in tables:
        create(db, table, KEYS[table], rows=1500)
    configure(db, "verify: {interval: 7d, repair: false}")
    with db.running():
        eventually(lambda: statuses(db) == dict.fromkeys(tables, "equal"))
        for table in tables:
            cli.run("sql", f"UPDATE shop.{table} SET n = 0")
            db.sql(f"ALTER TABLE {table} ADD added int DEFAULT 7")
        eventually(lambda: statuses(db) == dict.fromkeys(tables, "different"))
    assert ["0 missing, 0 extra and 1000 different" in message for message in verify_events(db)] == [True, True]
    assert db.recopies() == {}


def test_erased_rows_are_neither_reported_nor_restored(db, serve, eventually):
    create(db, "t")
    db.sql("CREATE TABLE bag AS TABLE t; ALTER TABLE bag REPLICA IDENTITY FULL")
    db.cli = node = serve()
    node.env["PG_URL"] = db.url
    configure(db, "verify: {interval: 1s}")
    node.run("pipeline", "create", "-f", "shop.yaml")
    eventually(lambda: statuses(db) == {"bag": "equal", "t": "equal"})
    for table in ["shop.t", "shop.bag"]:
        node.run("erase", table, "--where", "id = 3")
    eventually(lambda: statuses(db) == {"bag": "skipped", "t": "equal"})
    [result] = node.json("pipeline", "verify", "shop", "--table", "shop.t")
    assert (result["equal"], result["erased"], result["differences"]) == (9, 1, [])
    node.run("sql", "DELETE FROM shop.t WHERE id = 4; DELETE FROM shop.bag WHERE id = 4")
    eventually(lambda: statuses(db)["bag"] == "different" and len(node.rows("shop.t")) >= 9)
    assert 3 not in [row["id"] for row in node.rows("shop.t")]
    assert len(node.rows("shop.bag")) == 8
    node.run("pipeline", "drop", "shop")


def test_the_state_of_a_table_decides_the_exit_code(db, cli):
    for table in ["dropped", "kept", "unpublished"]:
        create(db, table)
    db.admin("CREATE PUBLICATION tidegate FOR TABLE dropped, kept")
    db.sync()
    db.sql("DROP TABLE dropped")
    found = [(result["state"], result["status"]) for result in cli.json("pipeline", "verify", "shop")]
    assert found == [("retired", "skipped"), ("following", "equal"), ("not_followed", "skipped")]
    for table in ["shop.dropped", "shop.unpublished"]:
        cli.run("pipeline", "verify", "shop", "--table", table, code=1)
    db.admin("ALTER PUBLICATION tidegate SET TABLE unpublished; DELETE FROM kept WHERE id = 1")
    stale = cli.json("pipeline", "verify", "shop", code=1)[1]
    assert (stale["state"], stale["status"]) == ("not_followed", "failed")
    assert "ALTER PUBLICATION" in stale["remedy"]


def test_excluding_a_stale_table_resolves_its_alert(db, cli):
    for table in ["kept", "stale"]:
        create(db, table)
    db.admin("CREATE PUBLICATION tidegate FOR ALL TABLES")
    with receiving() as hook:
        cli.env["HOOK"] = hook.url
        configure(db, "notify: {url: 'env:HOOK'}")
        db.sync()
        db.sql("ALTER TABLE stale SET UNLOGGED")
        db.sync(code=1)
        configure(db, "notify: {url: 'env:HOOK'}\nexclude: [public.stale]")
        db.sync()
    assert hook.alerts("raised") == hook.alerts("resolved") == [("table_failed", "shop.stale")]
    assert "no longer updated" in hook.messages[-1]["text"]


def test_a_node_reports_the_lag_and_wal_of_a_paused_mirror(db, serve, eventually):
    create(db, "t")
    with receiving() as hook:
        db.cli = node = serve(env={"HOOK": hook.url})
        hook.status = 503
        configure(db, "notify: {url: 'env:HOOK', interval: 1s, max_lag: 1s, max_retained_wal: 1B}")
        node.run("pipeline", "create", "-f", "shop.yaml")
        eventually(lambda: hook.requests and statuses(db) == {"t": "equal"})
        hook.status = 200
        node.run("pipeline", "pause", "shop")
        db.sql("UPDATE t SET n = 0")
        eventually(lambda: set(hook.alerts("raised")) == {("lag", None), ("wal_retained", None)})
        node.run("pipeline", "resume", "shop")
        eventually(lambda: ("lag", None) in hook.alerts("resolved"))
        node.run("pipeline", "drop", "shop")
