"""Pipelines that nodes run."""

import json
import signal

from pipeline_events import events_applied, pipeline, rows, status


def test_create_pause_resume_replace_and_drop_keep_secrets_out(cli, serve, kafka, db, eventually):
    node = serve(env={"PASSWORD": "sesame", "TIDEGATE_LOG": "tidegate_pipeline=debug"})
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


def test_the_owner_is_killed_and_a_suspended_owner_is_fenced(cli, serve, free_port, kafka, db, eventually):
    ports = [free_port() for _ in range(3)]
    peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)

    def start(port):
        return serve("--peers", peers, "--lake", cli.cwd / "lake", data=f"node-{port}", port=port)

    def members(node):
        done = node.run("cluster", "status", "-o", "json", code=None)
        return json.loads(done.stdout)["nodes"] if done.returncode == 0 else []

    def send_and_wait(node):
        kafka.send("shop.all", db.workload(["a", "b"], 18))
        eventually(lambda: all(rows(node, table) == db.rows(table) for table in "ab"))

    nodes = {node.endpoint: node for node in map(start, ports)}
    other = next(iter(nodes.values()))
    eventually(lambda: sum("voter" in member["roles"] for member in members(other)) == 3)
    endpoints = {member["node_id"]: member["endpoint"] for member in members(other)}
    other.run("pipeline", "create", "-f", pipeline(cli, kafka.source()))
    send_and_wait(other)
    for fault in [signal.SIGSTOP, signal.SIGKILL]:
        owner = nodes[endpoints[status(other)["owner"]]]
        other = next(node for node in nodes.values() if node is not owner)
        kafka.send("shop.all", db.workload(["a", "b"], 18))
        owner.process.send_signal(fault)
        send_and_wait(other)
        assert endpoints[status(other)["owner"]] != owner.endpoint
        owner.process.send_signal(signal.SIGCONT)
        send_and_wait(other)
    assert events_applied(other, "a") + events_applied(other, "b") == 140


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


def test_workers_download_objects_themselves(cli, serve, free_port, s3, eventually):
    port = free_port()
    config = cli.write("node.yaml", "sources: {prefixes: ['s3://landing/in']}\ncluster: {bytes_per_worker: 16}\n")
    shared = ("--config", config, "--peers", f"http://127.0.0.1:{port}", "--lake", cli.cwd / "lake")
    node = serve(*shared, "--roles", "meta,coordinator", port=port)
    serve(*shared, "--roles", "worker", data="worker")
    for n in range(4):
        s3.put_object(Key=f"in/a/{n}.csv", Body=f"id,v\n{n},{n}\n")
    file = pipeline(cli, {"path": "s3://landing/in"}, [{"keys": ["id"], "sequence_by": "v"}])
    node.run("pipeline", "create", "-f", file)
    eventually(lambda: rows(node, "a") == [{"id": n, "v": n} for n in range(4)])
    # Only a download creates this directory for so small a batch.
    assert (cli.cwd / "worker/work-spill").is_dir()
