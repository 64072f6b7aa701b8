"""The row count of a verification, the event trigger and the search for dependents, in less common set-ups."""

from pathlib import Path

import pytest


def test_verification_counts_the_rows_of_an_integer_key(db, cli):
    # This operator empties every range after the first, which has 20,000 rows.
    db.admin("""
        CREATE DOMAIN number AS int; CREATE FUNCTION never(number, number) RETURNS bool RETURN false;
        CREATE OPERATOR pg_catalog.> (LEFTARG = number, RIGHTARG = number, FUNCTION = never);
    """)
    db.sql("CREATE TABLE t (id number PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 20005)")
    db.sync()
    [result] = cli.json("pipeline", "verify", "shop", code=1)
    assert (result["equal"], result["missing"]) == (20000, 5)


@pytest.mark.core
def test_the_trigger_keeps_only_the_identity_that_a_migration_chose(db, cli):
    db.sql("CREATE TABLE orders (id int PRIMARY KEY, v int); INSERT INTO orders VALUES (1, 1)")
    db.admin(f"CREATE ROLE reader_{db.name} LOGIN PASSWORD 'p'")
    cli.env["PG_URL"] = db.server.url(db.name, f"reader_{db.name}:p")
    db.admin(db.sync(code=1).rpartition("run as an administrator:\n")[2])
    # Migration tools send a whole file as one query, as psql does for `\;`.
    rekey = r"ALTER TABLE orders DROP CONSTRAINT orders_pkey\; ALTER TABLE orders ADD PRIMARY KEY (id)"
    db.sql(rf"""
        CREATE TABLE "Audit" (id int)\; ALTER TABLE "Audit" REPLICA IDENTITY FULL\;
        ALTER TABLE "Audit" ADD PRIMARY KEY (id)\; {rekey};
    """)
    assert db.admin("SELECT relname FROM pg_class WHERE relreplident = 'f'") == "Audit"
    if db.server.version >= 15:
        db.sql("CREATE PUBLICATION other FOR TABLE orders (id)")
        db.sql(f"{rekey} /* avoids REPLICA IDENTITY FULL */; UPDATE orders SET v = 2")


def test_a_drop_reads_only_the_mirrored_tables_that_have_a_transform(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    cli.run("sql", "CREATE TABLE rates AS SELECT 2 AS rate")
    joined = "{match: t, name: joined, transform: 'SELECT id, rate FROM source CROSS JOIN rates'}"
    db.pipeline(f"[{{match: t, name: plain}}, {joined}]")
    db.sync()
    Path(cli.location("plain"), "_delta_log", f"{0:020}.json").write_text("corrupt")
    warning = cli.run("table", "drop", "rates", "--yes").stderr
    assert "pipelines that depend on rates: shop" in warning and "unreadable" not in warning
