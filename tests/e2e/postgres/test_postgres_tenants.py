"""Several source tables in one target."""

import pytest


def test_shards_are_independent(db):
    db.assert_shards_are_independent()


def test_migrations_may_be_staggered(db):
    steps = ["ADD w int DEFAULT 7", "RENAME v TO x", "ALTER n TYPE bigint", "DROP w", "ALTER id TYPE bigint"]
    db.assert_migrations_may_be_staggered(steps)


@pytest.mark.core
def test_tenants_without_a_key_keep_their_equal_rows(db):
    create = "CREATE SCHEMA {s}; CREATE TABLE {s}.t (v int); ALTER TABLE {s}.t REPLICA IDENTITY FULL;"
    db.sql("".join((create + "INSERT INTO {s}.t VALUES (1), (1), (2);").format(s=s) for s in ("t_1", "t_2")))
    db.pipeline("[{match: 't_*.*', name: 'shop.{table}', merge: true}]")
    db.sync()
    db.sql("DELETE FROM t_1.t WHERE v = 1; UPDATE t_2.t SET v = 1; INSERT INTO t_1.t VALUES (2)")
    db.sync()
    db.assert_merged("t", "t_1.t", "t_2.t")
    db.cli.run("pipeline", "recopy", "shop", "--source", "t_2.t")
    db.sync()
    db.assert_merged("t", "t_1.t", "t_2.t")


def test_an_unrelated_table_with_another_key_fails_alone(db):
    two_tenants(db)
    db.sql("CREATE TABLE t_log (name text PRIMARY KEY); INSERT INTO t_2 VALUES (2, 'b')")
    assert "public.t_log: expected the key (id) of the other source tables, found (name)" in db.sync(code=2)
    db.assert_merged("t", "public.t_1", "public.t_2")
    assert [own["status"] for own in db.cli.json("pipeline", "verify", "shop", "--source", "public.t_2")] == ["equal"]


def test_a_second_source_of_a_plain_table_needs_a_setting(db):
    create = "CREATE SCHEMA {s}; CREATE TABLE {s}.t (id int PRIMARY KEY); INSERT INTO {s}.t VALUES (1);"
    db.sql(create.format(s="east"))
    db.pipeline("[{match: '*.t', name: shop.t}]")
    db.sync()
    db.sql(create.format(s="west"))
    assert "`merge: true`" in db.sync(code=2)
    assert db.cli.rows("shop.t") == [{"id": 1}]
    db.pipeline("[{match: '*.t', name: shop.t, merge: true}]")
    db.sync()
    db.assert_merged("t", "east.t", "west.t")
    assert len(db.cli.rows("shop.t")) == 2


def test_text_beside_bytes_is_stored_as_bytes(db):
    db.sql("CREATE TABLE t_1 (id int PRIMARY KEY, v text); INSERT INTO t_1 VALUES (1, 'é')")
    db.sql(r"CREATE TABLE t_2 (id int PRIMARY KEY, v bytea); INSERT INTO t_2 VALUES (1, '\xff00')")
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    assert sorted(db.read("t")["v"].to_pylist()) == ["é".encode(), b"\xff\x00"]


def test_arrays_keep_their_elements(db):
    db.sql("CREATE TABLE t_1 (id int PRIMARY KEY, v text, n bigint[]); INSERT INTO t_1 VALUES (1, 'a', '{1}')")
    db.sql("CREATE TABLE t_2 (id int PRIMARY KEY, v text[], n int[])")
    db.sql("""INSERT INTO t_2 VALUES (1, '{"a, b",NULL}', '{2,NULL}')""")
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    assert [(row["v"], row["n"]) for row in db.cli.rows("shop.t")] == [("a", [1]), ('["a, b",null]', [2, None])]


def two_tenants(db, settings="", match="t_*"):
    create = "CREATE TABLE {t} (id int PRIMARY KEY, v text); INSERT INTO {t} VALUES (1, 'a');"
    db.sql(create.format(t="t_1") + create.format(t="t_2"))
    db.pipeline(f"[{{match: '{match}', name: shop.t, {settings}}}]")
    db.sync()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("match", "before", "after", "expected"),
    [
        ("t_*", "mask: {v: 'null'}", "mask: {v: 'null', w: 'null'}", {"id": 1, "w": None, "n": 7}),
        ("t_1", "mask: {v: 'null'}", "mask: {v: 'null', w: 'null'}", {"id": 1, "w": None, "n": 7}),
        ("t_*", "except_column_list: [v]", "except_column_list: [w, v]", {"id": 1, "n": 7}),
        ("t_1", "except_column_list: [v]", "except_column_list: [v, w]", {"id": 1, "n": 7}),
    ],
)
def test_a_renamed_column_does_not_escape_its_setting(db, match, before, after, expected):
    two_tenants(db, before, match)
    rows = db.cli.rows("shop.t")
    migration = "ALTER TABLE {t} RENAME v TO w; ALTER TABLE {t} ADD n int DEFAULT 7 + 0 * random()"
    db.sql(migration.format(t="t_1"))
    db.sync()
    assert not any("a" in row.values() for row in db.cli.rows("shop.t"))
    db.pipeline(f"[{{match: '{match}', name: shop.t, {after}}}]")
    db.sync()
    db.sql(migration.format(t="t_2"))
    db.sync()
    found = [{name: row[name] for name in row.keys() - {"_source_table"}} for row in db.cli.rows("shop.t")]
    assert found == [expected] * len(rows)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("match", ["t_*", "t_1"])
