"""The SQL of the preflight, and what a first set-up may have to change later."""

import re

import pytest
from postgres_server import Database, Server
from support.mirror_recovery import create_tables


@pytest.fixture
def reader(db, cli):
    role = f"reader_{db.name}"
    db.admin(f"CREATE ROLE {role} LOGIN PASSWORD 'p'")
    cli.env["PG_URL"] = db.server.url(db.name, f"{role}:p")
    return role


def hint(db):
    return db.sync(code=1).rpartition("run as an administrator:\n")[2]


def run_hint(db):
    db.admin(hint(db))


def full_identities(db):
    return db.admin("SELECT relname FROM pg_class WHERE relreplident = 'f' ORDER BY 1").split()


@pytest.mark.core
def test_the_sql_covers_future_tables_and_keeps_keyless_ones_writable(db, reader):
    create_tables(db, "replaced", "rekeyed")
    db.sql("""
        CREATE TABLE old (v int); INSERT INTO old VALUES (1); CREATE SCHEMA other;
        CREATE TABLE parts (v int) PARTITION BY LIST (v); CREATE TABLE part PARTITION OF parts FOR VALUES IN (1);
    """)
    run_hint(db)
    db.sql("UPDATE old SET v = 2; INSERT INTO parts VALUES (1); UPDATE parts SET v = 1")
    db.sync()
    create_tables(db, "successor")
    db.sql("""
        BEGIN;
        DROP TABLE replaced; ALTER TABLE successor RENAME TO replaced; UPDATE replaced SET v = 7;
        CREATE TABLE keyless AS SELECT 1 AS v; UPDATE keyless SET v = 2;
        CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE); DELETE FROM deferred;
        ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey; DELETE FROM rekeyed WHERE id = 1;
        CREATE TABLE other.part PARTITION OF parts DEFAULT; UPDATE parts SET v = 2;
        CREATE TEMP TABLE scratch (v int);
        COMMIT;
    """)
    db.sync()
    db.assert_mirrored("replaced", "rekeyed", "old", "keyless", "parts")
    assert db.admin("SELECT relreplident FROM pg_class WHERE relname = 'replaced'") == "d"
    assert db.admin(f"SELECT has_table_privilege('{reader}', 'replaced', 'INSERT, UPDATE, DELETE')") == "f"


def test_the_trigger_undoes_only_its_own_temporary_identities(db, reader):
    create_tables(db, "rekeyed")
    db.sql("CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY LIST (id)")
    script = hint(db)
    assert max(map(len, script.splitlines())) <= 120
    db.admin(script)
    db.sync()
    db.sql("""
        CREATE TABLE attached (LIKE parts); CREATE TABLE late (id int);
        BEGIN;
        ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey;
        INSERT INTO rekeyed VALUES (1, 99); DELETE FROM rekeyed WHERE v = 99;
        ALTER TABLE rekeyed ADD PRIMARY KEY (id);
        CREATE TABLE chosen (id int); ALTER TABLE chosen REPLICA IDENTITY FULL; ALTER TABLE chosen ADD PRIMARY KEY (id);
        COMMIT;
    """)
    db.sql("ALTER TABLE parts ATTACH PARTITION attached DEFAULT; ALTER TABLE late ADD PRIMARY KEY (id)")
    assert full_identities(db) == ["chosen", "late"]
    db.sync()
    db.assert_mirrored("rekeyed")
    if db.server.version >= 15:
        db.sql("CREATE PUBLICATION other FOR TABLE rekeyed (id)")
        migration = "ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey; ALTER TABLE rekeyed ADD PRIMARY KEY (id);"
        db.sql(f"BEGIN; {migration} COMMIT; UPDATE rekeyed SET v = 5; {migration} UPDATE rekeyed SET v = 6")


def test_the_sql_publishes_nothing_if_a_statement_fails(db, reader):
    db.sql("CREATE TABLE t (v int NOT NULL UNIQUE)")
    db.pipeline("[{match: public.t}]")
    script = hint(db)
    db.sql("ALTER TABLE t DROP CONSTRAINT t_v_key")
    # By default, psql continues after an error.
    db.server.run("psql", "-X", db.server.url(db.name), stdin=script)
    assert db.admin("TABLE pg_publication") == ""
    db.sql("UPDATE t SET v = 1")


def test_a_missing_trigger_warns_until_it_is_installed_again(db, cli, reader):
    create_tables(db, "t")
    run_hint(db)
    db.sync()
    assert db.pipeline_warnings() == []
    db.admin("DROP EVENT TRIGGER tidegate_identity; DROP EVENT TRIGGER IF EXISTS tidegate_virtual")
    db.sync()
    assert db.pipeline_warnings() == ["MISSING_EVENT_TRIGGER"]
    db.sql("CREATE TABLE keyless (v int)")
    [event] = [event for event in cli.json("pipeline", "events", "shop") if "event trigger" in event["message"]]
    db.admin(event["hint"].removeprefix("run as an administrator:"))
    db.sql("UPDATE keyless SET v = 1")
    db.sync()
    assert db.pipeline_warnings() == []


