"""Plain queries equal DuckDB's results. `verify` cannot show this, because it uses the planner that views use."""

import itertools
import os
import random
from collections import Counter

import duckdb
import pytest
import tidegate
from scoped_queries import Statements
from support.sample_seed import SEED
from view_queries import ALL_OPERATORS, COLUMNS, DUCKDB_SETTINGS, for_duckdb, literals, nested_query, query, row

IS_FULL_TIER = os.environ.get("TIDEGATE_TEST_TIER") == "full"
SIZES = {"a": 14, "b": 9, "few": 3, "emptied": 2}
KEYS = "(SELECT g FROM a GROUP BY g)"
COUNTS = "SELECT g, count(*) AS k FROM a GROUP BY g"
# In each of these, `g` repeats although it comes from an aggregate.
REPEATED_KEYS = {
    "generator": "SELECT g, explode(array(min(k), max(k), 99)) AS k FROM a GROUP BY g",
    "lateral view": f"SELECT g, n AS k FROM {KEYS} t LATERAL VIEW explode(array(1, 2)) e AS n",
    "grouped join": f"SELECT l.g, r.k FROM {KEYS} l JOIN b r ON l.g = r.g GROUP BY l.g, r.k",
    "distinct join": f"SELECT DISTINCT l.g, r.k FROM {KEYS} l JOIN b r ON l.g = r.g",
    "sorted counts": "SELECT count(*) AS g, k FROM a GROUP BY k ORDER BY 1 LIMIT 100",
    "left join": f"SELECT r.g, r.k FROM b l LEFT JOIN ({COUNTS}) r ON l.k = r.k",
    "full join": f"SELECT r.g, l.k FROM (SELECT k FROM b GROUP BY k) l FULL JOIN {KEYS} r ON l.k = r.g",
    "rollup": f"SELECT g, sum(k) AS k FROM ({COUNTS}) t GROUP BY ROLLUP (g)",
    "union": f"{COUNTS} UNION ALL SELECT g, count(*) FROM b GROUP BY g",
}
USES_OF_KEYS = [
    "SELECT DISTINCT g FROM repeated",
    "SELECT count(*) FROM b JOIN repeated USING (g)",
    "SELECT b.k FROM b LEFT JOIN repeated USING (g)",
    "SELECT count(*) FROM repeated GROUP BY g, k",
    "SELECT g, count(*) FROM repeated GROUP BY g",
    "SELECT k FROM repeated ORDER BY g NULLS FIRST, k DESC NULLS LAST LIMIT 3",
    "SELECT g, count(*) OVER (ORDER BY g NULLS FIRST) FROM repeated",
    "SELECT k, rank() OVER (ORDER BY g NULLS FIRST, k DESC NULLS LAST) FROM repeated",
    "SELECT (SELECT count(*) FROM (SELECT DISTINCT g FROM repeated) t)",
]
CONDITIONS = [
    "k NOT IN (SELECT g FROM b)",
    "NOT (k IN (SELECT g FROM b))",
    "9 NOT IN (SELECT g FROM b)",
    "k NOT IN (SELECT g FROM b WHERE g > 0)",
    "k NOT IN (SELECT g FROM emptied)",
    "k NOT IN (SELECT g FROM b WHERE s = a.s)",
    "k NOT IN (SELECT g FROM b WHERE d > a.d)",
    "k NOT IN (SELECT k FROM b WHERE k = a.k)",
    "k IN (SELECT k FROM b WHERE k NOT IN (SELECT g FROM a) OR f > 0)",
    "g IN (SELECT count(*) FROM b WHERE k = a.k + 1)",
    "k NOT IN (SELECT max(g) FROM b WHERE k = a.k)",
    "EXISTS (SELECT count(*) FROM b WHERE k = a.k)",
    "EXISTS (SELECT 1 FROM b WHERE k = a.k HAVING count(*) < 2)",
    "(SELECT 1 FROM emptied) IS NULL",
    "coalesce((SELECT count(*) FROM b WHERE k = a.k GROUP BY k), 0) = 0",
]


@pytest.fixture
def open_tables(serve):
    """Fills the tables from a seed, and returns a function that compares a query's results."""

    def fill(seed, settings=DUCKDB_SETTINGS):
        rng = random.Random(seed)
        sql, reference = tidegate.connect(serve().endpoint).sql, duckdb.connect().execute(settings)
        columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
        script = ""
        for table, size in SIZES.items():
            rows = [row(rng) for _ in range(size)]
            rows += [rows[0], rows[0] | {"g" if table == "b" else "k": None}]
            script += f"CREATE TABLE {table} ({columns}); INSERT INTO {table} VALUES {', '.join(map(literals, rows))};"
        for execute in (sql, reference.execute):
            execute(script + "DELETE FROM emptied")

        def compare(text, duckdb_text=None):
            print(text)
            expected = Counter(reference.execute(duckdb_text or for_duckdb(text)).fetchall())
            assert Counter(tuple(values.values()) for values in sql(text).to_pylist()) == expected, text

        return compare

    return fill