@pytest.mark.parametrize(
    "command", [("sql", "ALTER TABLE shop.t ADD COLUMN n int"), ("table", "alter", "shop.t", "--allow-column", "n")]
)
def test_a_column_that_replaces_an_excluded_one_is_stored_once_it_is_declared(db, match, command):
    two_tenants(db, "except_column_list: [v]", match)
    db.sql("ALTER TABLE t_1 DROP v, ADD n int DEFAULT 7 + 0 * random()")
    assert "--allow-column n" in db.sync(code=2)
    db.cli.run(*command)
    db.sync()
    db.sql("ALTER TABLE t_1 ADD later int DEFAULT 8 + 0 * random()")
    db.sync()
    assert db.cli.rows("shop.t")[0].items() >= {"n": 7, "later": 8}.items()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("match", ["t_*", "t_1"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("mask: {v: 'null'}", "mask: {v: 'null', old: 'null'}"),
        ("except_column_list: [v]", "except_column_list: [v, old]"),
    ],
)
def test_a_column_whose_name_is_reused_does_not_escape_its_setting(db, match, before, after):
    two_tenants(db, before, match)
    db.sql("ALTER TABLE t_1 RENAME v TO old; ALTER TABLE t_1 ADD v text, ADD n int DEFAULT 7 + 0 * random()")
    db.sync()
    assert not any("a" in row.values() for row in db.cli.rows("shop.t"))
    db.pipeline(f"[{{match: '{match}', name: shop.t, {after}}}]")
    db.sync()
    row = db.cli.rows("shop.t")[0]
    assert (row["n"], row.get("old")) == (7, None)


RENAME, DROP = "ALTER TABLE t_1 RENAME v TO old", "ALTER TABLE t_1 DROP v"
ADD = "ALTER TABLE t_1 ADD v text; INSERT INTO t_1 (id, v) VALUES (2, 'a')"
COPY = "ALTER TABLE t_1 ADD n int DEFAULT 7 + 0 * random()"
MIGRATIONS = {
    "rename-add-copy": [RENAME, ADD, COPY],
    "rename-copy-add": [RENAME, COPY, ADD],
    "add-with-copy": [RENAME, f"{ADD}; {COPY}"],
    "drop-add-copy": [DROP, ADD, COPY],
    "drop-copy-add": [DROP, COPY, ADD],
}


@pytest.mark.sampled(10)
@pytest.mark.parametrize("migration", MIGRATIONS)
@pytest.mark.parametrize("kind", ["stored_as_scd_type: 1", "stored_as_scd_type: 2", "mode: append"])
@pytest.mark.parametrize("setting", ["mask: {v: 'null'}", "except_column_list: [v]"])
def test_a_hidden_column_and_its_name_stay_hidden(db, setting, kind, migration):
    two_tenants(db, f"{setting}, {kind}", "t_1")
    for step in MIGRATIONS[migration]:
        db.sql(step)
        db.sync()
        rows = db.cli.rows("shop.t")
        assert not any("a" in row.values() for row in rows), step
    assert 7 in [row["n"] for row in rows]


def test_a_changed_file_keeps_what_the_table_hides(db):
    two_tenants(db, "mask: {v: 'null'}", "t_1")
    for step in [RENAME, COPY]:
        db.sql(step)
        db.sync()
    db.pipeline("[{match: t_1, name: shop.t, mask: {v: 'null', later: 'null'}}]")
    db.sql("UPDATE t_1 SET n = 8")
    assert "it stays hidden" in db.sync()
    db.pipeline("[{match: t_1, name: shop.t, mask: {old: 'null', later: 'null'}}]")
    db.sync()
    assert db.cli.rows("shop.t") == [{"id": 1, "old": None, "n": 8}]


def test_a_renamed_column_that_was_selected_is_reported(db):
    two_tenants(db, "column_list: [id, v]")
    db.sql("ALTER TABLE t_1 RENAME v TO w; ALTER TABLE t_2 RENAME v TO w")
    db.sync()
    assert "POSSIBLE_RENAME" in db.warnings("shop.t")
    db.pipeline("[{match: 't_*', name: shop.t, column_list: [id, v, w]}]")
    db.sync()
    db.assert_merged("t", "public.t_1", "public.t_2")


def test_a_new_name_may_be_excluded_before_the_migration(db):
    two_tenants(db, "except_column_list: [v]")
    rows = db.cli.rows("shop.t")
    db.pipeline("[{match: 't_*', name: shop.t, except_column_list: [v, w]}]")
    db.sync()
    db.sql("ALTER TABLE t_1 RENAME v TO w")
    db.sync()
    assert db.cli.rows("shop.t") == rows


def test_migrations_and_a_new_pipeline_keep_a_dropped_tenant(db):
    two_tenants(db)
    for step in ["ALTER TABLE t_2 ALTER id TYPE bigint", "DROP TABLE t_2", "ALTER TABLE t_1 DROP v"]:
        db.sql(step)
        db.sync()
    expected = [{"_source_table": f"public.t_{n}", "id": 1, "v": v} for n, v in [(1, None), (2, "a")]]
    assert db.cli.rows("shop.t") == expected
    db.cli.run("pipeline", "drop", "shop")
    db.sync()
    assert db.cli.rows("shop.t") == expected


def test_an_append_table_keeps_the_values_of_a_renamed_column(db):
    two_tenants(db, "mode: append")
    db.sql("ALTER TABLE t_1 RENAME v TO w; ALTER TABLE t_2 RENAME v TO w")
    db.sync()
    assert [row["v__dropped"] for row in db.cli.rows("shop.t")] == ["a", "a"]


def test_all_tenants_change_the_case_of_a_column(db):
    two_tenants(db)
    db.sql('ALTER TABLE t_1 RENAME v TO "V"; ALTER TABLE t_2 RENAME v TO "V"')
    db.sync()
    assert db.read("t")["V"].to_pylist() == ["a", "a"]
