"""A role that may only replicate and read, with a publication that an administrator made."""

import pytest
from postgres_server import PASSWORD

TABLES = """
    CREATE TABLE a (id int PRIMARY KEY, v text, secret text); INSERT INTO a VALUES (1, 'a', 's'), (20, 'b', 's');
    CREATE TABLE b (id int PRIMARY KEY); INSERT INTO b VALUES (1);
"""
LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n)"


@pytest.fixture
def db(db):
    role = f"reader_{db.name}"
    db.admin(f"CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{PASSWORD}'; GRANT pg_read_all_data TO {role}")
    db.cli.env["PG_URL"] = db.url.replace(f"//{db.name}:", f"//{role}:")
    db.sql(TABLES)
    return db


def publications(db):
    return db.admin("SELECT pubname FROM pg_publication").split("\n")


def test_a_publication_of_all_tables_is_followed_and_left_in_place(db, cli):
    assert "CREATE PUBLICATION tidegate FOR " in db.sync(code=1)
    db.admin("CREATE PUBLICATION tidegate FOR ALL TABLES")
    db.sync()
    db.sql("""
        UPDATE a SET v = 'c'; TRUNCATE b; ALTER TABLE a ADD n int DEFAULT 1; CREATE TABLE heir () INHERITS (b);
        INSERT INTO b VALUES (2), (3); INSERT INTO heir VALUES (4);
    """)
    db.sync()
    db.sql("""
        UPDATE ONLY b SET id = 5 WHERE id = 2; CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF parts DEFAULT; INSERT INTO parts VALUES (1);
    """)
    db.admin(db.sync(code=1).partition("run as an administrator:\n")[2].partition("\n")[0])
    db.sync()
    db.sql("UPDATE parts SET id = 2")
    db.sync()
    db.assert_mirrored("a", "b", "parts")
    cli.run("pipeline", "drop", "shop")
    assert (db.slots(), publications(db)) == ([], ["tidegate"])


def test_row_filters_and_column_lists_hold_in_the_copy_the_stream_and_verify(db, cli):
    if db.server.version < 15:
        pytest.skip("publications have filters from PostgreSQL 15")
    db.admin("""CREATE PUBLICATION "The Shop's" FOR TABLE a (id, v) WHERE (id < 10)""")
    command = ("mirror", "env:PG_URL", "--name", "shop", "--publication", "The Shop's", "--once")

    def assert_selected(condition):
        cli.run(*command)
        rows = [f"{row['id']}|{row.pop('v')}" for row in cli.rows("shop.a") if list(row) == ["id", "v"]]
        assert rows == db.sql(f"SELECT id, v FROM a WHERE {condition} ORDER BY id").split("\n")
        assert [own["status"] for own in cli.json("pipeline", "verify", "shop")] == ["equal", "skipped"]

    assert "public.b is not followed" in cli.run(*command).stderr
    assert_selected("id < 10")
    db.sql(f"ALTER TABLE a ADD other int; UPDATE a SET v = {LARGE} WHERE id = 20; UPDATE a SET id = 31 - id * 3 / 2")
    assert_selected("id < 10")
    assert db.recopies() == {}
    db.admin("""ALTER PUBLICATION "The Shop's" SET TABLE a (id, v) WHERE (id > 10)""")
    assert_selected("id > 10")


def test_changes_that_the_publication_left_out_for_a_time_are_not_lost(db, cli):
    db.admin("CREATE PUBLICATION tidegate FOR TABLE a, b")
    db.sync()
    for before, after in [("DROP TABLE a", "ADD TABLE a"), ("SET (publish = insert)", "SET (publish = '{}')")]:
        after = after.format("insert, update, delete, truncate")
        db.admin(f"ALTER PUBLICATION tidegate {before}; UPDATE a SET v = v || 'x'; ALTER PUBLICATION tidegate {after}")
        db.sync()
        db.assert_mirrored("a")
    db.admin("ALTER PUBLICATION tidegate DROP TABLE b")
    assert "ADD TABLE public.b" in db.sync(code=1)
    assert db.warnings("shop.b") == ["SOURCE_TABLE_MISSING"]
    db.admin("DROP PUBLICATION tidegate; DELETE FROM a WHERE id = 1; CREATE PUBLICATION tidegate FOR TABLE a, b")
    assert "pipeline recopy shop" in db.sync(code=None)
    cli.run("pipeline", "recopy", "shop")
    db.sync()
    db.assert_mirrored("a")


@pytest.mark.core
def test_grants_on_the_published_columns_are_enough(db, cli):
    if db.server.version < 15:
        pytest.skip("publications have column lists from PostgreSQL 15")
    role = f"reader_{db.name}"
    db.admin(f"REVOKE pg_read_all_data FROM {role}; GRANT SELECT (id) ON a TO {role}")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE a (id, v)")
    assert "may not read public.a" in db.sync(code=1)
    db.admin(f"GRANT SELECT (v) ON a TO {role}")
    db.sync()
    db.sql("UPDATE a SET v = 'c' WHERE id = 1")
    db.sync()
    assert cli.rows("shop.a") == [{"id": 1, "v": "c"}, {"id": 20, "v": "b"}]
    assert [own["status"] for own in cli.json("pipeline", "verify", "shop")] == ["equal", "skipped"]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("scope", ["ALL TABLES", "TABLES IN SCHEMA public"])
