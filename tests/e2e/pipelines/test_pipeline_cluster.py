"""Pipelines that nodes run."""

import json
import signal
from collections import Counter

import pytest
from pipeline_events import events_applied, pipeline, rows


@pytest.mark.core
def test_create_pause_resume_replace_and_drop_keep_secrets_out(cli, serve, kafka, db, eventually):
    log = "tidegate_pipeline=debug,tidegate_stream=debug,tidegate_source=debug"
    node = serve(env={"PASSWORD": "sesame", "TIDEGATE_LOG": log})
    source = kafka.source(properties={"sasl.password": "env:PASSWORD", "fetch.min.bytes": 1})
    file = pipeline(cli, source)
    file.write_text("# the password is sesame\n" + file.read_text())
    kafka.send("shop.a", db.workload(["a"], 9))
    node.run("pipeline", "create", "-f", file)
    eventually(lambda: rows(node, "a") == db.rows("a"))
    assert node.json("pipeline", "pause", "p")["state"] == "paused"
    kafka.send("shop.a", db.workload(["a"], 9))
    # Another pipeline shows that the paused one had time to read the records.
    node.run("pipeline", "run", "--once", "-f", pipeline(cli, source, [{"name": "witness"}], name="q"))
    assert (events_applied(node, "a"), events_applied(node, "witness")) == (10, 20)
    file = pipeline(cli, source, [{}, {"name": "added"}])
    assert "--replace" in node.fails("pipeline", "create", "-f", file, code=2)
    assert "already exists" in node.fails("pipeline", "run", "--once", "-f", file, code=2)
    node.run("pipeline", "create", "-f", file, "--replace")
    node.run("pipeline", "resume", "p")
    eventually(lambda: rows(node, "a") == rows(node, "added") == db.rows("a"))
    assert [(line["name"], line["state"]) for line in node.json("pipeline", "list")] == [("p", "running")]
    node.run("pipeline", "drop", "p")
    assert "NOT_FOUND" in node.fails("pipeline", "status", "p")
    assert sum(node.json("table", "describe", "a")["offsets"].values()) == 20
    assert "sources.directories" in node.fails("pipeline", "create", "-f", pipeline(cli, {"path": str(cli.cwd)}))
    node.process.terminate()
    assert node.process.wait() == 0
    for path in [node.log, *(cli.cwd / "node").rglob("*")]:
        assert path.is_dir() or b"sesame" not in path.read_bytes(), path


def test_six_pipelines_spread_over_three_nodes_and_stay_exact(cli, start_cluster, kafka, db, eventually):
    cluster, tables, sent = start_cluster(roles={2: "meta,coordinator"}), "abcdef", Counter()

    def ask(node, *command):
        done = node.run(*command, "-o", "json", code=None)
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def send():
        records = db.workload(tables, 24)
        sent.update(value["source"]["table"] for _, value in records)
        kafka.send("shop.all", records)

    def settle(*running):
        """Waits until these nodes run equal shares of the pipelines."""
        shares = {ids[node.endpoint]: len(tables) // len(running) for node in running}
        eventually(lambda: Counter(line["owner"] for line in ask(running[0], "pipeline", "list")) == shares)
        send()

    def check(node):
        for table in tables:
            eventually(lambda table=table: rows(node, table) == db.rows(table))
        assert {table: events_applied(node, table) for table in tables} == sent

    a, b, c = cluster.nodes
    ids = {member["endpoint"]: member["node_id"] for member in eventually(cluster.status)["nodes"]}
    send()
    for table in tables:
        file = pipeline(cli, kafka.source(), [{"match": table}], name=table, trigger={"interval": "500ms"})
        a.run("pipeline", "create", "-f", file)
    settle(a, b, c)
    # A suspended owner still believes that it owns its pipelines when it continues.
    a.process.send_signal(signal.SIGSTOP)
    settle(b, c)
    a.process.send_signal(signal.SIGCONT)
    settle(a, b, c)
    b.process.kill()
    b.process.wait()
    settle(a, c)
    check(a)
    b = cluster.start(1)
    settle(a, b, c)
    a.run("cluster", "drain", ids[c.endpoint])
    settle(a, b)
    c.process.kill()
    c.process.wait()
    c = cluster.start(2, "--roles", "meta,coordinator")
    settle(a, b, c)
    a.process.terminate()
    assert a.process.wait() == 0
    settle(b, c)
    check(b)
    history = [event for table in tables for event in b.json("pipeline", "events", table)]
    assert {event["node"] for event in history} == {None, *ids.values()}
    assert f"node {ids[b.endpoint]} stopped responding" in [event["message"] for event in history]


def test_a_bronze_silver_gold_chain_survives_kill_9(cli, serve, kafka, db, eventually):
    node = serve()
    kafka.send("shop.a", db.workload(["a"], 19))
    stages = {"bronze": kafka.source(), "silver": {"delta": "bronze"}, "gold": {"delta": "silver"}}
    for name, source in stages.items():
        table = {"name": name, "stored_as_scd_type": 2 if name == "gold" else 1}
        node.run("pipeline", "create", "-f", pipeline(cli, source, [table], name=name))
        eventually(lambda node=node, name=name: rows(node, name))
    for watched in stages:
        before = rows(node, watched)
        kafka.send("shop.a", db.workload(["a"], 19))
        eventually(lambda node=node, watched=watched, before=before: rows(node, watched) != before)
        node.process.kill()
        node.process.wait()
        node = serve()

    def current():
        return [{"id": row["id"], "v": row["v"]} for row in node.rows("gold") if row["__END_AT"] is None]

    eventually(lambda: current() == node.rows("silver") == node.rows("bronze") == db.rows("a"))
    assert events_applied(node, "bronze") == 80
    feed = node.json("changes", "silver", "--from", 1)
    written = [row for row in feed if row["_change_type"] in ("insert", "update_postimage")]
    history = [(row["id"], row["v"], row["__START_AT"]["_commit_version"]) for row in node.rows("gold")]
    assert sorted(history) == sorted((row["id"], row["v"], row["_commit_version"]) for row in written)


def test_workers_download_objects_themselves(cli, start_cluster, aws, s3, eventually):
    def note_downloads(request, forward):
        if request.method == "GET" and "Credential=worker/" in request.headers.get("Authorization", ""):
            downloaded.add(request.path)
        return forward()

    downloaded, aws.intercept = set(), note_downloads
    config = cli.write("node.yaml", "sources: {prefixes: ['s3://landing/in']}\ncluster: {bytes_per_worker: 16}\n")
    cluster = start_cluster("--config", config, voters=1, roles={0: "meta,coordinator"})
    cluster.start_worker("worker", env={"AWS_ACCESS_KEY_ID": "worker"})
    cluster.wait(workers=1)
    for n in range(4):
        s3.put_object(Key=f"in/a/{n}.csv", Body=f"id,v\n{n},{n}\n")
    [node] = cluster.nodes
    file = pipeline(cli, {"path": "s3://landing/in"}, [{"keys": ["id"], "sequence_by": "v"}])
    node.run("pipeline", "create", "-f", file)
    eventually(lambda: rows(node, "a") == [{"id": n, "v": n} for n in range(4)])
    assert downloaded == {f"/landing/in/a/{n}.csv" for n in range(4)}
