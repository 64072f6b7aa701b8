"""What becomes of a statement whose client or node is killed, and of a day with late files."""

import subprocess

import pytest

ENDLESS = "SELECT count(*) AS n FROM big, range(100000) r WHERE hash(big.id, r.id) = 1"


def start(node, *arguments):
    return subprocess.Popen([node.binary, "sql", *arguments], env=node.env, stderr=subprocess.DEVNULL)


def states(node):
    return [job["state"] for job in node.json("job", "list") if job["kind"] == "statement"]


@pytest.mark.core
def test_only_a_statement_with_a_retry_id_outlives_its_client(start_cluster, eventually):
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"})
    meta, compute = cluster.nodes[0], cluster.start_compute("compute")
    meta.run("sql", "CREATE TABLE big AS SELECT id FROM range(260000); CREATE TABLE t (n BIGINT)")

    clients = [
        start(meta, f"INSERT INTO t {ENDLESS}"),
        start(meta, "--retry-id", "kept", f"CREATE TABLE u AS {ENDLESS}"),
    ]
    eventually(lambda: states(meta) == ["running"] * 2 and 'object="t"' in compute.log.read_text())
    for client in clients:
        client.kill()
        client.wait()
    eventually(lambda: sorted(states(meta)) == ["cancelled", "running"])
    meta.run("sql", "INSERT INTO t VALUES (1)")

    meta.run("job", "cancel", "kept")
    eventually(lambda: states(meta) == ["cancelled"] * 2)
    meta.run("sql", "CREATE TABLE u AS SELECT * FROM t")
    assert meta.rows("u") == [{"n": 1}]


def test_a_retry_skips_the_writes_that_have_succeeded(any_cli):
    script = "CREATE TABLE t (n INT); INSERT INTO t VALUES (1); INSERT INTO t SELECT n FROM later; DROP TABLE later"
    assert "TABLE_NOT_FOUND" in any_cli.fails("sql", "--retry-id", "night", script)
    any_cli.run("sql", "CREATE TABLE later AS SELECT 2 AS n")
    for _ in range(2):
        any_cli.run("sql", "--retry-id", "night", script)
    assert sorted(row["n"] for row in any_cli.json("read", "t")) == [1, 2]
    assert "BATCH_CONTENT_MISMATCH" in any_cli.fails("sql", "--retry-id", "night", f"USE other; {script}")


def test_a_retry_runs_a_write_again_whose_node_was_killed(serve, eventually):
    node = serve()
    node.run("sql", "CREATE TABLE big AS SELECT id FROM range(260000); CREATE TABLE t (n BIGINT)")
    arguments = "--retry-id", "night", f"INSERT INTO t {ENDLESS}"
    client = start(node, *arguments)
    eventually(lambda: states(node) == ["running"])
    for process in client, node.process:
        process.kill()
        process.wait()

    node = serve()
    node.run("sql", "CREATE OR REPLACE TABLE big (id BIGINT)")
    node.run("sql", *arguments)
    assert node.json("read", "t") == [{"n": 0}]


def test_a_changed_file_is_applied_again_only_with_a_sequence(any_cli):
    def load(table, **options):
        return any_cli.run("apply", table, "day", "--batch-id", "day", "--new-files", **options).stderr

    columns = "(id INT PRIMARY KEY, seq INT) TBLPROPERTIES ('tidegate.sequence_by' = 'seq')"
    any_cli.run("sql", f"CREATE TABLE keyed {columns}; CREATE TABLE log (id INT, seq INT)")
    any_cli.write("day/a.jsonl", [{"id": 1, "seq": 1}])
    load("keyed"), load("log")

    any_cli.write("day/a.jsonl", [{"id": 1, "seq": 2}])
    load("keyed")
    assert "a.jsonl: the file has changed" in load("log", code=1)
    any_cli.run("sql", "TRUNCATE TABLE log")
    load("log")
    assert any_cli.rows("keyed") == any_cli.json("read", "log") == [{"id": 1, "seq": 2}]