def test_the_owner_restores_a_dump_as_the_manual_describes(db, reader, tmp_path):
    db.sql("CREATE TABLE t AS SELECT 1 AS v")
    run_hint(db)
    dump = tmp_path / "shop.dump"
    db.server.run("pg_dump", "-Fc", "-f", dump, db.url)
    entries = db.server.run("pg_restore", "-l", dump).splitlines(keepends=True)
    selected = tmp_path / "restore.list"
    selected.write_text("".join(entry for entry in entries if "tidegate" not in entry))
    db.admin(f"CREATE DATABASE {db.name}_copy OWNER {db.name}")
    db.server.run("pg_restore", "-L", selected, "-d", f"{db.url}_copy", dump)
    assert db.server.sql("UPDATE t SET v = 2 RETURNING v", f"{db.name}_copy") == "2"


def test_a_managed_service_gets_steps_that_need_no_superuser(cli, tmp_path):
    server = Server(tmp_path, wal_level="replica", max_replication_slots=0, max_slot_wal_keep_size=-1)
    try:
        db = Database(server, "shop", cli)
        db.admin("ALTER ROLE shop NOREPLICATION")
        for role, step in {
            "rds_replication": "rds.logical_replication = 1",
            "alloydbsuperuser": "alloydb.logical_decoding = on",
            "cloudsqlsuperuser": "cloudsql.logical_decoding = on",
            "azure_pg_admin": "server parameters",
            "supabase_admin": "supabase postgres-config",
            "neon_superuser": "Neon's console",
        }.items():
            db.admin(f"CREATE ROLE {role}")
            script = hint(db)
            assert step in script
            assert ("set max_slot_wal_keep_size" in script) == (role != "azure_pg_admin")
            assert "ALTER SYSTEM" not in script
            assert ("ALTER ROLE" in script) == (role not in ("rds_replication", "neon_superuser"))
            db.admin(f"BEGIN; {script}\nROLLBACK; DROP ROLE {role}")
    finally:
        server.close()


def test_future_tables_with_virtual_columns_stay_writable(db, cli, reader):
    if db.server.version < 18:
        pytest.skip("virtual columns need PostgreSQL 18")
    create_tables(db, "old")
    run_hint(db)
    db.sync()
    virtual = "twice int GENERATED ALWAYS AS (v * 2) VIRTUAL"
    db.sql(f"""
        UPDATE old SET v = 5 WHERE id = 1;
        CREATE TABLE keyless (v int, {virtual}); CREATE TABLE indexed (v int NOT NULL UNIQUE, {virtual});
        CREATE TABLE altered (v int); ALTER TABLE altered ADD {virtual}; CREATE TABLE plain (v int);
        CREATE TABLE parts (v int, {virtual}) PARTITION BY LIST (v); CREATE TABLE part PARTITION OF parts DEFAULT;
        UPDATE old SET v = 6 WHERE id = 2;
    """)
    for table in ["keyless", "indexed", "altered", "plain", "parts"]:
        db.sql(f"INSERT INTO {table} VALUES (1), (2); DELETE FROM {table} WHERE v = 1; UPDATE {table} SET v = 3")
    db.sync()
    db.assert_mirrored("old", "indexed", "plain")
    states = cli.json("pipeline", "status", "shop")["source_tables"]
    left_out = {table["source"] for table in states if table["state"] == "not_followed"}
    assert left_out == {"public.keyless", "public.altered", "public.parts"}
    db.sql("ALTER TABLE keyless ADD PRIMARY KEY (v); UPDATE keyless SET v = 4")
    db.sync()
    db.assert_mirrored("keyless")
    assert db.recopies() == {}


@pytest.mark.parametrize(
    ("selection", "other"),
    [("[{match: public.a}]", "public.b"), ("[{match: public.*}]", "s.b"), ("[{}]\nexclude: [public.b]", "public.b")],
)
def test_the_sql_leaves_other_tables_alone(db, reader, selection, other):
    create_tables(db, "a")
    db.sql(f"CREATE SCHEMA s; CREATE TABLE {other} (v int)")
    db.pipeline(selection)
    run_hint(db)
    assert db.admin("SELECT tablename FROM pg_publication_tables") == "a"
    state = f"SELECT relreplident, has_table_privilege('{reader}', oid, 'SELECT') FROM pg_class WHERE relname = 'b'"
    assert db.admin(state) == "d|f"
    assert "copied all 2 rows" in db.sync()