@pytest.mark.core
def test_a_repeated_key_does_not_count_as_unique(open_tables):
    compare = open_tables(1)
    for relation, use in itertools.product(REPEATED_KEYS.values(), USES_OF_KEYS):
        compare(f"WITH repeated AS ({relation}) {use}")


def test_a_window_over_grouping_sets_sees_their_ties(open_tables):
    compare = open_tables(1)
    order, rows = "(ORDER BY g NULLS FIRST)", f"FROM ({COUNTS}) t GROUP BY ROLLUP (g, k)"
    compare(f"SELECT g, count(*) OVER {order}, rank() OVER {order}, lag(g) OVER {order} {rows}")
    compare(f"SELECT g, count(*) OVER w {rows} WINDOW w AS {order}")
    compare(f"SELECT g {rows} QUALIFY count(*) OVER {order} % 2 = 1")
    compare(f"SELECT g, count(*) OVER {order} FROM {KEYS} t GROUP BY GROUPING SETS ((g), (g))")


def test_grouping_sets_leave_out_a_column_that_a_key_determines(open_tables):
    compare = open_tables(1)
    rows = f"SELECT g AS x, k AS y, count(*), grouping(k) FROM ({COUNTS}) t GROUP BY"
    for keys in ["g, ROLLUP (k)", "CUBE (t.k), g", "x, ROLLUP (y)", "1, ROLLUP (2)", "CUBE (1, 2)", "g, k, ROLLUP (k)"]:
        compare(f"{rows} {keys}")
    compare(f"{rows} g, k GROUPING SETS ((g), (k))", f"{rows} GROUPING SETS ((g), (k))")
    compare(f"SELECT *, count(*) FROM ({COUNTS}) t GROUP BY 1, ROLLUP (2)")
    compare("SELECT 7, g + 1, s, count(*) FROM a GROUP BY 1, 2, ROLLUP (s)")
    joined = f"SELECT t.g, t.k, b.s, count(*) FROM ({COUNTS}) t JOIN b ON t.g = b.g GROUP BY t.g, ROLLUP (b.s)"
    compare(joined, f"{joined}, t.k")


def test_subqueries_and_joins_with_nulls(open_tables):
    compare = open_tables(1)
    for condition, form in itertools.product(CONDITIONS, ["{}", "{} OR f > 1", "NOT ({} AND f > 0)"]):
        compare(f"SELECT k FROM a WHERE {form.format(condition)}")
    compare("SELECT k FROM a WHERE 77 NOT IN (SELECT k FROM b UNION SELECT 1)")
    compare("SELECT k, (SELECT count(*) FROM emptied GROUP BY g) FROM a")
    for first, second in itertools.product(["=", "IS NOT DISTINCT FROM"], repeat=2):
        compare(f"SELECT l.k FROM a l JOIN a r ON (l.g {first} r.g) WHERE l.s {second} r.s")
        compare(f"SELECT a.k FROM a JOIN b ON (a.g {first} b.g) JOIN a c ON (b.s {second} c.s)")


def test_deeply_nested_not_in_is_bounded(cli):
    text = "SELECT k FROM t"
    for _ in range(9):
        text = f"SELECT k FROM t WHERE k = 1 OR k NOT IN ({text})"
    assert "too large" in cli.fails("sql", f"CREATE TABLE t (k INT); {text}", code=None)


@pytest.mark.parametrize("number", range(30 if IS_FULL_TIER else 1))
def test_random_queries_equal_duckdb(open_tables, number):
    seed = f"{SEED} {number}"
    compare, rng = open_tables(seed), random.Random(seed)
    tables = ["a", "b"] * 2 + list(SIZES)
    for operator in ALL_OPERATORS:
        compare(nested_query(rng, operator, tables, tables, ALL_OPERATORS))
        for below in ("exploded groups", "joined groups", rng.choice(ALL_OPERATORS)):
            inputs = [f"({query(rng, below, 'a', 'b')})", rng.choice(tables)]
            compare(query(rng, operator, *(inputs if rng.random() < 0.7 else reversed(inputs))))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("number", range(25 if IS_FULL_TIER else 1))
def test_random_scoped_statements_equal_duckdb(open_tables, number):
    """DuckDB's optimizer has such faults too, so it is off. It is right for the fixed seed below the full tier."""
    seed, count = (f"{SEED} {number}", 200) if IS_FULL_TIER else (1, 100)
    compare = open_tables(seed, "SET threads = 1; PRAGMA disable_optimizer")
    statements = Statements(random.Random(seed), ["a", "b", "b", "few", "few", "emptied"])
    refused = 0
    for position in range(count):
        text = statements.select()
        if position % 10 == 0:
            change = statements.change("changed").replace("FROM b ", "FROM changed ", 1)
            text = f"CREATE OR REPLACE TABLE changed AS SELECT * FROM b; {change}; SELECT * FROM changed"
        try:
            compare(text)
        except duckdb.NotImplementedException, duckdb.BinderException:
            refused += 1
        except tidegate.TidegateError as error:
            assert "Spark ignores that order" in str(error), text
            refused += 1
    assert refused < count / 10
