"""A mirrored `char(n)` is compared, joined and grouped as in its database."""

import pytest
from support.mirror_comparisons import declare_views, mirror_result, selecting, source_rows

TABLES = """CREATE TABLE t (id int PRIMARY KEY, c char(4), wide char(8), plain text);
    INSERT INTO t VALUES (1, 'ab', 'ab', 'ab'), (2, 'abcd', 'abcd', 'x'), (3, 'ab', 'abc', NULL), (4, NULL, '', 'abc'),
        (5, '', 'a b', ''), (6, 'a b', 'é', 'é'), (7, 'é', NULL, 'abcde');
    CREATE TABLE codes (code char(6) PRIMARY KEY, n int);
    INSERT INTO codes VALUES ('ab', 1), ('abcd', 2), ('abcdef', 3), ('é', 4)"""
MIXED = "(SELECT id, c FROM t UNION ALL SELECT id + 10, wide FROM t) u"
QUERIES = [
    *selecting("c = 'ab'", "c = 'ab  '", "'ab      ' = c", "c <> 'ab'", "c = ''", "c = 'é'", "c = 'abcde'"),
    *selecting("c <= 'ab'", "c > 'ab'", "'ab' >= c", "c BETWEEN 'a b' AND 'ab'", "c IS DISTINCT FROM 'ab'"),
    *selecting("c IN ('ab', 'é ')", "c NOT IN ('ab', 'x')", "NOT (c IN ('ab', NULL))", "nullif(c, 'ab') IS NULL"),
    *selecting("c = wide", "c = plain", "CASE c WHEN 'ab' THEN true END", "coalesce(c, 'ab') = 'ab'"),
    *selecting("plain IN (SELECT c FROM t)", "wide NOT IN (SELECT code FROM codes)"),
    *selecting("wide = (SELECT min(code) FROM codes)"),
    *selecting("EXISTS (SELECT 1 FROM codes WHERE code = c)", "c = ANY (SELECT wide FROM t)", "c LIKE 'ab'"),
    *selecting("(c, wide) IN (('ab', 'abc'), ('a b', 'é'))", "(id, c) = (1, 'ab')", "(c, id) > ('ab', 1)"),
    "SELECT n FROM codes WHERE code IN ('ab', 'é', 'abcdefg') ORDER BY n",
    "SELECT id, n FROM t JOIN codes ON c = code ORDER BY id",
    "SELECT id, n FROM t JOIN (SELECT code AS c, n FROM codes) k USING (c) ORDER BY id",
    "SELECT id, (SELECT count(*) FROM codes WHERE code = plain) FROM t ORDER BY id",
    f"SELECT min(id), count(*) FROM {MIXED} GROUP BY c ORDER BY 1",
    f"SELECT min(id), count(*), grouping(c), count(c) FROM {MIXED} GROUP BY ROLLUP (c) ORDER BY 1, 3",
    f"SELECT count(DISTINCT c) FROM {MIXED}",
    f"SELECT count(*) OVER (PARTITION BY c) FROM {MIXED} ORDER BY id",
    f"SELECT id FROM {MIXED} WHERE c IS NOT NULL ORDER BY c, id DESC",
    "SELECT count(*) FROM t GROUP BY coalesce(c, 'ab') ORDER BY 1",
    *(f"SELECT count(*) FROM (SELECT c FROM t {op} SELECT wide FROM t) u" for op in ["UNION", "INTERSECT", "EXCEPT"]),
]


@pytest.fixture
def mirrored(db):
    db.sql(TABLES)
    db.sync()
    return db


@pytest.mark.core
def test_queries_have_the_rows_of_the_database(mirrored):
    for query in QUERIES:
        assert mirror_result(mirrored, query) == (source_rows(mirrored, query), False), query


