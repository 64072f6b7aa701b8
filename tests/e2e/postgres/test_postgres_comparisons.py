"""A query over a mirror has the database's result or warns, and a view follows the types of its inputs."""

import pytest
from deltalake import DeltaTable
from support.mirror_comparisons import (
    assert_only_differences_warn,
    declare_views,
    mirror_result,
    selecting,
    source_rows,
)

AS_TEXT = "{postgres: {url: 'env:PG_URL', numeric: {'*': string}}}"
KEY = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
TABLE = f"""CREATE TABLE t (id int PRIMARY KEY, n numeric, c char(4), m mood, plain text COLLATE "C",
        name text, u uuid, span interval, ip inet);
    INSERT INTO t VALUES (1, 9.10, 'ab', 'sad', 'a', 'a', '{KEY}', '1 day', '9.0.0.1'),
        (2, 100, 'abcd', 'happy', 'B', 'B', NULL, '24 hours', '10.0.0.1'),
        (3, 9.1, 'ab', 'sad', 'c', 'c', NULL, '1 hour', '9.0.0.1');"""


@pytest.mark.core
def test_a_view_warns_through_other_views_until_its_column_is_a_number(db, cli):
    db.source = AS_TEXT
    db.sql(TABLE)
    db.sync()
    assert "VIEW_INEXACT" not in declare_views(db, silver="SELECT id, n AS amount FROM t WHERE n > 9 ORDER BY m")
    cli.run("sql", "CREATE VIEW shop.logical AS SELECT * FROM shop.silver")
    assert "--numeric" in declare_views(db, gold="SELECT max(amount) AS highest FROM logical")
    db.sql("INSERT INTO t (id, n) VALUES (4, 50.5)")
    db.sync()
    assert db.warnings("shop.gold") == ["VIEW_INEXACT"]
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(38,2)'}}}"
    db.pipeline()
    db.sync()
    assert mirror_result(db, "SELECT * FROM gold") == (source_rows(db, "SELECT round(max(n), 2) FROM t"), False)
    assert db.warnings("shop.gold") == []


def test_a_query_warns_exactly_if_it_differs_from_the_database(db, icu):
    db.source = AS_TEXT
    db.sql(f'{TABLE} ALTER TABLE t ALTER name TYPE text COLLATE "en-x-icu"')
    db.sync()
    columns = ["n", "c", "m", "plain", "name", "span", "ip"]
    queries = [
        *(f"SELECT id FROM t ORDER BY {column}, id" for column in columns),
        *(f"SELECT count(*) FROM (SELECT {column} FROM t GROUP BY {column}) g" for column in columns),
        *selecting("c = 'ab'", "c IN ('abcd', NULL)", "rtrim(c) = 'ab'", "c LIKE 'ab%'", "m = 'sad'", "m > 'sad'"),
        *selecting(f"u = '{KEY}'", f"u = '{KEY.upper()}'", "name = 'a'", "n = '9.1'", "n IS NULL"),
        *selecting("EXISTS (SELECT 1 FROM t o WHERE o.n = t.n AND o.id <> t.id)"),
        *selecting("n IN (SELECT n FROM t WHERE id = 1)", "m = (SELECT max(m) FROM t)", "(c, id) IN (('ab', 1))"),
        "SELECT count(*) FROM t a JOIN t b USING (n)",
        "SELECT count(*) FROM t a JOIN t b USING (c, m)",
        "SELECT count(DISTINCT n) FROM t",
        "SELECT count(*) FROM (SELECT n FROM t UNION SELECT n FROM t) u",
        "SELECT rank() OVER (ORDER BY m) FROM t ORDER BY id",
        "SELECT max(CASE WHEN id < 3 THEN m END) FROM t",
        "SELECT max(CAST(n AS DECIMAL(10, 2))) FROM t",
    ]
    assert_only_differences_warn(db, queries)


def test_the_elements_of_an_array_keep_their_marks(db):
    db.source = AS_TEXT
    db.sql("CREATE TABLE t (id int PRIMARY KEY, ns numeric[], ms mood[], c char(4), names text[])")
    db.sql("INSERT INTO t VALUES (1, '{9, 10}', '{sad, happy}', 'ab', '{a, b}')")
    db.sync()
    for query in [
        "SELECT max(x) FROM (SELECT explode(ns) AS x FROM t)",
        "SELECT max(x) FROM t LATERAL VIEW posexplode(ms) e AS position, x",
        "SELECT greatest(ns[0], ns[1]) FROM t",
    ]:
        assert mirror_result(db, query)[1], query
    exploded = "SELECT x FROM (SELECT explode(ns) AS x FROM t) WHERE x > 9.5"
    assert mirror_result(db, exploded) == (source_rows(db, "SELECT x FROM t, unnest(ns) x WHERE x > 9.5"), False)
    assert mirror_result(db, "SELECT id FROM t WHERE array_contains(array('ab'), c)")[1]
    assert mirror_result(db, "SELECT id FROM t WHERE array_contains(ms, 'sad') AND array_contains(names, 'a')") == (
        [["1"]],
        False,
    )


