"""The conditions that users type are in Spark's dialect, and a spec stores only what was chosen."""

import pytest

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq"}
PEOPLE = [{"id": 6, "seq": 1, "email": ""}, {"id": 7, "seq": 1, "email": "ann"}]
QUOTED = "\"email\" <> ''"
CHOICES = {"ties": "greatest_value", "on_unrepresentable": "null"}


def ids(cli, *arguments):
    return [row["id"] for row in cli.rows("t", *arguments)]


def stored(cli, *names):
    spec = cli.json("table", "describe", "t")["spec"]["spec"]
    return {name: spec[name] for name in names if name in spec}


def assert_refused(cli, *arguments):
    done = cli.run(*arguments, code=None)
    assert done.returncode != 0
    assert "backticks" in done.stderr


def alter(cli, **fields):
    cli.run("table", "alter", "t", "-f", cli.write("t.json", [SPEC | fields]))


@pytest.mark.core
def test_reads_and_erasures_use_the_dialect_of_spark(any_cli):
    any_cli.create(SPEC | {"dialect": "legacy"})
    any_cli.apply("t", PEOPLE)
    assert ids(any_cli, "--where", "id / 2 = 3") == [6]
    any_cli.run("erase", "t", "--where", '`EMAIL` = "ann"')
    assert ids(any_cli) == [6]


@pytest.mark.parametrize("condition", [QUOTED, "\"emial\" <> ''"])
def test_a_double_quoted_name_reads_and_erases_nothing(any_cli, condition):
    any_cli.create(SPEC)
    any_cli.apply("t", PEOPLE)
    for command in ("read", "erase"):
        assert_refused(any_cli, command, "t", "--where", condition)
    assert ids(any_cli) == [6, 7]


def test_a_scope_uses_the_dialect_of_spark(any_cli):
    any_cli.create({"name": "t", "keys": ["id"], "mode": "snapshot"})
    any_cli.apply("t", [*PEOPLE, {"id": 8, "seq": 1, "email": "eve"}], "--snapshot-version", 1)
    scoped = ["apply", "t", any_cli.write("eve.jsonl", [{"id": 8, "seq": 2, "email": "eve"}]), "--snapshot-version", 2]
    assert_refused(any_cli, *scoped, "--snapshot-scope", QUOTED)
    any_cli.run(*scoped, "--snapshot-scope", 'id / 2 = 3 OR email = "eve"')
    assert ids(any_cli) == [7, 8]


def test_a_new_spec_refuses_a_double_quoted_name(cli):
    spec = cli.write("t.json", [SPEC | {"apply_as_deletes": QUOTED}])
    assert_refused(cli, "table", "create", "-f", spec)


def test_a_file_without_a_dialect_keeps_that_of_the_table(any_cli):
    any_cli.create(SPEC | {"dialect": "legacy", "apply_as_deletes": QUOTED})
    alter(any_cli, apply_as_deletes=QUOTED, on_invalid="quarantine")
    any_cli.apply("t", PEOPLE)
    assert (ids(any_cli), stored(any_cli, "dialect")) == ([6], {"dialect": "legacy"})


def test_choices_outlast_new_columns_sql_and_restores(cli):
    cli.create(SPEC)
    assert stored(cli, *CHOICES) == {}
    alter(cli, **CHOICES)
    version = cli.apply("t", PEOPLE)["version"]
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES (owner = 'ann')")
    assert stored(cli, *CHOICES) == CHOICES
    alter(cli)
    assert stored(cli, *CHOICES) == {}
    cli.run("sql", f"RESTORE TABLE t TO VERSION AS OF {version}")
    assert stored(cli, *CHOICES) == CHOICES


def test_a_pipeline_records_the_choices_of_its_unchanged_file(cli):
    landing = cli.write("landing/t/1.jsonl", PEOPLE).parent.parent
    file = {"name": "p", "source": {"path": str(landing), "settle": "0s"}, "tables": [SPEC | CHOICES]}
    run = ["pipeline", "run", "-f", cli.write("p.json", [file]), "--once"]
    cli.run(*run)
    # A stored spec without a revision reads as one without choices.
    alter(cli)
    cli.write("landing/t/2.jsonl", [{"id": 8, "seq": 1}])
    cli.run(*run)
    assert stored(cli, *CHOICES) == CHOICES


def test_a_stored_pipeline_creates_tables_in_the_dialect_of_spark(cli, serve, eventually):
    landing = cli.write("landing/t/1.jsonl", PEOPLE).parent.parent
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(landing)})
    entry = SPEC | {"apply_as_deletes": "id / 2 = 3"}
    file = {"name": "p", "source": {"path": str(landing), "settle": "0s"}, "tables": [entry]}
    node.run("pipeline", "create", "-f", cli.write("p.json", [file]))
    eventually(lambda: node.run("read", "t", "-o", "csv", code=None).stdout.count("\n") > 1)
    assert ids(node) == [7]
