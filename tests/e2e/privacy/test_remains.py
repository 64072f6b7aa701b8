"""An erasure cleans the materialized views, and fails if it knows of values that remain elsewhere."""

import time

import pytest
import tidegate
from erasure_rig import files_below, holders

ANN = "zq-ann-4711"
PEOPLE = f"""
    CREATE TABLE people (id INT PRIMARY KEY, name STRING); INSERT INTO people VALUES (1, '{ANN}'), (2, 'bob');
    CREATE MATERIALIZED VIEW everyone AS SELECT * FROM people;
    CREATE MATERIALIZED VIEW counts AS SELECT name, count(*) AS n FROM everyone GROUP BY name;"""
COPY = "CREATE TABLE copy AS SELECT * FROM people;"
ERASE = ["erase", "people", "--key", 1]
HIDE = ["table", "hide", "people", "--mask", "name=null"]


def traces(cli):
    return holders([ANN], files_below(*(path for path in cli.cwd.iterdir() if path.is_dir())))


def missed(receipt):
    return [table["table"] for table in receipt["not_reached"]]


@pytest.mark.core
@pytest.mark.parametrize("command", [ERASE, ["erase", "people", "--where", f"name = '{ANN}'"], HIDE], ids=str)
def test_views_are_cleaned_without_a_cascade(any_cli, command):
    any_cli.run("sql", PEOPLE)
    receipt = any_cli.json(*command)
    assert [(step["table"], step["action"]) for step in receipt["cascade"]] == [
        ("everyone", "refresh"),
        ("counts", "refresh"),
    ]
    assert traces(any_cli) == []


def test_a_table_with_the_person_fails_the_erasure_after_all_else_is_removed(any_cli):
    cli = any_cli
    cli.run("sql", f"{PEOPLE} {COPY} CREATE TABLE others AS SELECT * FROM people WHERE id > 1")
    assert missed(cli.json(*ERASE, "--dry-run")) == ["copy"]
    assert missed(cli.json(*ERASE, code=1)) == ["copy"]
    assert traces(cli) and all("/copy/" in path for path in traces(cli))
    assert "--cascade" in cli.fails(*ERASE)
    assert missed(cli.json(*ERASE, "--allow-remains")) == ["copy"]
    assert len(cli.json("read", "copy")) == 2
    cli.run(*ERASE, "--cascade")
    assert traces(cli) == []
    cli.run(*ERASE)


def test_hiding_fails_until_the_derived_tables_hide_the_column(any_cli):
    cli = any_cli
    cli.run("sql", PEOPLE + COPY)
    assert missed(cli.json(*HIDE, code=1)) == ["copy"]
    assert missed(cli.json(*HIDE, code=1)) == ["copy"]
    cli.run(*HIDE, "--allow-remains")
    cli.run("table", "hide", "copy", "--exclude", "name")
    cli.run(*HIDE)
    assert traces(cli) == []


def test_a_view_that_needs_an_excluded_column_is_named_until_it_is_redefined(cli):
    cli.run("sql", PEOPLE)
    exclude = ["table", "hide", "people", "--exclude", "name"]
    for _ in range(2):
        assert missed(cli.json(*exclude, code=1)) == ["everyone", "counts"]
    cli.run("sql", "DROP MATERIALIZED VIEW counts")
    cli.run("sql", "CREATE OR REPLACE MATERIALIZED VIEW everyone AS SELECT id FROM people")
    cli.run(*exclude)
    assert traces(cli) == []


def test_a_replica_is_clean_once_it_has_caught_up_and_lost_its_history(cli):
    def replicate():
        cli.run("pipeline", "run", "--once", "-f", "-", stdin="{name: p, source: {delta: people}, tables: [{name: r}]}")

    cli.run("sql", PEOPLE)
    replicate()
    assert "CONSUMER_BEHIND" in cli.fails(*HIDE)
    cli.run("table", "hide", "r", "--derived")
    replicate()
    for _ in range(2):
        [remains] = cli.json(*HIDE, code=1)["not_reached"]
        assert remains["command"] == "tidegate table hide r --derived"
    cli.run("table", "hide", "r", "--derived")
    cli.run(*HIDE)
    assert traces(cli) == []


def test_a_condition_cleans_a_view_whose_table_has_lost_the_person(cli):
    names = "CREATE MATERIALIZED VIEW names AS SELECT name FROM people;"
    cli.run("sql", f"{PEOPLE} {names} DELETE FROM people WHERE id = 1")
    cli.run("optimize", "people", "--full")
    later = {"TIDEGATE_CLOCK": str(int(time.time()) + 8 * 86_400)}
    cli.run("vacuum", "people", env=later)
    cli.run("erase", "people", "--where", f"name = '{ANN}'", env=later)
    for view in ["everyone", "counts", "names"]:
        assert [row["name"] for row in cli.json("read", view)] == ["bob"]
    assert all("/people/" in path for path in traces(cli))


def test_a_job_and_the_python_client_fail_too(serve):
    node = serve()
    node.run("sql", PEOPLE + COPY)
    job = node.json(*ERASE, "--no-wait")["job_id"]
    assert "ERASURE_INCOMPLETE" in node.fails("job", "wait", job)
    with tidegate.connect(node.endpoint) as lake:
        with pytest.raises(tidegate.TidegateError) as raised:
            lake.erase("people", [1])
        assert raised.value.code == "ERASURE_INCOMPLETE"
        assert missed(lake.erase("people", [1], allow_remains=True)) == ["copy"]
