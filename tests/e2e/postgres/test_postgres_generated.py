"""Generated columns, which the log has only from PostgreSQL 18, and only if they are stored."""

import json

import pytest


@pytest.fixture
def unlogged(db):
    """The kind of generated column that the server's log lacks."""
    return "VIRTUAL" if db.server.version >= 18 else "STORED"


def skipped(db, table):
    warnings = db.cli.json("table", "describe", f"shop.{table}")["warnings"]
    return {warning["column"] for warning in warnings if warning["code"] == "COLUMN_SKIPPED"}


@pytest.mark.core
def test_every_version_has_its_generated_values(db, cli, unlogged):
    columns = (
        "third numeric(9, 2) GENERATED ALWAYS AS (n / 3.0) {0}, n int, code char(3),"
        "tags text[] GENERATED ALWAYS AS (ARRAY[code || '!']) {0}"
    )
    db.sql(
        f"CREATE TABLE t (id int PRIMARY KEY, {columns.format(unlogged)});"
        f"CREATE TABLE heap (id int, {columns.format('STORED')})"
    )
    db.sql("ALTER TABLE heap REPLICA IDENTITY FULL")
    db.pipeline(
        "[{match: public.*, name: 'shop.{table}'}, {match: public.t, name: history, stored_as_scd_type: 2},"
        " {match: public.t, name: large, filter: third > 1}]"
    )
    steps = [
        "INSERT INTO {t} (id, n, code) VALUES (1, 1, 'a'), (2, NULL, NULL)",
        "UPDATE {t} SET n = 2 WHERE id = 1; UPDATE {t} SET n = 3 WHERE id = 1; DELETE FROM {t} WHERE id = 1;"
        "UPDATE {t} SET id = 3, n = 9; INSERT INTO {t} (id, n) SELECT n, -n FROM generate_series(10, 1200) n",
    ]
    for step in steps:
        db.sql(";".join(step.format(t=table) for table in ["t", "heap"]))
        db.sync()
        db.assert_mirrored("t", "heap")
    versions = cli.json("sql", "SELECT CAST(third AS string) AS third FROM history WHERE id = 1 ORDER BY n")
    assert [row["third"] for row in versions] == ["0.33", "0.67", "1.00"]
    assert [row["id"] for row in cli.rows("large")] == [3]
    assert db.recopies() == {}
    assert db.warnings("history") == []
    cli.run("pipeline", "verify", "shop")


def test_values_are_read_if_they_cannot_be_computed(db, unlogged):
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, n int, body text,"
        "custom text GENERATED ALWAYS AS (left(large(n), 9)) STORED,"
        f"total int GENERATED ALWAYS AS (n + length(body)) {unlogged},"
        f"digest text GENERATED ALWAYS AS (md5(body)) {unlogged});"
        "INSERT INTO t (id, n, body) SELECT n, n, large(n) FROM generate_series(1, 3) n"
    )
    db.sync()
    db.sql("UPDATE t SET n = n + 10; UPDATE t SET id = 4 WHERE id = 2; DELETE FROM t WHERE id = 3")
    db.sync()
    db.assert_mirrored("t")
    assert db.recopies() == {}
    assert db.warnings("shop.t") == ["HISTORY_GAP"]


@pytest.mark.slow
def test_generated_columns_follow_schema_changes_and_the_setting(db, unlogged):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 5)")
    db.sync()
    steps = [f"ADD twice int GENERATED ALWAYS AS (n * 2) {unlogged}", "RENAME n TO m", "ADD note text DEFAULT 'a'"]
    # PostgreSQL 18 rejects SET EXPRESSION for a virtual column of a published table.
    steps.append("ALTER twice SET EXPRESSION AS (m * 3)" if db.server.version == 17 else "RENAME twice TO doubled")
    for key, step in enumerate(steps, 1):
        db.sql(f"INSERT INTO t VALUES ({key}); ALTER TABLE t {step}; INSERT INTO t VALUES ({-key})")
        db.sync()
        db.assert_mirrored("t")
    for key, is_wanted in [(10, False), (11, True)]:
        db.source = json.dumps({"postgres": {"url": "env:PG_URL", "generated_columns": {"public.t.*": is_wanted}}})
        db.pipeline()
        db.sql(f"INSERT INTO t VALUES ({key})")
        db.sync()
        assert db.read("t").num_columns == 3 + is_wanted
    db.assert_mirrored("t")


def test_a_column_that_is_computed_from_a_hidden_one_is_left_out(db, cli, unlogged):
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, email text, loud text GENERATED ALWAYS AS (upper(email)) STORED,"
        f"quiet text GENERATED ALWAYS AS (lower(email)) {unlogged}, twice int GENERATED ALWAYS AS (id * 2) {unlogged});"
        "INSERT INTO t VALUES (1, 'secret')"
    )
    settings = {"excluded": {"except_column_list": ["email"]}, "masked": {"mask": {"email": "null"}}}
    settings["polled"] = settings["excluded"] | {"poll": {}}
    db.pipeline(json.dumps([{"match": "public.t", "name": f"shop.{name}"} | entry for name, entry in settings.items()]))
    db.sync()
    assert [skipped(db, table) for table in settings] == [{"loud", "quiet"}] * 3
    cli.run("pipeline", "verify", "shop")
    db.sql("ALTER TABLE t RENAME email TO contact")
    for key in (2, 3):
        db.sql(f"INSERT INTO t VALUES ({key}, 'secret')")
        # A polled table may stop until its settings name the renamed column.
        db.sync(code=None)
    for table in settings:
        assert "secret" not in str(list(db.versions(table))).lower()
    assert sorted(row["twice"] for row in cli.rows("shop.excluded")) == [2, 4, 6]
