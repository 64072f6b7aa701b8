"""Vacuum keeps the changes that a flow has not read, until they are 30 days old (docs/maintenance.md)."""

import time

import pytest

FLOW = """CREATE OR REFRESH STREAMING TABLE history;
    CREATE FLOW f AS AUTO CDC INTO history FROM STREAM table_changes('t') KEYS (id)
    SEQUENCE BY _commit_version STORED AS SCD TYPE 2"""


def later(days):
    return {"TIDEGATE_CLOCK": str(int(time.time()) + days * 86_400)}


def warning_codes(cli):
    return [warning["code"] for warning in cli.json("table", "describe", "t")["warnings"]]


@pytest.fixture(autouse=True)
def flow_that_has_read_version_1(cli):
    cli.run("sql", f"CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 1); {FLOW}")
    cli.run("sql", "UPDATE t SET n = 2; UPDATE t SET n = 3")


@pytest.mark.core
def test_unread_changes_outlast_the_retention_with_a_warning(cli):
    cli.run("vacuum", "t", env=later(6))
    assert warning_codes(cli) == []
    assert cli.json("vacuum", "t", env=later(29))["oldest_version"] == 1
    assert warning_codes(cli) == ["UNREAD_CHANGES"]
    cli.run("sql", FLOW, env=later(29))
    assert cli.json("sql", "SELECT n FROM history ORDER BY n") == [{"n": 1}, {"n": 2}, {"n": 3}]
    assert cli.json("vacuum", "t", env=later(29))["oldest_version"] == 3
    assert warning_codes(cli) == []


def test_unread_changes_expire_after_30_days(cli):
    assert cli.json("vacuum", "t", env=later(31))["oldest_version"] == 3
    assert "EXPIRED" in cli.fails("sql", FLOW, env=later(31))


def test_a_dropped_table_keeps_nothing(cli):
    cli.run("sql", "DROP TABLE history")
    assert cli.json("vacuum", "t", env=later(9))["oldest_version"] == 3


def test_the_warning_names_the_slowest_reader_and_how_to_drop_it(cli):
    cli.run("sql", FLOW.replace("history", "other") + "; UPDATE t SET n = 4")
    for reader in ["history", "other"]:
        cli.run("vacuum", "t", env=later(9))
        [warning] = cli.json("table", "describe", "t")["warnings"]
        assert warning["message"].startswith(f"table {reader} ")
        cli.run(*warning["message"].split("`")[1].split()[1:])
    cli.run("vacuum", "t", env=later(9))
    assert warning_codes(cli) == []
