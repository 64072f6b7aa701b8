"""`transform`, `keys`, `mode` and `on_truncate` on mirrored and polled tables."""

import json

import pytest

TABLE = "CREATE TABLE t (id int PRIMARY KEY, code text, v int); INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2)"
FULL = "ALTER TABLE t REPLICA IDENTITY FULL"


def configure(db, **settings):
    return db.pipeline(json.dumps([{"match": "t", "name": "shop.t"} | settings]))


def rows(cli, columns="id, v"):
    return [tuple(row.values()) for row in cli.json("sql", f"SELECT {columns} FROM shop.t ORDER BY 1")]


@pytest.mark.parametrize("settings", [{}, {"poll": {}}])
def test_a_transform_filters_and_computes_and_deletes_pass_it(db, cli, settings):
    query = "SELECT upper(code) AS name, id, v * 10 AS v FROM source WHERE v < 5"
    db.sql(f"{TABLE}, (3, 'c', 9), (4, 'd', 4); {FULL}; CREATE VIEW expected AS {query.replace('source', 't')}")
    configure(db, transform=query, **settings)
    db.sync()
    assert db.differences("expected", "SELECT * FROM shop.t") == []
    db.sql("UPDATE t SET v = 7 WHERE id = 1; UPDATE t SET v = 3, id = 5 WHERE id = 3; DELETE FROM t WHERE id = 2")
    db.sync()
    assert db.differences("expected", "SELECT * FROM shop.t") == []
    [result] = cli.json("pipeline", "verify", "shop")
    assert (result["status"], "transform" in result["reason"]) == ("skipped", True)
    db.sql("ALTER TABLE t ADD extra int DEFAULT 1")
    configure(db, transform="WITH s AS (SELECT id, v + extra AS v FROM source) SELECT * FROM s", **settings)
    db.sync()
    assert rows(cli, "*") == [(1, 8), (4, 5), (5, 4)]


def test_a_transform_that_would_lose_changes_is_rejected(db, cli):
    db.sql(TABLE)
    error = cli.fails("pipeline", "validate", "-f", configure(db, transform="SELECT * FROM source"), code=2)
    db.admin(error.partition("run as an administrator:")[2])
    for query, message in [
        ("SELECT code FROM source", "key column id"),
        ("SELECT id + 1 AS id FROM source", "key column id"),
        ("SELECT id, count(*) AS n FROM source GROUP BY id", "UNSUPPORTED"),
        ("SELECT id, n FROM source CROSS JOIN (VALUES (1), (2)) x(n)", "at most one result row"),
    ]:
        configure(db, transform=query)
        assert message in db.sync(code=None)


@pytest.mark.core
def test_keys_replace_the_primary_key(db, cli):
    db.sql(TABLE)
    assert "REPLICA IDENTITY FULL" in cli.fails("pipeline", "validate", "-f", configure(db, keys=["code"]), code=2)
    db.sql(FULL)
    db.sync()
    db.sql("UPDATE t SET code = 'z' WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 'b', 3)")
    db.sync()
    db.assert_mirrored("t")
    assert cli.json("table", "describe", "shop.t")["spec"]["spec"]["keys"] == ["code"]
    assert (cli.json("pipeline", "verify", "shop")[0]["equal"], db.recopies()) == (2, {})


def test_insert_only_keeps_first_rows_also_through_a_new_copy(db, cli):
    db.sql(f"{TABLE}; {FULL}")
    configure(db, mode="insert_only")
    db.sync()
    db.sql("UPDATE t SET v = 9; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 'c', 3)")
    db.sync()
    cli.run("pipeline", "recopy", "shop")
    db.sync()
    assert rows(cli) == [(1, 1), (2, 2), (3, 3)]


def test_append_takes_inserts_once_and_rejects_updates(db, cli):
    db.sql(TABLE)
    db.pipeline("[{match: t, name: shop.t, mode: append}]", "{max_events: 1}")
    db.sync()
    db.sql("INSERT INTO t VALUES (3, 'c', 3)")
    db.sync()
    assert cli.json("pipeline", "verify", "shop")[0]["equal"] == 3
    db.sql("UPDATE t SET v = 0")
    assert "APPEND_ONLY" in db.sync(code=1)
    cli.run("pipeline", "recopy", "shop")
    assert "TABLE_RECREATED" in db.sync()
    db.assert_mirrored("t")


def test_a_truncate_fails_or_is_ignored(db, cli):
    db.sql(TABLE)
    configure(db, on_truncate="fail")
    db.sync()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (3, 'c', 3)")
    assert "TRUNCATE_REFUSED" in db.sync(code=1)
    assert rows(cli) == [(1, 1), (2, 2)]
    configure(db, on_truncate="ignore")
    db.sync()
    assert rows(cli) == [(1, 1), (2, 2), (3, 3)]
    configure(db, on_truncate="fail")
    cli.run("pipeline", "recopy", "shop")
    db.sync()
    db.assert_mirrored("t")