@pytest.mark.parametrize("settings", ["", ", column_mapping: name, iceberg: true"])
def test_a_history_table_gains_commit_times(db, cli, settings):
    def now():
        return db.admin("SELECT to_json(now() AT TIME ZONE 'UTC') #>> '{}'")

    create_tables(db, "t")
    entry = f"name: shop.t, stored_as_scd_type: 2{settings}"
    db.pipeline(f"[{{{entry}}}]")
    db.sync()
    undated = now()
    db.sql("UPDATE t SET v = 10 WHERE id = 1; DELETE FROM t WHERE id = 2")
    db.sync()
    db.pipeline(f"[{{{entry}, history_columns: {{start_time: valid_from, end_time: valid_to}}}}]")
    dated = now()
    db.sql("UPDATE t SET v = 11; INSERT INTO t VALUES (2, 20)")
    assert "copying" not in db.sync()
    assert sorted(row["v"] for row in cli.rows("shop.t")) == [1, 2, 10, 11, 20]
    assert db.differences("t", "SELECT id, v FROM shop.t WHERE valid_to IS NULL") == []
    assert [row["v"] for row in cli.json("read", "shop.t", "--as-of", dated)] == [10]
    assert "known only from" in cli.fails("read", "shop.t", "--as-of", undated, code=2)
    cli.run("verify", "shop.t", "--index")
    cli.run("changes", "shop.t", "--from", "1")


def test_verify_explains_a_password_that_was_not_stored(db, cli):
    create_tables(db, "t")
    cli.run("mirror", db.url, "--name", "shop", "--once")
    assert "set this variable to the database's password" in cli.fails("pipeline", "verify", "shop", code=2)


def test_the_sql_needs_no_superuser_on_cloud_sql(cli, tmp_path):
    server = Server(tmp_path)
    try:
        db = Database(server, "shop", cli)
        if server.version < 15:
            pytest.skip("Cloud SQL accepts the publication of all tables that version 14 gets")
        create_tables(db, "t")
        db.admin("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'p'")
        cli.env["PG_URL"] = server.url(db.name, "reader:p")
        assert "name each table in --tables" in hint(db)
        db.admin("CREATE ROLE cloudsqlsuperuser")
        db.sql(hint(db))
        db.sync()
        db.assert_mirrored("t")
    finally:
        server.close()


@pytest.mark.parametrize("is_added_later", [False, True])
def test_the_sql_keeps_new_partitions_of_a_listed_table_writable(db, reader, is_added_later):
    create_tables(db, "t")
    if is_added_later:
        db.pipeline("[{match: public.t, name: shop.t}]")
        run_hint(db)
        db.sync()
    db.sql("""
        CREATE TABLE parts (p int, v int) PARTITION BY LIST (p);
        CREATE TABLE one PARTITION OF parts FOR VALUES IN (1); ALTER TABLE one REPLICA IDENTITY FULL;
    """)
    db.pipeline("[{match: public.t, name: shop.t}, {match: public.parts, name: shop.parts}]")
    if is_added_later:
        db.sql(f"GRANT SELECT ON parts TO {reader}")
        db.sync(code=1)
        tables = db.cli.json("pipeline", "status", "shop")["source_tables"]
        [remedy] = [table["remedy"] for table in tables if table["table"] == "shop.parts"]
        db.admin(remedy.rpartition("run as an administrator:")[2])
    else:
        run_hint(db)
    db.sync()
    db.sql("CREATE TABLE two PARTITION OF parts DEFAULT; INSERT INTO parts VALUES (2, 1); UPDATE parts SET v = 2")
    db.sync()
    db.assert_mirrored("parts")
    assert db.pipeline_warnings() == []

    db.admin("DROP EVENT TRIGGER tidegate_identity")
    db.sync()
    assert db.pipeline_warnings() == ["MISSING_EVENT_TRIGGER"]


def test_the_sql_does_not_need_its_trigger_to_fire_for_the_publication(db, reader):
    db.sql("CREATE TABLE parts (v int) PARTITION BY LIST (v); CREATE TABLE part PARTITION OF parts DEFAULT")
    # As on Supabase, no trigger has an effect during CREATE PUBLICATION.
    script = hint(db).replace("\nCREATE PUBLICATION", "\nSET tidegate.altering = on;\nCREATE PUBLICATION")
    db.admin(re.sub(r"(WITH \(publish_via.*;)", r"\1 RESET tidegate.altering;", script))
    db.sql("INSERT INTO parts VALUES (1); UPDATE parts SET v = 2")
    db.sync()
    db.assert_mirrored("parts")
