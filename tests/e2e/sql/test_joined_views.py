"""A flow that keeps running on a node refreshes the views of its script that it joins."""

import json
import os

import pytest

DAYS = """
CREATE OR REFRESH MATERIALIZED VIEW raw_days AS SELECT * FROM read_files('{landing}/days');
CREATE OR REFRESH MATERIALIZED VIEW days AS SELECT day, upper(label) AS label FROM raw_days;
"""
FROM_FILES = """
CREATE OR REFRESH STREAMING TABLE sold AS
SELECT s.id, d.label FROM STREAM read_files('{landing}/sales') s JOIN days d ON s.day = d.day;
"""
FROM_TABLE = """
CREATE OR REFRESH STREAMING TABLE sales AS SELECT * FROM STREAM read_files('{landing}/sales');
CREATE OR REFRESH STREAMING TABLE sold AS SELECT s.id, d.label FROM STREAM sales s JOIN days d ON s.day = d.day;
"""
STREAMED_DAYS = """
CREATE OR REFRESH STREAMING TABLE bronze AS SELECT * FROM STREAM read_files('{landing}/days');
CREATE OR REFRESH STREAMING TABLE silver AS SELECT day, upper(label) AS label FROM STREAM bronze;
CREATE OR REFRESH MATERIALIZED VIEW days AS SELECT * FROM silver;
"""
REFRESHED_DAYS = """
CREATE MATERIALIZED VIEW IF NOT EXISTS days AS SELECT day, upper(label) AS label FROM read_files('{landing}/days');
REFRESH MATERIALIZED VIEW days;
"""


def land(cli, name, content):
    """Writes a file that is old enough to count as complete."""
    path = cli.write("partial", content if isinstance(content, str) else json.dumps(content) + "\n")
    os.utime(path, (0, 0))
    (cli.cwd / "landing" / name).parent.mkdir(parents=True, exist_ok=True)
    path.rename(cli.cwd / "landing" / name)


def start(cli, serve, *scripts):
    land(cli, "days/1.json", {"day": 1, "label": "mon"})
    land(cli, "sales/1.json", {"id": 1, "day": 1})
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd / "landing")})
    for script in scripts:
        node.run("sql", script.format(landing=cli.cwd / "landing"))
    return node


def labels(node):
    return [row["label"] for row in node.json("sql", "SELECT label FROM sold ORDER BY id")]


def version(node, table):
    return node.json("table", "describe", table)["version"]


@pytest.mark.parametrize("flow", [pytest.param(FROM_FILES, marks=pytest.mark.core), FROM_TABLE], ids=["files", "table"])
def test_a_new_row_joins_a_new_key(cli, serve, eventually, flow):
    node = start(cli, serve, DAYS + flow)
    land(cli, "days/2.json", {"day": 2, "label": "tue"})
    land(cli, "sales/2.json", {"id": 2, "day": 2})
    eventually(lambda: labels(node) == ["MON", "TUE"])

    refreshed = version(node, "raw_days")
    land(cli, "sales/3.json", {"id": 3, "day": 1})
    eventually(lambda: labels(node) == ["MON", "TUE", "MON"])
    assert version(node, "raw_days") == refreshed, "its files are the same"


@pytest.mark.parametrize("days", [STREAMED_DAYS, REFRESHED_DAYS], ids=["streamed", "refreshed"])
def test_no_row_overtakes_its_key(cli, serve, eventually, days):
    node = start(cli, serve, days + FROM_FILES)
    for day in range(2, 5):
        land(cli, f"days/{day}.json", {"day": day, "label": "new"})
        land(cli, f"sales/{day}.json", {"id": day, "day": day})
        eventually(lambda day=day: len(labels(node)) == day)


def test_a_flow_waits_while_the_flow_of_its_lookup_is_paused(cli, serve, eventually):
    node = start(cli, serve, STREAMED_DAYS + FROM_FILES)
    bronze, _, sold = sorted(pipeline["name"] for pipeline in node.json("pipeline", "list"))
    node.run("pipeline", "pause", bronze)
    land(cli, "days/2.json", {"day": 2, "label": "tue"})
    land(cli, "sales/2.json", {"id": 2, "day": 2})
    eventually(lambda: "is paused" in node.run("pipeline", "status", sold, "-o", "json", code=None).stdout)

    node.run("pipeline", "resume", bronze)
    eventually(lambda: labels(node) == ["MON", "TUE"])


def test_a_flow_waits_while_its_view_fails(cli, serve, eventually):
    node = start(cli, serve, DAYS + FROM_FILES)
    [pipeline] = node.json("pipeline", "list")
    land(cli, "days/2.json", '{"day": 2, "lab')
    land(cli, "sales/2.json", {"id": 2, "day": 2})
    status = ["pipeline", "status", pipeline["name"]]
    eventually(lambda: "the flow waits for view raw_days" in node.run(*status, "-o", "json", code=None).stdout)
    assert labels(node) == ["MON"]

    land(cli, "days/2.json", {"day": 2, "label": "tue"})
    eventually(lambda: labels(node) == ["MON", "TUE"])


def test_a_view_of_another_script_is_read_as_it_is(cli, serve, eventually):
    node = start(cli, serve, DAYS, FROM_FILES)
    refreshed = version(node, "raw_days")
    land(cli, "days/2.json", {"day": 2, "label": "tue"})
    land(cli, "sales/2.json", {"id": 2, "day": 1})
    eventually(lambda: labels(node) == ["MON", "MON"])
    assert version(node, "raw_days") == refreshed


def test_a_flow_does_not_run_a_definition_that_replaced_its_own(cli, serve, eventually):
    node = start(cli, serve, DAYS + FROM_FILES)
    node.run("sql", "CREATE OR REPLACE MATERIALIZED VIEW days AS SELECT day, label FROM raw_days")
    refreshed = version(node, "days")
    land(cli, "days/2.json", {"day": 2, "label": "tue"})
    land(cli, "sales/2.json", {"id": 2, "day": 1})
    eventually(lambda: labels(node) == ["MON", "mon"])
    assert version(node, "days") == refreshed
