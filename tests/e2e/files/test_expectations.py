"""Expectations in a spec. Their SQL forms are tested with the scripts."""

import pytest

SPEC = dict(name="t", keys=["id"], sequence_by="seq", dialect="spark", apply_as_deletes="op = 'D'")


def event(id, total, seq=1, op="U", **more):
    return dict(id=id, seq=seq, op=op, total=total, **more)


def rule(name, expect, on_violation="warn"):
    return dict(name=name, expect=expect, on_violation=on_violation)


def totals(cli):
    return {row["id"]: row["total"] for row in cli.rows("t")}


@pytest.mark.core
def test_each_action_and_its_counts(any_cli):
    rules = [rule("even", "total % 2 = 0"), rule("small", "total < 100", "drop")]
    rules += [rule("known", "total <> 102", "quarantine"), rule("half", "total / 2 <> 3.5", "fail")]
    any_cli.create(SPEC | dict(expectations=rules))
    result = any_cli.apply("t", [event(1, 2), event(2, 3), event(3, 100), event(4, 102), event(5, 4)])
    assert totals(any_cli) == {1: 2, 2: 3, 5: 4}
    counts = {name: (own["passed"], own["failed"]) for name, own in result["expectations"].items()}
    assert counts == dict(even=(4, 1), small=(3, 2), known=(4, 1), half=(5, 0))
    assert [warning["code"] for warning in result["warnings"]] == ["EXPECTATION_VIOLATED", "QUARANTINED_EVENTS"]
    (reject,) = any_cli.json("rejects", "t")
    assert reject["reason"] == "EXPECTATION_FAILED" and "expectation known" in reject["detail"]

    error = any_cli.fails("apply", "t", any_cli.write("bad.jsonl", [event(1, 8, 2), event(6, 7)]))
    assert "EXPECTATION_FAILED" in error and "line 2" in error and "expectation half" in error
    # A delete has no row to test, and a dropped update keeps the previous row.
    any_cli.apply("t", [event(5, None, 2, "D"), event(1, 200, 2)])
    assert totals(any_cli) == {1: 2, 2: 3}


def test_null_and_errors_are_violations(cli):
    cli.create(SPEC | dict(expectations=[rule("number", "CAST(total AS INT) > 0", "drop")]))
    result = cli.apply("t", [event(1, "5"), event(2, None), event(3, "many")])
    assert (totals(cli), result["expectations"]) == ({1: "5"}, dict(number=dict(passed=1, failed=2)))


@pytest.mark.parametrize("partial", [dict(ignore_null_updates=True), dict(absent_fields="keep")])
def test_a_partial_update_is_tested_only_by_rules_on_its_columns(cli, partial):
    cli.create(SPEC | partial | dict(expectations=[rule("positive", "total > 0", "fail")]))
    cli.apply("t", [event(1, 5, note="a")])
    cli.apply("t", [dict(id=1, seq=2, op="U", note="b")])
    assert cli.rows("t", "--columns", "total,note") == [dict(total=5, note="b")]


@pytest.mark.parametrize("partial", [dict(ignore_null_updates=True), dict(absent_fields="keep")])
def test_an_update_of_only_some_columns_of_a_rule_warns(cli, partial):
    cli.create(SPEC | partial | dict(expectations=[rule("covered", "id > 0 AND paid <= total", "fail")]))
    cli.apply("t", [event(1, 5, paid=0, note="a"), event(2, 5, paid=0, note="a")])
    harmless = [dict(id=1, seq=2, op="U", note="b"), event(1, 6, 3, paid=6), dict(id=2, seq=2, op="D", paid=9)]
    assert cli.apply("t", harmless)["warnings"] == []
    (warning,) = cli.apply("t", [dict(id=1, seq=4, op="U", paid=9)])["warnings"]
    assert (warning["code"], warning["count"]) == ("EXPECTATION_SKIPPED", 1)
    assert "covered" in warning["message"]


def test_statements_obey_the_rules(cli):
    rules = [rule("small", "total < 100", "drop"), rule("positive", "total > 0", "quarantine")]
    cli.create(SPEC | dict(except_column_list=["op"], expectations=[*rules, rule("unstored", "op = 'U'", "fail")]))
    cli.apply("t", [event(1, 1), event(2, 60)])
    cli.run("sql", "INSERT INTO t (id, seq, total) VALUES (3, 1, 3), (4, 1, 400); UPDATE t SET total = total * 2")
    assert "expectation positive" in cli.fails("sql", "UPDATE t SET total = -1 WHERE id = 1")
    assert totals(cli) == {1: 2, 2: 60, 3: 6}


def test_rules_are_checked_and_can_change_but_the_dialect_cannot(cli):
    def alter(**fields):
        return cli.run("table", "alter", "t", "-f", cli.write("t.json", [SPEC | fields]), code=None).stderr

    cli.create(SPEC | dict(expectations=[rule("positive", "total > 0", "quarantine")]))
    cli.apply("t", [event(1, 1), event(2, -2)])
    assert "declared twice" in alter(expectations=[rule("a", "true"), rule("A", "true")])
    assert "expectation broken" in alter(expectations=[rule("broken", "total >")])
    assert "dialect cannot change" in alter(dialect="legacy")
    assert "expectations" in cli.fails("table", "alter", "t", "--drop-column", "total", code=2)
    assert "error" not in alter(expectations=[])
    cli.run("rejects", "replay", "t")
    assert totals(cli) == {1: 1, 2: -2}
