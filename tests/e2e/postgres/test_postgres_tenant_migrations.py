"""Migrations of a merged table stop no tenant, and read the database only for values that the table lacks."""

import pytest

TENANTS = ["public.t_1", "public.t_2", "public.t_3"]
HASHED = "mask: {v: hash}, mask_secret: 'env:MASK_SECRET'"
METADATA = "source: {metadata_columns: {commit_time: _at, txid: _txid}}"
APPEND = "mode: append, source: {metadata_columns: {op: _op, lsn: _lsn}}"


def each(db, sql: str, tenants: list[str] = TENANTS) -> None:
    db.sql(";".join(sql.format(t=tenant.removeprefix("public.")) for tenant in tenants))


def start(db, settings: str = "") -> None:
    db.cli.env["MASK_SECRET"] = "0123456789abcdef" * 4
    each(db, "CREATE TABLE {t} (id int PRIMARY KEY, n int, v text); INSERT INTO {t} VALUES (1, 1, 'a'), (2, 2, 'b')")
    db.pipeline(f"[{{match: 't_*', name: shop.t, {settings}}}]")
    db.sync()


def rows_of(db, tenant: str, columns: str = "*") -> list[dict]:
    return db.cli.json("sql", f"SELECT {columns} FROM shop.t WHERE _source_table = '{tenant}' ORDER BY id, n")


def keys(db) -> list[str]:
    return db.cli.json("table", "describe", "shop.t")["spec"]["spec"]["keys"]


def test_a_new_column_arrives_with_its_values_and_without_a_copy(db):
    start(db)
    add = "UPDATE {t} SET n = 5 WHERE id = 1; ALTER TABLE {t} ADD currency text NOT NULL DEFAULT 'USD'"
    each(db, add + "; UPDATE {t} SET currency = 'EUR' WHERE id = 1", TENANTS[:2])
    db.sync()
    db.assert_merged("t", *TENANTS)
    rows = [row for version in db.versions("t") for row in version if "currency" in row]
    assert rows and all((row["currency"] is None) == (row["_source_table"] == TENANTS[2]) for row in rows)
    each(db, add, TENANTS[2:])
    for tenants in (TENANTS[:1], TENANTS[1:]):
        each(db, "ALTER TABLE {t} RENAME v TO w; ALTER TABLE {t} DROP n", tenants)
        db.sync()
        db.assert_merged("t", *TENANTS)
    assert set(db.read("t").column_names) == {"_source_table", "id", "w", "currency"}
    assert db.recopies() == {}


@pytest.mark.core
def test_rewritten_rows_keep_their_hashes_and_metadata_and_hide_new_values(db):
    masks = "mask: {v: hash, w: hash}, mask_secret: 'env:MASK_SECRET'"
    start(db, f"{masks}, {METADATA}")
    db.sql("UPDATE t_1 SET v = 'a' WHERE id = 2")
    db.sync()
    before = rows_of(db, TENANTS[0])
    db.sql("ALTER TABLE t_1 ADD w text DEFAULT 'a', ADD price numeric(4, 1) DEFAULT 1.5, ADD k smallint DEFAULT 3")
    db.sync()
    assert rows_of(db, TENANTS[0], "* EXCEPT (price, k)") == [row | {"w": row["v"]} for row in before]
    assert {result["status"] for result in db.cli.json("pipeline", "verify", "shop")} == {"equal"}
    assert db.recopies() == {}


@pytest.mark.parametrize("settings", [f"{HASHED}, {METADATA}", APPEND, "stored_as_scd_type: 2"])
def test_a_tenant_that_has_left_keeps_its_rows_through_new_types(db, settings):
    start(db, settings)
    db.sql("INSERT INTO t_3 VALUES (7, 7, 'last'); DROP TABLE t_3")
    db.sync()
    before = rows_of(db, TENANTS[2])
    each(db, "ALTER TABLE {t} DROP v, ALTER n TYPE bigint; INSERT INTO {t} VALUES (3, 5000000000)", TENANTS[:2])
    db.sync()
    assert rows_of(db, TENANTS[2]) == before != []
    assert rows_of(db, TENANTS[0], "id, n")[-1] == {"id": 3, "n": 5_000_000_000}


def test_a_tenant_that_has_left_survives_another_key_and_may_return(db):
    start(db)
    db.sql("ALTER TABLE t_3 RENAME TO away")
    db.sync()
    each(db, "ALTER TABLE {t} DROP id, ADD code serial PRIMARY KEY, ALTER n TYPE numeric(4, 1)", TENANTS[:2])
    db.sync()
    assert db.differences("away", "SELECT id, n::int AS n, v FROM shop.t WHERE _source_table = 'public.t_3'") == []
    db.sql("DELETE FROM away WHERE id = 1; ALTER TABLE away RENAME TO t_3; DELETE FROM t_1 WHERE code = 1")
    db.sync()
    assert [result["status"] for result in db.cli.json("pipeline", "verify", "shop")] == ["equal"] * 3
    assert len(db.cli.rows("shop.t")) == 4


REKEY = "ALTER TABLE {t} DROP CONSTRAINT {t}_pkey, ADD region int DEFAULT 1, ADD PRIMARY KEY (region, id)"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("settings", ["", "column_list: [id, 'n', v, region]"])
def test_every_tenant_stays_current_while_a_new_key_is_rolled_out(db, settings):
    start(db, settings)
    # An update leaves so large a value out of the log.
    each(db, "UPDATE {t} SET v = (SELECT string_agg(md5(g::text), '') FROM generate_series(1, 300) g) WHERE id = 1")
    for tenant in TENANTS:
        each(db, REKEY + "; INSERT INTO {t} SELECT id, 9, 'twin', 2 FROM {t}", [tenant])
        db.sync()
        each(db, "DELETE FROM {t} WHERE n = 2; UPDATE {t} SET id = id + 10")
        db.sync()
        db.assert_merged("t", *TENANTS)
        assert keys(db)[1:] == (["region", "id"] if tenant == TENANTS[-1] else ["_row_id"])
    assert "_row_id" not in db.read("t").column_names


def test_a_row_id_reveals_no_masked_value(db):
    start(db, HASHED)
    db.sql("ALTER TABLE t_1 DROP CONSTRAINT t_1_pkey, ADD PRIMARY KEY (id, v)")
    assert "public.t_1" in db.sync(code=2)
    assert keys(db) == ["_source_table", "id"]


@pytest.mark.parametrize("migrated", [0, 1])
def test_a_new_key_brings_no_erased_row_back(db, migrated):
    start(db)
    if migrated:
        each(db, REKEY, TENANTS[:1])
        db.sync()
    db.cli.run("erase", "shop.t", "--where", "id = 1")
    each(db, REKEY, TENANTS[1:2])
    db.sql("INSERT INTO t_3 VALUES (3)")
    assert "public.t_2" in db.sync(code=2)
    assert sorted(row["id"] for row in db.cli.rows("shop.t")) == [2, 2, 2, 3]
