"""Gaps, resets and `pipeline seek`, against librdkafka's mock cluster."""

import shutil

import pytest
from pipeline_events import by_table, events_applied, once, pipeline, rows, status


def expire(kafka, topic):
    """The mock keeps 5 MiB of a partition, so heartbeats of 9 MB push out every earlier record."""
    kafka.send(topic, [(None, b'{"ts_ms": 1' + b" " * 900_000 + b"}")] * 10, 0)


def errors(result):
    return {table: line["error"]["code"] for table, line in result.items() if line["error"]}


def codes(described):
    return [warning["code"] for warning in described["warnings"]]


def seek(cli, file, *args):
    return cli.json("pipeline", "seek", "-f", file, *args)


@pytest.mark.core
def test_expired_records_fail_only_their_table_until_a_seek(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    for table in "ab":
        kafka.send(f"shop.{table}", [db.change(table, 1, 1)], 0)
    once(cli, file)
    kafka.send("shop.a", [db.change("a", 2, 2)], 0)
    expire(kafka, "shop.a")
    for table in "ab":
        kafka.send(f"shop.{table}", [db.change(table, 3, 3)], 0)
    result = once(cli, file, code=1)
    assert errors(result) == {"a": "EXPIRED"}
    assert "shop.a/0: offsets 1 to" in result["a"]["error"]["message"]
    assert cli.rows("b") == db.rows("b")

    command = result["a"]["error"]["hint"].split("`")[1].replace("FILE", str(file)).split()[1:]
    planned = cli.json(*command, "--dry-run")
    assert (planned[0]["table"], planned[0]["partition"], planned[0]["from"]) == ("a", 0, 1)
    assert planned[0]["skipped"] == planned[0]["to"] - 1 > 0
    assert errors(once(cli, file, code=1)) == {"a": "EXPIRED"}
    assert cli.json(*command) == planned
    once(cli, file)
    assert [row["id"] for row in cli.rows("a")] == [1, 3]


@pytest.mark.parametrize("added", ["topic", "entry"])
def test_a_table_added_after_retention_fails_until_a_seek(cli, kafka, db, added):
    for table in "ab":
        kafka.send(f"shop.{table}", [db.change(table, 1, 1)], 0)
    topics, entries = (["shop.a"], [{}]) if added == "topic" else (["shop.*"], [{"match": "a"}])
    file = pipeline(cli, kafka.source(topics=topics), entries)
    once(cli, file)
    expire(kafka, "shop.b")
    kafka.send("shop.b", [db.change("b", 2, 2)], 0)
    file = pipeline(cli, kafka.source())
    for _ in range(2):
        assert errors(once(cli, file, code=1)) == {"b": "EXPIRED"}
    seek(cli, file, "--table", "b", "--to", "earliest")
    once(cli, file)
    assert cli.rows("b") == [{"id": 2, "v": 2}]


@pytest.mark.parametrize("remedy", ["start", "seek", "acknowledge", "rows"])
def test_a_first_run_after_retention_stops_an_empty_table_with_a_key(cli, kafka, db, remedy):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    expire(kafka, "shop.a")
    kafka.send("shop.a", [db.change("a", 2, 2)], 0)
    kafka.send("shop.b", [db.change("b", 1, 1)], 0)
    file = pipeline(cli, kafka.source())
    result = once(cli, file, code=1)
    assert errors(result) == {"a": "TABLE_WOULD_DIFFER"} and "kafka.start" in result["a"]["error"]["hint"]
    assert (cli.rows("a"), cli.rows("b")) == ([], db.rows("b"))

    match remedy:
        case "start":
            file = pipeline(cli, kafka.source(start="earliest"))
        case "seek":
            seek(cli, file, "--table", "a", "--to", "earliest")
        case "acknowledge":
            cli.run("table", "acknowledge", "a", "--code", "INCOMPLETE_HISTORY")
        case "rows":
            cli.apply("a", [db.change("a", 1, 1)[1]])
    once(cli, file)
    assert cli.rows("a") == db.rows("a")[0 if remedy == "rows" else 1 :]


def test_a_first_run_after_retention_only_warns_an_append_table(cli, kafka, db):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    expire(kafka, "shop.a")
    kafka.send("shop.a", [db.change("a", 2, 2)], 0)
    once(cli, pipeline(cli, kafka.source(), [{"mode": "append"}]))
    assert codes(cli.json("table", "describe", "a")) == ["INCOMPLETE_HISTORY"]


def test_a_recreated_topic_fails_only_its_table_until_a_seek(cli, kafka, db):
    kafka.send("shop.a", db.workload(["a"], 9), 0)
    once(cli, pipeline(cli, kafka.source()))
    other = type(kafka)()
    for table in "ab":
        other.send(f"shop.{table}", db.workload([table], 3), 0)
    file = pipeline(cli, other.source())
    assert errors(once(cli, file, code=1)) == {"a": "SOURCE_RESET"}
    assert cli.rows("b") == db.rows("b")
    error = cli.fails("pipeline", "seek", "-f", file, "--to", "earliest", "--partition", 0, code=2)
    assert "all its partitions" in error
    seek(cli, file, "--topic", "shop.a", "--to", "earliest")
    once(cli, file)
    cli.run("pipeline", "drop", "p")
    once(cli, file)
    assert (cli.rows("a"), events_applied(cli, "a")) == (db.rows("a"), 14)


def test_a_seek_skips_bad_events_after_a_restore_and_can_go_back(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    kafka.send("shop.all", [db.change(table, key, 1) for table in "ab" for key in (1, 2)], 0)
    once(cli, file)
    kafka.send("shop.all", [db.change(table, key, None) for table in "ab" for key in (1, 2)], 0)
    once(cli, file)
    cli.run("restore", "a", "--version", 1)
    (move,) = seek(cli, file, "--table", "a", "--partition", 0, "--to", "latest")
    assert (move["from"], move["to"], move["skipped"], move["repeated"]) == (4, 8, 4, 0)
    # The position is in the table, not only in the checkpoint.
    cli.run("pipeline", "drop", "p")
    kafka.send("shop.all", [db.change("a", 3, 1)], 0)
    once(cli, file)
    assert ([row["id"] for row in cli.rows("a")], cli.rows("b")) == ([1, 2, 3], [])
    (move,) = seek(cli, file, "--table", "a", "--partition", 0, "--to", 5)
    assert move["repeated"] == 4
    assert once(cli, file)["a"]["events"] == 2
    assert [row["id"] for row in cli.rows("a")] == [1, 3]
    assert once(cli, file)["a"]["events"] == 0


def test_invalid_seeks_change_nothing(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    once(cli, file)
    for args, code, message in [
        (["--to", "yesterday"], 2, "earliest, latest, an offset"),
        (["--to", 0], 2, "--partition"),
        (["--to", 2, "--partition", 0], 2, "from 0 to 1"),
        (["--to", "latest", "--table", "b"], 1, "has no table b"),
        (["--to", "latest", "--topic", "shop.b"], 1, "no partition"),
    ]:
        assert message in cli.fails("pipeline", "seek", "-f", file, *args, code=code)
    assert "-f" in cli.fails("pipeline", "seek", "p", "--to", "latest")
    assert cli.json("table", "describe", "a")["version"] == 1


def test_a_node_seeks_a_running_or_paused_pipeline(cli, serve, kafka, db, eventually):
    node = serve()
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    node.run("pipeline", "create", "-f", pipeline(cli, kafka.source()))
    eventually(lambda: rows(node, "a"))
    kafka.send("shop.a", [(None, b"poison"), db.change("a", 2, 2)], 0)
    eventually(lambda: status(node)["state"] == "degraded")
    node.run("pipeline", "seek", "p", "--partition", 0, "--to", 2)
    eventually(lambda: rows(node, "a") == db.rows("a") and status(node)["state"] == "running")
    node.run("pipeline", "pause", "p")
    kafka.send("shop.a", [db.change("a", 3, 3)], 0)
    node.run("pipeline", "seek", "p", "--to", "latest")
    assert status(node)["state"] == "paused"
    node.run("pipeline", "resume", "p")
    kafka.send("shop.a", [db.change("a", 4, 4)], 0)
    eventually(lambda: [row["id"] for row in node.rows("a")] == [1, 2, 4])


def test_an_old_backup_of_the_checkpoint_loses_nothing(cli, kafka, db):
    file = pipeline(cli, kafka.source())
    kafka.send("shop.all", [db.change(table, 1, 1) for table in "ab"], 0)
    once(cli, file)
    (raft,) = cli.cwd.rglob("raft.redb")
    backup = shutil.copy(raft, cli.cwd / "backup")
    # Large records push out those that are applied. Table b stays quiet.
    for key in range(2, 5):
        key, value = db.change("a", key, 1)
        kafka.send("shop.all", [(key, value | {"padding": " " * 900_000})] * 3, 0)
        once(cli, file)
    shutil.copy(backup, raft)
    cli.run("recover")
    assert errors(once(cli, file)) == {}
    assert (cli.rows("a"), events_applied(cli, "a")) == (db.rows("a"), 10)


def test_a_topic_of_invalid_records_stops_no_other(cli, kafka, db):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    kafka.send("shop.b", [(None, b"hello")], 0)
    assert "shop.b/0 offset 0" in cli.fails("pipeline", "run", "--once", "-f", pipeline(cli, kafka.source()))
    assert cli.rows("a") == db.rows("a")
    file = pipeline(cli, kafka.source(), defaults={"on_invalid": "quarantine"})
    once(cli, file)
    assert codes(status(cli)) == ["UNROUTED_RECORDS"]
    kafka.send("shop.b", [db.change("b", 1, 1)], 1)
    assert once(cli, file)["b"]["quarantined"] == 1
    assert cli.rows("b") == db.rows("b")


def test_misspelt_and_deleted_topics_warn_once(cli, kafka, db):
    kafka.send("shop.a", [db.change("a", 1, 1)], 0)
    topics = ["shop.[ab]", "shop.ordres"]
    once(cli, pipeline(cli, kafka.source(topics=topics)))
    other = type(kafka)()
    other.send("shop.b", [db.change("b", 1, 1)], 0)
    for _ in range(2):
        once(cli, pipeline(cli, other.source(topics=topics)))
    (misspelt,), (deleted,) = status(cli)["warnings"], cli.json("table", "describe", "a")["warnings"]
    assert "shop.ordres" in misspelt["message"] and "shop.a was deleted" in deleted["message"]
    assert [(warning["code"], warning["count"]) for warning in (misspelt, deleted)] == [("TOPIC_MISSING", 1)] * 2


def test_a_registry_outage_stays_reported_and_holds_back_one_topic(cli, kafka, db, background, eventually, free_port):
    kafka.send("shop.a", [(None, bytes([0, 0, 0, 0, 7, 2]))], 0)
    background(pipeline(cli, kafka.source(schema_registry=f"http://127.0.0.1:{free_port()}")))
    eventually(lambda: status(cli).get("error"))
    for key in range(12):
        kafka.send("shop.b", [db.change("b", key, 1)], 0)
        eventually(lambda: rows(cli, "b") == db.rows("b"))
        assert "UNAVAILABLE" in status(cli)["error"]
    assert by_table(status(cli)["tables"])["b"]["error"] is None
