"""Short statements whose plans would grow exponentially."""

import pytest


def chain(first, step, length, last="SELECT count(*) AS n FROM {}"):
    """CTEs in which each uses the one before."""
    ctes = [f"c0 AS ({first})"] + [f"c{n + 1} AS ({step.format(f'c{n}')})" for n in range(length)]
    return f"WITH {', '.join(ctes)} {last.format(f'c{length}')}"


ONE = "SELECT a FROM (VALUES (1)) AS t(a)"
TWICE = "SELECT a FROM {0} UNION ALL SELECT a FROM {0}"
MANY_COLUMNS = ", ".join(f"a + {n}" for n in range(26))
PAIR = "SELECT named_struct('x', a, 'y', a) AS a FROM {0}"
TOO_LARGE = {
    "cube": (f"SELECT count(*) FROM ({ONE}) GROUP BY CUBE ({MANY_COLUMNS})", "4096 grouping sets"),
    "cube and column": (f"SELECT count(*) FROM ({ONE}) GROUP BY a, CUBE ({MANY_COLUMNS})", "4096 grouping sets"),
    "union": (chain(ONE, TWICE, 25), "5000 queries"),
    "join": (chain("VALUES (1)", "SELECT 1 AS a FROM {0} x, {0} y", 70), "5000 queries"),
    "subquery": (chain(ONE, "SELECT (SELECT max(a) FROM {0}) AS a FROM {0}", 25), "5000 queries"),
    "unused": (chain(ONE, TWICE, 25, "SELECT 1"), "5000 queries"),
    "view": (
        f"CREATE TEMP VIEW v AS {chain(ONE, TWICE, 6)}; {chain('SELECT n AS a FROM v', TWICE, 6)}",
        "5000 queries",
    ),
    "text": (chain(f"SELECT '{'x' * 50_000}' AS a", TWICE, 6), "2 MiB of repeated SQL"),
    "terms": (chain(f"SELECT a FROM ({chain(ONE, PAIR, 11, 'SELECT a FROM {}')})", TWICE, 5), "500000 terms"),
    "filter": (chain(ONE, "SELECT a + a AS a FROM {0}", 40, "SELECT a FROM {} WHERE a > 0"), "100000 terms"),
    "struct": (chain(ONE, PAIR, 17), "100000 nested fields"),
}


@pytest.mark.parametrize("name", TOO_LARGE)
def test_a_plan_that_is_too_large_is_rejected(cli, name):
    statement, limit = TOO_LARGE[name]
    assert limit in cli.fails("sql", statement, code=2)


@pytest.mark.core
def test_moderate_reuse_is_planned(cli):
    assert cli.json("sql", chain(ONE, TWICE, 5)) == [{"n": 32}]
    assert cli.json("sql", chain(ONE, "SELECT a + a AS a FROM {0}", 30, "SELECT a FROM {}")) == [{"a": 1 << 30}]