def test_values_keep_their_padding_and_functions_that_see_it_warn(mirrored, cli):
    grouped = cli.json("sql", "SELECT coalesce(c, 'none') AS c FROM shop.t WHERE id IN (1, 4) GROUP BY 1 ORDER BY 1")
    assert grouped == [{"c": "ab  "}, {"c": "none"}]
    assert mirror_result(mirrored, "SELECT id FROM t WHERE binary(c) = binary('ab')") == ([], False)
    for call in ["upper(c)", "length(c)", "c || '!'", "md5(c)"]:
        assert mirror_result(mirrored, f"SELECT {call} FROM t")[1], call
    assert "VIEW_INEXACT" in cli.run("sql", "DELETE FROM shop.t WHERE upper(c) = 'AB'").stderr
    for call in ["upper(rtrim(c))", "length(trim(c))", "array(c)", "upper(plain)"]:
        assert not mirror_result(mirrored, f"SELECT {call} FROM t")[1], call


def test_the_rule_follows_a_value_through_arrays_and_structs(mirrored):
    expected = (source_rows(mirrored, "SELECT id FROM t WHERE 'abc' IN (c, wide)"), False)
    for relation in [
        "(SELECT id, c, wide FROM t) UNPIVOT (x FOR name IN (c, wide))",
        "t LATERAL VIEW explode(array(c, wide)) e AS x",
        "(SELECT id, s.w AS x FROM (SELECT id, named_struct('c', c, 'w', wide) AS s FROM t))",
    ]:
        assert mirror_result(mirrored, f"SELECT id FROM {relation} WHERE x = 'abc'") == expected, relation


def test_keys_are_looked_up_and_files_are_skipped(mirrored, cli):
    mirrored.sql("UPDATE t SET c = 'zz' WHERE c = 'é'")
    mirrored.sync()
    cli.run("sql", "ALTER TABLE shop.t SET TBLPROPERTIES ('delta.dataSkippingStatsColumns' = 'id,c')")
    cli.run("optimize", "shop.t", "--full")

    def plan(query):
        return cli.run("sql", f"EXPLAIN SELECT * FROM shop.{query}").stdout

    assert "key index" in plan("codes WHERE code = 'ab'")
    assert "0 of 1 files" in plan("t WHERE c = 'zzz'")
    assert "1 of 1 files" in plan("t WHERE c = 'zz'")


def test_views_streams_and_merges_ignore_the_padding(mirrored, cli):
    views = {
        "matched": "SELECT id, n FROM t JOIN codes ON c = code WHERE wide <> 'abc'",
        "mixed": "SELECT id, coalesce(c, 'ab') AS c FROM t",
    }
    above = "SELECT count(*) AS n FROM {} m GROUP BY c"
    assert "VIEW_INEXACT" not in declare_views(mirrored, **views, above=above.format("mixed"))
    mirrored.sql("UPDATE t SET wide = 'x' WHERE id = 3; INSERT INTO codes VALUES ('a b', 5)")
    mirrored.sql("DELETE FROM t WHERE id = 1")
    mirrored.sync()
    for view, query in {"matched": views["matched"], "above": above.format(f"({views['mixed']})")}.items():
        expected = source_rows(mirrored, f"{query} ORDER BY 1")
        assert mirror_result(mirrored, f"SELECT * FROM {view} ORDER BY 1") == (expected, False)

    changed = "SELECT count(*) FROM table_changes('shop.codes', 0) WHERE code = 'a b'"
    assert mirror_result(mirrored, changed) == ([["1"]], False)
    cli.run("sql", "CREATE TABLE copy (code STRING PRIMARY KEY, n INT); INSERT INTO copy VALUES ('ab', 0), ('x', 0)")
    merge = "MERGE INTO copy USING shop.codes s ON copy.code = s.code"
    cli.run("sql", f"{merge} WHEN MATCHED AND s.code = 'ab' THEN UPDATE SET n = s.n")
    assert cli.rows("copy") == [{"code": "ab", "n": 1}, {"code": "x", "n": 0}]
    assert "1 deleted" in cli.run("sql", "DELETE FROM shop.codes WHERE code = 'ab'").stderr
