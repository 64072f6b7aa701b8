"""Statements that repeat a large value give their result, or a clear error, in bounded memory."""

import json
import subprocess
import sys

import pytest

MB = 1_000_000
# One row with a value of 1 MB that is not a constant. Its 3,000 copies would overflow a column of strings.
BIG = f"(SELECT id AS k, space({MB} + id) AS s FROM range(1))"
MANY = "(SELECT id, id % 1 AS k FROM range(3000))"
# The condition keeps the optimizer from dropping the value.
COUNT = "SELECT count(if(id >= 0, s, NULL)) AS n FROM"
REPEATS = {
    "cross join": f"{COUNT} {BIG} b CROSS JOIN {MANY} m",
    "cross join, swapped": f"{COUNT} {MANY} m CROSS JOIN {BIG} b",
    "hash join": f"{COUNT} {BIG} JOIN {MANY} USING (k)",
    "hash join, swapped": f"{COUNT} {MANY} LEFT JOIN {BIG} USING (k)",
    "nested loop join": f"{COUNT} {BIG} b JOIN {MANY} m ON b.k <= m.id",
    "join condition": f"SELECT count(*) AS n FROM {MANY} m LEFT SEMI JOIN {BIG} b ON b.s < string(m.id)",
    "explode": f"{COUNT} {BIG} LATERAL VIEW explode(sequence(1, 3000)) AS id",
    "array": f"{COUNT} (SELECT array(named_struct('a', s)) AS s FROM {BIG}) CROSS JOIN {MANY}",
    "scalar subquery": f"{COUNT} (SELECT id, (SELECT max(s) FROM {BIG}) AS s FROM {MANY})",
    "literal": f"{COUNT} (SELECT id, space({MB}) AS s FROM {MANY})",
}
SPARSE = f"(SELECT id, if(id = 0, space({MB}), NULL) AS v FROM {MANY})"
WINDOWS = {
    "whole partition": f"{COUNT} (SELECT id, max(v) OVER () AS s FROM {SPARSE})",
    "filtered": f"{COUNT} (SELECT id, max(v) FILTER (WHERE id = 0) OVER () AS s FROM {SPARSE})",
    "running": f"{COUNT} (SELECT id, max(v) OVER (ORDER BY id) AS s FROM {SPARSE})",
    "first value": f"{COUNT} (SELECT id, first_value(v) OVER (ORDER BY id) AS s FROM {SPARSE})",
    "lag": f"{COUNT} (SELECT id, lag(v) IGNORE NULLS OVER (ORDER BY id) AS s FROM {SPARSE})",
    "collected": f"{COUNT} (SELECT id, collect_list(id) OVER () AS s FROM range(30000))",
    "held rows": f"{COUNT} (SELECT id + count(*) OVER () AS id, s FROM {BIG} b CROSS JOIN {MANY} m)",
}
MEASURE = """import resource, subprocess, sys
subprocess.run(sys.argv[1:], stderr=subprocess.STDOUT)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss, file=sys.stderr)"""


def run(cli, query):
    """Returns the output of a statement, after checking its peak memory."""
    # A process starts with the peak of its parent, so a small one runs the statement.
    command = [sys.executable, "-c", MEASURE, cli.binary, "sql", "--memory", "256MiB", "-o", "json", query]
    done = subprocess.run(command, env=cli.env, capture_output=True, text=True, check=True)
    assert int(done.stderr) << 10 < 900 * MB, done.stdout
    return done.stdout


@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", REPEATS)
def test_repeated_values_are_processed_in_small_batches(cli, name):
    assert json.loads(run(cli, REPEATS[name])) == [{"n": 3000}]


@pytest.mark.parametrize("name", WINDOWS)
def test_a_window_that_does_not_fit_fails(cli, name):
    assert "a window function holds more than 128 MiB" in run(cli, WINDOWS[name])


def test_a_statement_that_cannot_start_again_fails(cli):
    """A view with expectations counts the rows that are read, so it is read only once."""
    query = (
        f"CREATE TEMP VIEW v (CONSTRAINT ok EXPECT (id >= 0)) AS SELECT * FROM {MANY}; {COUNT} {BIG} JOIN v USING (k)"
    )
    assert "the statement repeats large values" in run(cli, query)


@pytest.mark.core
def test_a_few_large_values_among_many_rows_are_no_error(cli):
    values = f"(SELECT id, if(id % 10000 = 0, space({MB}), 'x') AS v FROM range(20000))"
    query = (
        f"SELECT count(*) AS n, sum(length(s)) AS bytes FROM (SELECT lag(v) OVER (ORDER BY r.id) AS s "
        f"FROM {values} a JOIN range(40000) r ON a.id = r.id DIV 2)"
    )
    assert json.loads(run(cli, query)) == [{"n": 40000, "bytes": 4 * MB + 39995}]


def test_statements_that_start_again_change_each_row_once(cli):
    cli.run("sql", "CREATE TABLE t (id BIGINT, n BIGINT, s STRING, PRIMARY KEY (id))")
    for statement in (
        "INSERT INTO t SELECT id, 1, space(100000) FROM range(500)",
        "UPDATE t SET n = n + 1 WHERE id % 5 > 0",
        "MERGE INTO t USING range(450) r ON t.id = r.id WHEN MATCHED THEN UPDATE SET n = n + length(s)",
    ):
        cli.run("sql", statement)
    totals = cli.json("sql", "SELECT count(*) AS rows, sum(n) AS n, sum(length(s)) AS bytes FROM t")
    assert totals == [{"rows": 500, "n": 900 + 450 * 100_000, "bytes": 500 * 100_000}]
