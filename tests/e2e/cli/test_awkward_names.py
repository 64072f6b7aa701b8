"""A shell or another engine reads each name in a suggestion as that one name."""

import csv
import io
import json

import duckdb
import pytest
from support.awkward_names import QUOTES, assert_printable, awkward_names, run_in_shell, suggested

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq"}


@pytest.mark.parametrize("shell", [pytest.param("sh", marks=pytest.mark.core), "bash"])
def test_a_shell_reads_the_columns_of_a_suggested_command(cli, shell):
    names = ["old", *awkward_names(4), "-a b", "it's $(touch ran)", "end\n\n"]
    cli.create(SPEC)
    cli.apply("t", [{"id": 0, "seq": 1, "old": 0}])
    for key, name in enumerate(names[1:], 1):
        batch = cli.write("batch.jsonl", [{"id": key, "seq": 1, name: key}])
        printed = cli.run("apply", "t", batch, "--dry-run").stderr
        # The terminal keeps the tabs of a message.
        assert_printable(printed.replace("\t", " "))
        assert not any(line.startswith("hint:") for line in printed.split("\n"))
        run_in_shell(cli, suggested(printed, "tidegate table alter t --rename-column"), shell)
        cli.apply("t", batch)
        assert cli.rows("t") == [{"id": n, "seq": 1, name.strip(): n} for n in range(key + 1)]


@pytest.mark.core
@pytest.mark.parametrize("name", awkward_names(2, [*QUOTES, "$(touch ran)", "${x}", "; "]))
def test_duckdb_reads_the_location_in_a_statement(cli, name):
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / name)
    cli.create(SPEC)
    statement = cli.run("table", "connect", "t", "--engine", "duckdb").stdout
    [(found,)] = duckdb.sql("SELECT " + statement.partition("delta_scan")[2]).fetchall()
    assert found == cli.location("t")


@pytest.mark.core
def test_only_formulas_are_escaped_and_only_in_csv(cli):
    formulas = ["=1+1", "\t=A1", '+HYPERLINK("x")', "@SUM (A1)", "-1+LOG10(2)", "+cmd|' /C calc'!A0", "-[b]s!A1"]
    ordinary = ["-5", "+1 (555) 0100", "@ann thanks!", "- milk", "a=b", "f(x)", *awkward_names(3)]
    values = formulas + ordinary
    cli.create(SPEC)
    cli.apply("t", [{"id": n, "seq": -1, "=v": value} for n, value in enumerate(values)])

    def column(*arguments):
        done = cli.run(*arguments, "-o", "csv")
        return [row[2] for row in csv.reader(io.StringIO(done.stdout))], done.stderr

    # The tests' `run` reads a carriage return and a newline as a newline.
    read = [value.replace("\r\n", "\n") for value in values]
    escaped = ["'=v", *(f"'{value}" for value in formulas), *read[len(formulas) :]]
    found, note = column("read", "t", "--order")
    assert found == escaped and f"escaped {len(formulas) + 1} cells" in note
    assert column("read", "t", "--order", "--raw-csv") == (["=v", *read], "")
    assert f"escaped {len(formulas) + 1} cells" in column("changes", "t", "--from", "0")[1]
    lines = cli.run("read", "t", "--order", "-o", "jsonl").stdout.split("\n")[:-1]
    assert [json.loads(line)["=v"] for line in lines] == values
