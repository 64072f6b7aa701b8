"""Several source tables in one target."""


def test_shards_are_independent(db):
    db.assert_shards_are_independent()


def test_migrations_may_be_staggered(db):
    steps = ["ADD w int DEFAULT 7", "RENAME v TO x", "ALTER n TYPE bigint", "DROP w", "ALTER id TYPE bigint"]
    db.assert_migrations_may_be_staggered(steps)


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


def test_a_tenant_with_another_key_fails_alone(db):
    create = "CREATE TABLE {t} (id int PRIMARY KEY, v int NOT NULL); INSERT INTO {t} VALUES (1, 1);"
    db.sql(create.format(t="t_1") + create.format(t="t_2"))
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    rekey = "ALTER TABLE {t} DROP CONSTRAINT {t}_pkey, ADD PRIMARY KEY (id, v); INSERT INTO {t} VALUES (1, 2);"
    db.sql(rekey.format(t="t_1") + "INSERT INTO t_2 VALUES (2, 2)")
    assert "public.t_1: expected the key (id) of the other source tables, found (id, v)" in db.sync(code=2)
    db.assert_merged("t", "public.t_2")
    db.sql(rekey.format(t="t_2"))
    db.sync()
    db.assert_merged("t", "public.t_1", "public.t_2")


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


def test_a_dropped_tenant_keeps_its_rows_and_columns(db):
    db.sql("CREATE TABLE t_1 (id int PRIMARY KEY, v int, extra text); INSERT INTO t_1 VALUES (1, 1, 'kept')")
    db.sql("CREATE TABLE t_2 (id int PRIMARY KEY, v int); INSERT INTO t_2 VALUES (1, 2)")
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    before = db.cli.rows("shop.t")
    db.sql("DROP TABLE t_1")
    db.sync()
    db.sql("ALTER TABLE t_2 ALTER v TYPE bigint")
    assert "would remove the rows of public.t_1" in db.sync(code=2)
    assert db.cli.rows("shop.t") == before and before[0]["extra"] == "kept"
    db.cli.run("sql", "DELETE FROM shop.t WHERE _source_table = 'public.t_1'")
    db.sync()
    db.assert_merged("t", "public.t_2")


def test_text_beside_bytes_is_stored_as_bytes(db):
    db.sql("CREATE TABLE t_1 (id int PRIMARY KEY, v text); INSERT INTO t_1 VALUES (1, 'é')")
    db.sql(r"CREATE TABLE t_2 (id int PRIMARY KEY, v bytea); INSERT INTO t_2 VALUES (1, '\xff00')")
    db.pipeline("[{match: 't_*', name: shop.t}]")
    db.sync()
    assert sorted(db.read("t")["v"].to_pylist()) == ["é".encode(), b"\xff\x00"]