def test_a_numeric_compares_with_a_number_by_value(db):
    values = f"'{{1.0, 50.5, 50.00, -0.5, -7, NaN, -Infinity, 1e50, 50.{'0' * 50}1, NULL}}'::numeric[]"
    db.sql(f"CREATE TABLE t AS SELECT id, n FROM unnest({values}) WITH ORDINALITY u(n, id)")
    db.sql("ALTER TABLE t ADD PRIMARY KEY (id)")
    db.sync()
    for query in [
        *selecting("n > 50", "50.0 = n", "n NOT BETWEEN -1 AND 50", "n IN (1, 50.5)", "n < id"),
        *selecting("n IS DISTINCT FROM 1", "id IN (SELECT n FROM t)", "CASE n WHEN 50 THEN true END"),
        *selecting("coalesce(n, 0) < 50", "greatest(nullif(n, 50), 0) = 0"),
        "SELECT sum(CASE WHEN x > 50 THEN 1 END) FROM (SELECT n AS x FROM t) s",
        "SELECT count(*) FROM t GROUP BY n > 0 ORDER BY 1",
        "SELECT a.id FROM t a JOIN t b ON a.n = b.id",
    ]:
        assert mirror_result(db, query) == (source_rows(db, query), False), query
    for mode in ("true", "false"):
        assert mirror_result(db, f"SET spark.sql.ansi.enabled = {mode}; SELECT nullif(n, 0) FROM t WHERE id = 5")[1]
    assert "DECIMAL" in db.read("t", "SELECT n * id FROM shop.t WHERE id = 2")


def test_marks_follow_migrations_and_settings_without_a_copy(db, icu):
    db.sql(TABLE)
    db.sync()
    declare_views(db, top="SELECT max(plain) AS top FROM t", open="SELECT id FROM t WHERE upper(c) = 'AB'")
    db.sql("""ALTER TABLE t RENAME m TO feeling; ALTER TABLE t ADD later mood;
        ALTER TABLE t ALTER plain TYPE text COLLATE "en-x-icu"; UPDATE t SET later = feeling""")
    db.sync()
    assert db.warnings("shop.top") == db.warnings("shop.open") == ["VIEW_INEXACT"]
    db.pipeline("[{match: t, name: shop.t, properties: {team: billing}}]")
    db.sync()
    assert_only_differences_warn(db, [f"SELECT min({column}) FROM t" for column in ("feeling", "later", "plain")])
    assert db.recopies() == {}


def test_polled_merged_and_transformed_tables_are_marked(db):
    db.sql(f"{TABLE} ALTER TABLE t REPLICA IDENTITY FULL")
    db.pipeline("""[{match: t, name: shop.polled, poll: {}}, {match: t, name: shop.merged, merge: true},
        {match: t, name: shop.computed, transform: 'SELECT id, m, rtrim(c) AS c FROM source'}]""")
    db.sync()
    for table in ("polled", "merged", "computed"):
        assert mirror_result(db, f"SELECT sort_array(collect_list(m)) FROM {table}")[1], table
    assert mirror_result(db, "SELECT count(*) FROM computed WHERE c = 'ab'") == ([["2"]], False)


def test_views_follow_a_wider_integer_without_a_new_reader_feature(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 9)")
    db.sync()
    declare_views(db, silver="SELECT * FROM t", gold="SELECT max(v) AS highest FROM silver")
    features = DeltaTable(cli.location("shop.silver")).protocol().reader_features
    db.sql("ALTER TABLE t ALTER v TYPE bigint; INSERT INTO t VALUES (3, 10)")
    assert "TABLE_RECREATED" not in db.sync()
    assert db.warnings("shop.silver") == ["VIEW_INEXACT"]
    db.sql("INSERT INTO t VALUES (2, 5000000000)")
    assert "streams of the view must start over" in db.sync()
    assert "VIEW_INEXACT" not in db.warnings("shop.silver")
    assert cli.rows("shop.gold") == [{"highest": 5_000_000_000}]
    assert DeltaTable(cli.location("shop.silver")).protocol().reader_features == features


def test_a_view_of_the_last_hour_and_a_stream_of_a_mirror_warn(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, raised timestamptz)")
    db.sync()
    recent = "SELECT id FROM t WHERE raised > now() - INTERVAL '1' HOUR"
    aged = "SELECT datediff(current_date(), raised) AS age FROM t"
    assert "SCHEDULE EVERY" in declare_views(db, recent=recent)
    declare_views(db, aged=aged, stamped="SELECT id, now() AS refreshed FROM t WHERE id > 0")
    scheduled = f"CREATE MATERIALIZED VIEW scheduled SCHEDULE EVERY 1 HOUR AS {recent}"
    cli.run("sql", f"USE SCHEMA shop; {scheduled}")
    db.sync()
    warned = [view for view in ("recent", "aged", "stamped", "scheduled") if db.warnings(f"shop.{view}")]
    assert warned == ["recent", "aged"]
    stream = cli.run("sql", "CREATE STREAMING TABLE s AS SELECT * FROM STREAM(shop.t)")
    assert "use CREATE MATERIALIZED VIEW" in stream.stderr
