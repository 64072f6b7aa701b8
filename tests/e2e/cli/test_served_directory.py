"""Commands on a data directory that a running pipeline holds."""

import json
import signal
import subprocess
from pathlib import Path

import pytest
import tidegate
from support.hosted_console import Console

TABLE = {"keys": ["id"], "sequence_by": "seq", "schema": [{"name": name, "type": "long"} for name in ("id", "seq")]}
FLOW = "CREATE OR REFRESH STREAMING TABLE log AS SELECT * FROM STREAM read_files('in', format => 'json')"
HELD = 4


def events(*keys):
    return [{"id": key, "seq": 1} for key in keys]


def pipeline(name):
    source, tables = {"path": "in", "settle": "0s"}, [{"name": name, **TABLE}]
    return json.dumps({"name": name, "source": source, "trigger": {"interval": "100ms"}, "tables": tables})


def keys(cli, table):
    done = cli.run("read", table, "-o", "jsonl", code=None)
    return sorted(json.loads(line)["id"] for line in done.stdout.splitlines())


def socket_of(cli):
    return Path(cli.env["TIDEGATE_LOCAL"]) / "raft/served/socket"


@pytest.fixture
def hold(cli, eventually):
    """Starts the pipeline `held` in another working directory, which also has a directory `in`."""
    processes, log = [], cli.cwd / "holder.log"
    file = cli.write("holder/held.json", pipeline("held"))
    cli.write("holder/in/1.jsonl", events(100))

    def start(*arguments):
        command = [cli.binary, "pipeline", "run", "-f", file, *arguments]
        with log.open("w") as output:
            process = subprocess.Popen(command, cwd=file.parent, env=cli.env, stdout=output, stderr=output)
        processes.append(process)
        process.diagnostics = log.read_text
        eventually(lambda: process.poll() is not None or ("is running" in log.read_text() and keys(cli, "held")))
        assert process.poll() is None, log.read_text()
        return process

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.core
def test_commands_write_through_the_holder_with_their_own_paths(cli, hold):
    cli.create({"name": "t", **TABLE})
    cli.write("in/1.jsonl", events(1, 2))
    cli.apply("t", "in/1.jsonl")
    holder = hold()
    assert socket_of(cli).is_socket() and socket_of(cli).parent.stat().st_mode & 0o777 == 0o700
    assert "already applied" in cli.run("apply", "t", "in/1.jsonl").stderr
    cli.apply("t", "-", "--wait-lock", stdin=json.dumps(events(3)[0]))
    cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT id FROM held UNION SELECT id FROM read_files('in/*.jsonl')")
    assert keys(cli, "v") == [1, 2, 100]
    cli.run("pipeline", "run", "--once", "-f", "-", stdin=pipeline("other"))
    cli.run("table", "drop", "other", "--keep-files")
    cli.run("table", "adopt", "data/lake/other")
    assert keys(cli, "other") == [1, 2]
    assert cli.json("erase", "t", "--key", '{"id": 2}', env={"USER": "ada"})["requested_by"] == "ada"
    assert keys(cli, "t") == [1, 3]

    file = ["-f", "holder/held.json"]
    for command in [("drop", "held"), ("pause", "held"), ("create", *file), ("run", "--once", *file)]:
        assert f"process {holder.pid} runs it" in cli.fails("pipeline", *command, code=HELD)
    assert "pipeline create" in cli.fails("pipeline", "run", *file, code=HELD)
    holder.send_signal(signal.SIGINT)
    assert (holder.wait(), socket_of(cli).parent.exists()) == (0, False)


def test_a_command_never_reads_the_files_or_the_input_of_the_holder(cli, hold):
    hold()
    missing = cli.run("pipeline", "apply", "-f", "-", "in/1.jsonl", stdin=pipeline("other"), code=None)
    assert "NOT_FOUND" in missing.stderr and keys(cli, "other") == []
    statement = "CREATE TABLE t AS SELECT * FROM read_files('/dev/stdin', format => 'csv')"
    assert "write the data to a file" in cli.run("sql", statement, stdin="id\n1\n", code=None).stderr


def test_the_holder_shows_the_errors_of_stored_pipelines(cli, hold, eventually):
    holder = hold()
    mirror = {"name": "crm", "source": {"postgres": {"url": "env:NO_SUCH_URL"}}, "tables": [{"match": "public.*"}]}
    cli.run("pipeline", "create", "-f", "-", stdin=json.dumps(mirror))
    eventually(lambda: "NO_SUCH_URL" in holder.diagnostics())


def test_a_flow_keeps_its_progress_with_and_without_a_holder(cli, hold, eventually):
    cli.write("in/1.jsonl", events(1))
    cli.run("sql", FLOW)
    holder = hold()
    cli.run("sql", FLOW)
    holder.kill()
    holder.wait()
    assert socket_of(cli).is_socket()
    cli.write("in/2.jsonl", events(2))
    cli.run("sql", FLOW)
    assert keys(cli, "log") == [1, 2]
    cli.write("in/3.jsonl", events(3))
    assert "flow-log-" in hold().diagnostics()
    eventually(lambda: keys(cli, "log") == [1, 2, 3])
    cli.run("sql", "DROP TABLE log")


@pytest.mark.parametrize("name", ["data", "a long, odd name " * 8], ids=["short", "long"])
def test_python_and_commands_reach_a_directory_of_any_name(cli, hold, monkeypatch, name):
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / name)
    holder = hold()
    monkeypatch.chdir(cli.cwd)
    cli.write("in/1.jsonl", events(1))
    with tidegate.connect(local=name) as lake:
        lake.create_table({"name": "t", **TABLE})
        lake.apply("t", "in/1.jsonl")
        lake.sql("INSERT INTO t SELECT id + 1, seq FROM read_files('in')")
    cli.apply("t", events(3))
    assert (keys(cli, "t"), holder.poll()) == ([1, 2, 3], None)


def test_a_waiting_command_notices_a_socket_that_appears_later(cli, hold):
    hold()
    hidden = socket_of(cli).rename(socket_of(cli).with_name("hidden"))
    command = ["sql", "DELETE FROM held"]
    with subprocess.Popen([cli.binary, *command, "--wait-lock"], env=cli.env) as waiting:
        try:
            assert "--wait-lock" in cli.fails(*command, code=HELD)
            assert waiting.poll() is None
            hidden.rename(socket_of(cli))
            assert waiting.wait(90) == 0
        finally:
            waiting.kill()
    assert keys(cli, "held") == []


def test_the_console_requires_the_printed_token(cli, hold, eventually):
    console = Console(hold("--http", "127.0.0.1:0").diagnostics, eventually)
    console.call("rows?table=held", status=401, authorization=None)
    assert console.call("rows?table=held")["rows"] == [["100", "1"]]
    shown = console.call("pipeline?pipeline=held")["pipeline"]
    assert (shown["state"], shown["is_foreground"]) == ("running", True)
    cli.run("optimize", "held")
    exposed = ["pipeline", "run", "-f", "holder/held.json", "--local", "second", "--http", "0.0.0.0:0"]
    assert "expected a loopback address" in cli.fails(*exposed, code=2)
