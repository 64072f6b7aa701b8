"""A query over a mirror has the database's result, or warns."""

import pytest
from support.mirror_comparisons import assert_only_differences_warn, declare_views, selecting

TABLE = """CREATE TABLE t (id int PRIMARY KEY, code char(9), exact char(9) COLLATE utf8mb4_bin,
        padded varchar(9) COLLATE utf8mb4_bin, level enum('low', 'high'), wide decimal(50, 1));
    INSERT INTO t VALUES (1, 'spring', 'a', 'a ', 'low', 9.5), (2, 'SPRING', 'A', 'a', 'high', 10)"""


@pytest.mark.core
def test_a_view_that_joins_by_case_warns_until_it_is_corrected(db, cli):
    db.sql(TABLE)
    db.sync()
    join = "SELECT count(*) AS n FROM t a JOIN t b ON "
    assert "lower(" in declare_views(db, used=join + "a.code = b.code")
    assert "VIEW_INEXACT" not in declare_views(db, used=join + "lower(a.code) = lower(b.code)")
    assert cli.rows("shop.used") == [{"n": int(db.sql(join + "a.code = b.code"))}]


def test_a_query_warns_exactly_if_it_differs_from_the_database(db):
    db.source = "{mysql: {url: 'env:MYSQL_URL', numeric: {'*': string}}}"
    db.sql(TABLE)
    db.sync()
    columns = ["code", "exact", "padded", "level", "wide"]
    queries = [
        *(f"SELECT id FROM t ORDER BY {column}, id" for column in columns),
        *(f"SELECT count(DISTINCT {column}) FROM t" for column in columns),
        *selecting("code LIKE 's%'", "code <> ''", "level = 'low'", "level = 'LOW'", "wide > 9", "padded = 'a'"),
    ]
    assert_only_differences_warn(db, queries)
