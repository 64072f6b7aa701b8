"""A statement stops at its deadline or with its client, and blocks no other."""

import os
import random
import subprocess
import time
from pathlib import Path

import pytest

ROWS = "range(300000)"
ENDLESS = {
    "loop": f"SELECT count(*) FROM {ROWS} a WHERE NOT EXISTS (SELECT 1 FROM {ROWS} b WHERE a.id * b.id % 1000003 = -1)",
    "hash": f"SELECT count(*) FROM {ROWS} a JOIN {ROWS} b ON a.id % 2 = b.id % 2 AND a.id * b.id % 1000003 = -1",
    "cross": f"SELECT max(a.id + b.id + c.id) FROM {ROWS} a, {ROWS} b, range(2) c",
    "window": f"SELECT max(m) FROM (SELECT median(id) OVER (ORDER BY id ROWS 200000 PRECEDING) AS m FROM {ROWS})",
    "nulls": f"SELECT max(m) FROM (SELECT lead(nullif(id, id)) IGNORE NULLS OVER (ORDER BY id) AS m FROM {ROWS})",
    "distance": f"SELECT max(levenshtein(repeat(string(id), 200), repeat('ab', 1000))) FROM {ROWS}",
}


def is_idle(node):
    def ticks():
        fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return int(fields[11]) + int(fields[12])

    before = ticks()
    time.sleep(0.5)
    return ticks() - before < 5


@pytest.mark.parametrize("name", [pytest.param("loop", marks=pytest.mark.core), *list(ENDLESS)[1:]])
def test_a_statement_stops_at_its_deadline(serve, eventually, name):
    node = serve(env={"TIDEGATE_LIMITS_QUERY_TIMEOUT": "1s"})
    assert "TIMED_OUT" in node.run("sql", ENDLESS[name], code=None).stderr
    eventually(lambda: is_idle(node))


def test_endless_statements_block_no_other_and_stop_with_their_clients(serve, eventually):
    node = serve()
    command = [node.binary, "sql", ENDLESS["loop"]]
    clients = [subprocess.Popen(command, env=node.env) for _ in range(min(os.process_cpu_count(), 8))]
    try:
        eventually(lambda: not is_idle(node))
        for _ in range(3):
            assert node.json("sql", "SELECT 1 AS n") == [{"n": 1}]
        assert all(client.poll() is None for client in clients)
    finally:
        for client in clients:
            client.kill()
            client.wait()
    eventually(lambda: is_idle(node))


@pytest.mark.core
def test_not_in_with_several_columns_follows_the_rules_of_null(cli):
    generator = random.Random(1)

    def rows(count, nulls):
        value = lambda: None if generator.random() < nulls else generator.randrange(6)  # noqa: E731
        return [(value(), value()) for _ in range(count)]

    def values(rows):
        return "VALUES " + ", ".join(f"(int({a}), int({b}))".replace("None", "NULL") for a, b in rows)

    def may_equal(row, other):
        return all(a is None or b is None or a == b for a, b in zip(row, other, strict=True))

    for count, nulls, volatile in [(8, 0, ""), (5, 0.2, ""), (5, 0.2, "WHERE rand() < 2"), (1, 1, "")]:
        outer, inner = rows(60, 0.2), rows(count, nulls)
        subquery = f"SELECT x, y FROM {values(inner)} i(x, y) {volatile}"
        query = f"SELECT a, b FROM (SELECT * FROM {values(outer)} o(a, b) {volatile}) WHERE (a, b) NOT IN ({subquery})"
        found = [(row.get("a"), row.get("b")) for row in cli.json("sql", query)]
        expected = [row for row in outer if not any(may_equal(row, other) for other in inner)]
        assert sorted(found, key=str) == sorted(expected, key=str)


def test_not_in_with_several_columns_does_not_compare_all_pairs(cli):
    def pairs(step):
        return f"SELECT nullif(id * {step}, -1) AS a, nullif(id * {step} % 7, -1) AS b FROM range(200000)"

    query = f"SELECT count(*) AS n FROM ({pairs(1)}) WHERE (a, b) NOT IN ({pairs(2)})"
    assert cli.json("sql", query) == [{"n": 100_000}]


def test_a_values_list_past_its_limit_is_refused(cli):
    rows = ", ".join(["(1, 2, 3, 4)"] * 25_001)
    error = cli.fails("sql", "-f", cli.write("values.sql", f"SELECT count(*) FROM VALUES {rows}"), code=2)
    assert "more than the limit of 100000 values" in error
