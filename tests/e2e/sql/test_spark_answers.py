"""Expressions and queries against the answers recorded from Spark, in statements and in specs."""

import json

import pytest
import spark_cases
from spark_cases import EXPRESSIONS, NO_ANSI, QUERIES, RECORDED, TABLE, differences, load


@pytest.mark.parametrize(
    ("setting", "recorded", "cases"),
    [
        ("", RECORDED, EXPRESSIONS + QUERIES),
        (f"{NO_ANSI};", spark_cases.RECORDED_NO_ANSI, spark_cases.EXPRESSIONS_NO_ANSI + spark_cases.QUERIES_NO_ANSI),
    ],
    ids=["ansi", "no-ansi"],
)
@pytest.mark.core
def test_answers_are_those_of_spark(cli, setting, recorded, cases):
    def run(sql):
        done = cli.run("sql", "-o", "jsonl", stdin=setting + sql, code=None)
        assert done.returncode in (0, 1, 2) and "INTERNAL" not in done.stderr, done.stderr
        return None if done.returncode else [list(json.loads(row).values()) for row in done.stdout.split("\n") if row]

    answers = load(recorded)
    assert set(cases) <= {answer.get("expression") or answer["query"] for answer in answers}
    cli.run("sql", stdin=f"CREATE TABLE t AS {TABLE}")
    assert list(differences(run, answers)) == []


@pytest.mark.parametrize(("dialect", "kept"), [({}, [1]), ({"dialect": "legacy"}, [2])])
@pytest.mark.core
def test_the_dialect_decides_what_a_condition_means(cli, dialect, kept):
    condition = "substr(op, 0, 1) = 'D' OR qty / 10 = 0"
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "id", "apply_as_deletes": condition, **dialect})
    cli.apply("t", [{"id": 1, "op": "UPDATE", "qty": 7}, {"id": 2, "op": "DELETE", "qty": 10}])
    assert [row["id"] for row in cli.rows("t")] == kept


def test_json_paths_and_the_forms_of_datafusion(cli):
    body = """'{"Kind": "put", "new": {"id": 4, "tags": ["a", "b"], "none": null}}'"""
    expected = {
        "'k' || body:kind": "kput",
        "body:['kind']": None,
        "body:new.id::int + 1": 5,
        "body:new.tags[1]": "b",
        "body:new.tags[*]": '["a","b"]',
        "body:new.none": None,
        "double(trunc(1.55e0, 1))": 1.5,
        "to_char(DATE '2024-02-03', '%d') || to_char(DATE '2024-02-03', 'MM')": "0302",
        "array_prepend(1, make_array(2))": [1, 2],
        "regexp_replace('aA', 'a', '', 'gi')": "",
        "(SELECT column1 FROM VALUES (3))": 3,
    }
    cells = ", ".join(f"{text} AS c{n}" for n, text in enumerate(expected))
    (row,) = cli.json("sql", f"SELECT {cells} FROM (SELECT {body} AS body)")
    assert dict(zip(expected, row.values(), strict=True)) == expected
