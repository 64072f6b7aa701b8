"""What an on-call engineer can find out about a pipeline: its events, its file and its lag."""

import json
from datetime import UTC, datetime

import pytest
from pipeline_events import pipeline, rows, status


def events(cli, *kinds):
    return [event for event in cli.json("pipeline", "events", "p") if event["kind"] in kinds]


@pytest.mark.core
def test_a_node_keeps_errors_pauses_and_seeks_and_measures_lag_while_paused(cli, serve, kafka, db, eventually):
    began = datetime.now(UTC).replace(microsecond=0)
    node = serve(env={"PASSWORD": "sesame"})
    file = pipeline(cli, kafka.source(properties={"sasl.password": "env:PASSWORD"}))
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    node.run("pipeline", "create", "-f", file)
    eventually(lambda: rows(node, "a"))

    assert node.json("pipeline", "show", "p") == json.loads(file.read_text())
    shown = node.run("pipeline", "show", "p", "-o", "table").stdout
    assert shown.startswith("name: p\nsource:\n") and "sesame" not in shown
    # Without `--replace`, only an identical file is accepted.
    node.run("pipeline", "create", "-f", "-", stdin=shown)

    kafka.send("shop.a", [(None, b"poison"), db.change("a", 2, 2)], 0)
    eventually(lambda: status(node)["state"] == "degraded")
    paused = node.json("pipeline", "pause", "p")
    assert node.json("pipeline", "pause", "p")["paused_at"] == paused["paused_at"]
    error = events(node, "error")[0]
    assert (error["table"], error["code"]) == ("a", "INVALID_RECORD") and error["hint"]
    assert began <= datetime.fromisoformat(error["time"]) <= datetime.fromisoformat(paused["paused_at"])

    node.process.kill()
    node.process.wait()
    kafka.send("shop.a", [db.change("a", key, 3) for key in (3, 4, 5)], 2)
    node = serve(env={"PASSWORD": "sesame"})
    eventually(lambda: status(node)["tables"][0]["lag_events"] == 5)
    now = status(node)
    assert (now["state"], now["paused_by"], now["tables"][0]["error_since"]) == ("paused", "anonymous", error["time"])
    partitions = node.json("pipeline", "status", "p", "--partitions")
    offsets = [(line["next"], line["end"], line["lag"]) for line in partitions]
    assert offsets == [(1, 3, 2), (0, 0, 0), (0, 3, 3), (0, 0, 0)]
    assert partitions[0]["behind"] == ["a"]

    node.run("pipeline", "seek", "p", "--partition", 0, "--to", 2)
    node.run("pipeline", "resume", "p")
    eventually(lambda: rows(node, "a") == db.rows("a") and status(node)["state"] == "running")
    requests = events(node, "created", "replaced", "paused", "seek", "resumed")
    assert [(event["kind"], event["by"]) for event in requests] == [
        (kind, "anonymous") for kind in ("created", "paused", "seek", "resumed")
    ]
    assert "a in shop.a/0 from 1 to 2" in requests[2]["message"]
    assert events(node, "error", "recovered")[-1]["kind"] == "recovered"
    assert "error_since" not in status(node)["tables"][0]
    owner = str(status(node)["owner"])
    for command in (["list"], ["events", "p"]):
        assert owner in node.run("pipeline", *command, "-o", "csv").stdout
        assert node.endpoint in node.run("pipeline", *command, "-o", "table").stdout


def test_paused_file_and_delta_pipelines_report_what_is_waiting(cli, serve, eventually):
    cli.write("landing/a/1.csv", "id,v\n1,1\n")
    node = serve("--config", cli.write("node.yaml", f"sources: {{directories: ['{cli.cwd}/landing']}}\n"))
    source = {"path": str(cli.cwd / "landing"), "settle": "0s"}
    node.run("pipeline", "create", "-f", pipeline(cli, source, [{"keys": ["id"], "sequence_by": "v"}]))
    eventually(lambda: rows(node, "a"))
    node.run("pipeline", "create", "-f", pipeline(cli, {"delta": "a"}, [{"name": "b"}], name="q"))
    eventually(lambda: rows(node, "b") and status(node, "q")["tables"])
    for name in "pq":
        node.run("pipeline", "pause", name)
    for number in (2, 3):
        cli.write(f"landing/a/{number}.csv", f"id,v\n{number},1\n")
    node.apply("a", [{"id": 9, "v": 1}])
    eventually(lambda: [status(node, name)["tables"][0]["pending"] for name in "pq"] == [2, 1])
    assert all(status(node, name)["tables"][0]["lag_seconds"] > 0 for name in "pq")
    assert (len(node.rows("a")), len(node.rows("b"))) == (2, 1)


def test_embedded_mode_records_schema_changes_and_each_error_once(cli):
    file = pipeline(cli, {"path": "landing", "settle": "0s"}, [{"keys": ["id"], "sequence_by": "v"}])
    run = ("pipeline", "run", "-f", file, "--once")
    cli.write("landing/a/1.jsonl", [{"id": 1, "v": 1}])
    cli.run(*run)
    cli.write("landing/a/2.jsonl", [{"v": 2}])
    cli.fails(*run)
    cli.fails(*run)
    assert status(cli)["tables"][0]["error_since"] == events(cli, "error")[0]["time"]
    cli.write("landing/a/2.jsonl", [{"id": 2, "v": 2, "city": "Oslo"}])
    cli.run(*run)
    history = cli.json("pipeline", "events", "p")
    assert [event["kind"] for event in history] == ["owner", "schema", "error", "schema", "recovered"]
    assert history[3]["message"] == "added city string"
    assert cli.json("pipeline", "show", "p") == json.loads(file.read_text())
    cli.run("pipeline", "drop", "p")
    assert all("NOT_FOUND" in cli.fails("pipeline", verb, "p") for verb in ("events", "show"))


def test_a_schema_change_is_reported_once_if_its_checkpoint_was_lost(cli):
    file = pipeline(cli, {"path": "landing", "settle": "0s"}, [{"keys": ["id"], "sequence_by": "v"}])
    run = ("pipeline", "run", "-f", file, "--once")
    for number, event in enumerate([{"id": 1, "v": 1}, {"id": 2, "v": 2, "city": "Oslo"}]):
        cli.write(f"landing/a/{number}.jsonl", [event])
        cli.run(*run)
    # As after a crash, the table is now ahead of the checkpoint and of the history.
    cli.run("pipeline", "drop", "p")
    for _ in range(2):
        cli.run(*run)
        assert [event["message"] for event in events(cli, "schema")] == ["added city string"]
