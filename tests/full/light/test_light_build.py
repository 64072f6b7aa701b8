"""The binary that `cargo demo` builds."""

import os
import shlex
from pathlib import Path

import pytest

FULL_BUILD = "cargo install --locked --path crates/cli"


@pytest.fixture
def light(cli):
    binary = Path(os.environ["CARGO_TARGET_DIR"], "light/tidegate")
    return type(cli)(binary, cli.cwd, TIDEGATE_LOCAL=cli.env["TIDEGATE_LOCAL"])


def test_the_suggested_commands_print_what_the_full_build_prints(cli, light):
    suggested = light.run("demo").stdout.partition("Try next:\n")[2].splitlines()
    assert len(suggested) == 6
    for binary, *arguments in (shlex.split(line, comments=True) for line in suggested):
        assert Path(binary) == light.binary
        printed = light.run(*arguments).stdout
        assert "customers" in printed if arguments[0] in ("apply", "table") else printed == cli.run(*arguments).stdout


@pytest.mark.parametrize(
    "command",
    [
        "sql 'SELECT 1' -o csv",
        "mirror env:DATABASE_URL --once",
        "pipeline run -f shop.yaml",
        "serve",
        "demo --cluster",
        "demo --serve",
        "erase customers --key C101",
        "table hide customers --exclude city",
        "schema pipeline",
        "get customers C101 --consistency transaction",
    ],
)
def test_a_missing_command_names_the_full_build(light, command):
    light.run("demo")
    done = light.run(*shlex.split(command), code=None)
    assert done.returncode != 0 and FULL_BUILD in done.stderr


@pytest.mark.parametrize("kind", ["view", "pipeline"])
def test_a_directory_with_views_or_pipelines_is_only_read(cli, light, kind):
    light.run("demo")
    if kind == "view":
        cli.run("sql", "CREATE MATERIALIZED VIEW cities AS SELECT DISTINCT city FROM customers")
        assert light.json("table", "describe", "cities")["view"]["state"] == "current"
    else:
        cli.write("landing/events/1.jsonl", [{"id": 1}])
        spec = "{name: p, source: {path: landing, settle: 0s}, tables: [{mode: append}]}"
        cli.run("pipeline", "run", "--once", "-f", cli.write("p.yaml", spec))
    for command in [("apply", "customers", "data/demo/day-2.jsonl", "--force"), ("table", "drop", "customers")]:
        assert FULL_BUILD in light.run(*command, code=None).stderr
    assert light.rows("customers") == cli.rows("customers")