def test_rows_that_were_loaded_outside_the_log_or_the_schema_are_not_lost(db, scope):
    if db.server.version < 15 and "SCHEMA" in scope:
        pytest.skip("publications have schemas from PostgreSQL 15")
    db.sql("CREATE SCHEMA s; CREATE TABLE p (id int PRIMARY KEY) PARTITION BY RANGE (id)")
    db.sql("CREATE TABLE part PARTITION OF p FOR VALUES FROM (0) TO (9); INSERT INTO p VALUES (1)")
    db.admin(f"CREATE PUBLICATION tidegate FOR {scope} WITH (publish_via_partition_root)")
    db.sync()
    for table in ["a", "part"]:
        db.sql(f"ALTER TABLE {table} SET UNLOGGED; INSERT INTO {table} VALUES (2); ALTER TABLE {table} SET LOGGED")
    db.sql("ALTER TABLE b SET SCHEMA s; INSERT INTO s.b VALUES (2); ALTER TABLE s.b SET SCHEMA public")
    db.sync()
    db.assert_mirrored("a", "b", "p")


def test_a_history_warns_of_a_large_value_that_only_the_source_had(db):
    if db.server.version < 15:
        pytest.skip("publications have row filters from PostgreSQL 15")
    db.sql(f"UPDATE a SET v = {LARGE}")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE a WHERE (id < 10)")
    db.pipeline("[{match: public.a, name: shop.a, stored_as_scd_type: 2}]")
    db.sync()
    db.sql("UPDATE a SET id = 5 WHERE id = 20; UPDATE a SET id = 21 WHERE id = 5")
    db.sync()
    assert "HISTORY_GAP" in db.warnings("shop.a")


def test_a_wildcard_in_the_schema_skips_an_unpublished_tenant(db):
    db.sql("CREATE SCHEMA private; CREATE TABLE private.b (id int PRIMARY KEY); INSERT INTO private.b VALUES (2)")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE b")
    db.pipeline("[{match: 'p*.b', name: shop.b}]")
    assert "private.b" in db.sync()
    assert db.cli.rows("shop.b") == [{"_source_table": "public.b", "id": 1}]


def test_a_publication_that_was_missing_for_a_time_needs_a_new_copy(db, cli):
    db.admin("CREATE PUBLICATION tidegate FOR TABLE b")
    db.sync()
    db.admin("ALTER PUBLICATION tidegate RENAME TO o; INSERT INTO b VALUES (2); ALTER PUBLICATION o RENAME TO tidegate")
    # Later versions skip the changes.
    if db.server.version < 18:
        assert "pipeline recopy" in db.sync(code=None)
        cli.run("pipeline", "recopy", "shop")
    db.sync()
    db.assert_mirrored("b")


# PostgreSQL 19 stores an EXCEPT list as entries with `prexcept`. The server finds its own catalog by OID, not by name.
CATALOG_OF_19 = """
    SET allow_system_table_mods = on;
    ALTER TABLE pg_publication_rel RENAME TO real_publication_rel;
    CREATE UNLOGGED TABLE pg_catalog.pg_publication_rel (LIKE real_publication_rel, prexcept bool);
    GRANT SELECT ON pg_publication_rel TO PUBLIC;
"""


def set_exclusions(db, *tables):
    db.admin(f"""
        DELETE FROM pg_publication_rel;
        INSERT INTO pg_publication_rel (oid, prpubid, prrelid, prexcept)
        SELECT c.oid, p.oid, c.oid, true FROM pg_publication p, pg_class c
        WHERE relname = ANY ('{{{",".join(tables)}}}');
    """)


def test_a_table_in_the_except_list_is_not_followed(db, cli, eventually):
    db.admin(f"CREATE PUBLICATION tidegate FOR ALL TABLES; {CATALOG_OF_19}")

    def states():
        return {table["table"]: table["state"] for table in cli.json("pipeline", "status", "shop")["source_tables"]}

    def wait_for_deletes(count):
        eventually(lambda: db.admin("SELECT pg_stat_get_tuples_deleted('pg_publication_rel'::regclass)") == str(count))

    def comparisons():
        events = cli.json("pipeline", "events", "shop")
        return sum(event["table"] == "shop.b" and event["message"].startswith("comparing") for event in events)

    set_exclusions(db, "b")
    assert "has public.b in its EXCEPT list" in db.sync()
    assert states() == {"shop.a": "following", "shop.b": "not_followed"}
    set_exclusions(db)
    wait_for_deletes(1)
    db.sync()
    assert states() == {"shop.a": "following", "shop.b": "following"}

    set_exclusions(db, "b")
    assert "EXCEPT list" in db.sync(code=None)
    assert states() == {"shop.a": "following", "shop.b": "not_followed"}
    set_exclusions(db)
    wait_for_deletes(2)
    db.sync()
    db.assert_mirrored("a", "b")

    # The mirror did not see this exclusion, so it compares the table.
    db.sync()
    before = comparisons()
    set_exclusions(db, "b")
    set_exclusions(db)
    wait_for_deletes(3)
    db.sync()
    assert comparisons() == before + 1
