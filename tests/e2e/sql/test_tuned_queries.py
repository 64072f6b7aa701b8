"""The planner restricts joins and shares CTEs by the sizes of tables. The rows must stay those of DuckDB."""

import itertools
from collections import Counter

import duckdb
import pytest
import tidegate

# The small tables have repeated keys and NULLs, so a restriction that joined instead of testing would show.
TABLES = """
CREATE TABLE facts AS SELECT id, nullif(id * 7919 % 23, 0) AS k, id * 104729 % 11 AS g, id * id % 1009 AS v,
    md5(CAST(id AS STRING)) AS text FROM range(4000) t (id);
CREATE TABLE links AS SELECT id, id % 5 AS g, md5(CAST(id AS STRING)) AS text FROM range(0, 6000, 3) t (id);
CREATE TABLE small AS SELECT nullif(id % 9, 4) AS k, id % 3 AS kind FROM range(14) t (id);
"""
SMALL = "(SELECT k FROM small WHERE kind = 1)"
LARGE = [
    "SELECT k, sum(v) AS v FROM facts GROUP BY k",
    "SELECT k, count(*) AS v FROM facts GROUP BY ROLLUP (k)",
    "SELECT count(*) % 9 AS k, k AS v FROM facts GROUP BY facts.k",
    "SELECT k, rank() OVER (ORDER BY sum(v)) AS v FROM facts GROUP BY k",
    "SELECT k, sum(v) AS v FROM (SELECT * FROM facts ORDER BY id LIMIT 50) f GROUP BY k",
    "SELECT k, max(v) AS v FROM facts JOIN links USING (id) GROUP BY k",
    "SELECT k, count(*) AS v FROM links LEFT JOIN (SELECT * FROM facts WHERE v > 500) f USING (id) GROUP BY k",
    "SELECT k, count(links.g) AS v FROM facts LEFT JOIN links USING (id) GROUP BY k",
    "SELECT k, count(*) AS v FROM facts FULL JOIN links USING (id) GROUP BY k",
]
USES = [
    "SELECT * FROM small_rows s JOIN large l ON s.k = l.k",
    "SELECT * FROM small_rows s JOIN large l ON s.k IS NOT DISTINCT FROM l.k",
    "SELECT * FROM small_rows s LEFT JOIN large l ON s.k = l.k",
    "SELECT * FROM large l LEFT JOIN small_rows s ON s.k = l.k",
    "SELECT * FROM large WHERE k IN (SELECT k FROM small_rows)",
    "SELECT * FROM large l WHERE NOT EXISTS (SELECT 1 FROM small_rows s WHERE s.k = l.k)",
    "SELECT * FROM small_rows WHERE k NOT IN (SELECT k FROM large)",
    "SELECT * FROM small_rows s WHERE NOT EXISTS (SELECT 1 FROM large l WHERE s.k = l.k AND l.v % 2 = 0)",
    "SELECT k, coalesce(k IN (SELECT k FROM large), false) FROM small_rows",
    "SELECT k FROM large WHERE v = (SELECT max(v) FROM large)",
    "SELECT a.k, b.v FROM large a JOIN large b ON a.k = b.k + 1 UNION ALL SELECT 0, count(*) FROM large",
    "SELECT v FROM large WHERE k = 1 UNION ALL SELECT v FROM large WHERE k = 2",
]
# Each has an operator that the tuned plan contains this many times.
PLANS = [
    (
        "SELECT k FROM small s WHERE kind = 1 AND 100 < (SELECT avg(v) FROM facts WHERE k = s.k)",
        "DataSourceExec: small",
        2,
    ),
    (
        "SELECT count(*) FROM facts JOIN links USING (id) JOIN small ON small.k = facts.k WHERE kind = 1",
        "DataSourceExec: small",
        2,
    ),
    (
        "SELECT count(*) FROM links JOIN facts USING (id) WHERE links.g IN (SELECT k FROM small WHERE kind = 1)",
        "__tidegate_wanted",
        2,
    ),
    (
        (
            "WITH g AS (SELECT k, sum(v) AS total, count(v) AS low FROM facts JOIN links USING (id) GROUP BY k) "
            "SELECT k, low FROM g WHERE low < (SELECT max(total) FROM g)"
        ),
        "DataSourceExec: facts",
        1,
    ),
    (
        (
            "WITH latest AS (SELECT * FROM facts QUALIFY row_number() OVER (PARTITION BY k ORDER BY id) = 1) "
            "SELECT v FROM latest UNION ALL SELECT g FROM latest"
        ),
        "DataSourceExec: facts",
        1,
    ),
]


@pytest.mark.core
def test_tuned_plans_keep_their_rows(serve):
    sql, reference = tidegate.connect(serve().endpoint).sql, duckdb.connect()
    sql(TABLES)
    reference.execute(TABLES + "SET threads = 1")

    queries = [f"WITH small_rows AS {SMALL}, large AS ({large}) {use}" for large, use in itertools.product(LARGE, USES)]
    for text in queries + [text for text, _, _ in PLANS]:
        found = zip(*(column.to_pylist() for column in sql(text).columns), strict=True)
        assert Counter(found) == Counter(reference.execute(text).fetchall()), text

    for text, operator, count in PLANS:
        plan = "\n".join(sql(f"EXPLAIN {text}")["plan"].to_pylist())
        assert plan.count(operator) == count, plan
