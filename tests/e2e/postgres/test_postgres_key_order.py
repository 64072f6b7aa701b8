"""Key ranges return every row, whatever the key's type and the role's grants."""

import pytest
from postgres_server import Database

# In the C locale, these keys sort differently with and without their case.
KEYS = "unnest('{a,B,c,D,e,F,g,H}'::text[]) key"
SMALL_RANGES = "{interval: 100ms, max_events: 3}"


def test_keys_of_a_schema_that_the_role_may_not_use(db: Database) -> None:
    db.admin(f"""
        CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; CREATE DOMAIN email AS extensions.citext;
        CREATE TABLE t (id extensions.citext PRIMARY KEY); INSERT INTO t SELECT key FROM {KEYS};
        CREATE TABLE polled (n int, id email, PRIMARY KEY (n, id)); INSERT INTO polled SELECT 1, key FROM {KEYS};
        ALTER TABLE t OWNER TO {db.name}; ALTER TABLE polled OWNER TO {db.name};
    """)
    db.pipeline("[{match: public.t, name: shop.t}, {match: public.polled, name: shop.polled, poll: {}}]", SMALL_RANGES)
    diagnostics = db.sync()
    db.assert_mirrored("t", "polled")
    grant = f"GRANT USAGE ON SCHEMA extensions TO {db.name};"
    assert grant in diagnostics + db.sync()
    assert db.warnings("shop.t") == db.warnings("shop.polled") == ["KEY_INDEX_UNUSABLE"]
    db.admin(grant)
    assert [result["equal"] for result in db.cli.json("pipeline", "verify", "shop")] == [8, 8]
    assert db.warnings("shop.t") == db.warnings("shop.polled") == []


@pytest.mark.core
def test_keys_whose_index_has_other_operators(db: Database) -> None:
    db.sql(f"""
        CREATE EXTENSION citext; CREATE EXTENSION hstore;
        CREATE TABLE maps (id hstore PRIMARY KEY); INSERT INTO maps SELECT hstore(key, 'v') FROM {KEYS};
        CREATE TABLE ties (id citext NOT NULL); CREATE UNIQUE INDEX by_case ON ties (id text_ops);
        ALTER TABLE ties REPLICA IDENTITY USING INDEX by_case;
        INSERT INTO ties VALUES ('a'), ('A'), ('b'), ('B'), ('c');
    """)
    db.pipeline(trigger=SMALL_RANGES)
    db.sync()
    db.assert_mirrored("maps", "ties")


def test_verification_finds_rows_that_no_range_returns(db: Database) -> None:
    # This operator empties every range after the first, which has 20,000 rows.
    db.admin("""
        CREATE FUNCTION never(varchar, varchar) RETURNS bool RETURN false;
        CREATE OPERATOR pg_catalog.> (LEFTARG = varchar, RIGHTARG = varchar, FUNCTION = never);
    """)
    db.sql("CREATE TABLE t (id varchar PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 20005)")
    db.sync()
    [result] = db.cli.json("pipeline", "verify", "shop", code=1)
    assert (result["equal"], result["missing"]) == (20000, 5)
