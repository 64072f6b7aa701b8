"""Compute nodes join and leave like workers, and lose nothing when they fail."""

import json
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidegate
from pyarrow import flight
from recovery_support import stop

ROWS = 260_000
# Its hashes keep a node busy for long enough to be interrupted.
SLOW_COUNT = "SELECT count(*) AS n FROM big WHERE sha2(repeat(CAST(id AS STRING), 20), 256) > ''"


@pytest.fixture
def cluster(start_cluster, cli):
    sources = {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd / "landing")}
    return start_cluster(voters=1, roles={0: "meta,coordinator"}, env=sources)


def sql(cluster, text):
    with tidegate.connect(cluster.nodes[0].endpoint) as lake:
        return lake.sql(text).to_pylist()


def writer_among(nodes):
    """The node that has begun to write the table `counts`."""
    return next((node for node in nodes if 'object="counts"' in node.log.read_text()), None)


@pytest.mark.core
def test_a_compute_node_never_votes_and_returns_under_its_id(cluster, eventually):
    meta = cluster.nodes[0]
    node = cluster.start_compute("compute")
    [node_id] = cluster.compute_nodes().values()
    assert "never votes" in meta.fails("cluster", "add", node_id, node.endpoint, code=None)
    assert "still running" in meta.fails("cluster", "remove", node_id, code=None)

    meta.run("cluster", "drain", node_id, "--wait")
    stop(node)
    eventually(lambda: len(cluster.status()["nodes"]) == 1)
    sql(cluster, "CREATE TABLE t AS SELECT 1 AS id")
    node = cluster.start_compute("compute", port=node.port)
    assert cluster.compute_nodes() == {node.endpoint: node_id}
    assert eventually(lambda: node.run("sql", "SELECT id FROM t", "-o", "csv", code=None).stdout) == "id\n1\n"


@pytest.mark.core
def test_a_node_cannot_gain_or_lose_its_vote_by_its_roles(cluster, eventually):
    node = cluster.start_compute("compute")
    eventually(lambda: node.run("sql", "SELECT 1", code=None).returncode == 0)
    stop(node)
    node = cluster.start_worker("compute", roles="meta,coordinator,worker", port=node.port, wait=False)
    assert node.process.wait(60) != 0
    assert "belongs to a compute node" in node.log.read_text()

    stop(cluster.nodes[0])
    node = cluster.start(0, "--roles", "coordinator,worker", wait=False)
    assert node.process.wait(60) != 0
    assert "belongs to a metadata node" in node.log.read_text()


def test_unread_results_block_nobody_and_delay_a_drain(cluster, eventually):
    meta, node = cluster.nodes[0], cluster.start_compute("compute")
    sql(cluster, f"CREATE TABLE big AS SELECT id FROM range({ROWS})")
    ticket = flight.Ticket(json.dumps({"sql": "SELECT id, repeat(CAST(id AS STRING), 60) FROM big"}))
    address, options = meta.endpoint.replace("http", "grpc"), [("grpc.use_local_subchannel_pool", 1)]
    readers = [flight.connect(address, generic_options=options).do_get(ticket) for _ in range(10)]
    first = readers[0].read_chunk().data.num_rows
    assert sql(cluster, "SELECT count(*) AS n FROM big WHERE id % 2 = 0") == [{"n": ROWS // 2}]

    def running():
        return next(own.get("jobs") for own in cluster.status()["nodes"] if own["endpoint"] == node.endpoint)

    eventually(lambda: running() == len(readers))
    for reader in readers[1:]:
        reader.cancel()
    meta.run("cluster", "drain", cluster.compute_nodes()[node.endpoint])
    assert first + readers[0].read_all().num_rows == ROWS
    eventually(lambda: running() == 0)


def test_a_view_that_begins_to_read_a_path_moves_to_the_leader(cluster, cli, eventually):
    cluster.start_compute("compute")
    cli.write("landing/rates.csv", "rate\n100\n")
    rates = f"read_files('{cli.cwd / 'landing/rates.csv'}')"
    sql(
        cluster,
        f"""CREATE TABLE t AS SELECT 1 AS n; CREATE VIEW priced AS SELECT n FROM t;
        CREATE MATERIALIZED VIEW total TRIGGER ON UPDATE AS SELECT sum(n) AS n FROM priced;
        CREATE OR REPLACE VIEW priced AS SELECT n * rate AS n FROM t, {rates}""",
    )
    eventually(lambda: sql(cluster, "SELECT n FROM total") == [{"n": 100}])


def test_slow_views_leave_room_for_a_quick_one(serve, eventually):
    lake = tidegate.connect(serve().endpoint)
    lake.sql("CREATE TABLE a (n BIGINT); CREATE TABLE q (n INT)")
    endless = "SELECT count(*) AS n FROM a, range(1000) r WHERE sha2(concat(n, id), 256) < '0'"
    # They outnumber the places for slow and for quick refreshes together.
    for number in range(2 * max(os.process_cpu_count(), 2)):
        lake.sql(f"CREATE MATERIALIZED VIEW slow_{number} TRIGGER ON UPDATE AS {endless}")
    lake.sql("CREATE MATERIALIZED VIEW quick TRIGGER ON UPDATE AS SELECT count(*) AS n FROM q")
    lake.sql("INSERT INTO a SELECT id FROM range(1000000)")
    for count in range(1, 4):
        lake.sql("INSERT INTO q VALUES (1)")
        eventually(lambda count=count: lake.sql("SELECT n FROM quick").to_pylist() == [{"n": count}])
    assert lake.sql("SELECT max(version) AS v FROM (DESCRIBE HISTORY slow_0)").to_pylist() == [{"v": 0}]


@pytest.mark.parametrize(
    ("write", "fault"),
    [
        pytest.param("INSERT INTO counts", signal.SIGKILL, marks=pytest.mark.core),
        ("INSERT INTO counts", signal.SIGSTOP),
        ("CREATE TABLE counts AS", signal.SIGKILL),
        ("CREATE TABLE counts AS", signal.SIGSTOP),
    ],
)
def test_a_write_commits_once_when_its_node_fails(cluster, eventually, fault, write):
    nodes = [cluster.start_compute(name) for name in ("first", "second")]
    sql(cluster, f"CREATE TABLE big AS SELECT id FROM range({ROWS}); CREATE TABLE other (id INT)")
    if write.startswith("INSERT"):
        sql(cluster, "CREATE TABLE counts (n BIGINT)")
    with ThreadPoolExecutor() as threads:
        running = threads.submit(sql, cluster, f"{write} {SLOW_COUNT}")
        victim = eventually(lambda: writer_among(nodes))
        victim.process.send_signal(fault)
        sql(cluster, "INSERT INTO other VALUES (1)")
        assert running.result()[0]["num_inserted_rows"] == 1
    assert "a compute node failed during a statement" in cluster.nodes[0].log.read_text()
    assert sql(cluster, "SELECT n FROM counts") == [{"n": ROWS}]

    # A node that wakes up must not commit what it was given, even if the table no longer knows the batch.
    if fault == signal.SIGSTOP:
        sql(cluster, "DROP TABLE counts; CREATE TABLE counts (n BIGINT)")
        victim.process.send_signal(signal.SIGCONT)
        eventually(lambda: victim.endpoint in cluster.compute_nodes())
        stop(victim)
        assert sql(cluster, "SELECT n FROM counts") == []


def test_a_repeated_create_table_as_returns_its_first_result(serve):
    client = flight.connect(serve().endpoint.replace("http", "grpc"))
    ticket = {"sql": "CREATE TABLE t AS SELECT id FROM range(3)", "id": "first"}
    results = [client.do_get(flight.Ticket(json.dumps(ticket))).read_all().to_pylist() for _ in range(2)]
    assert results[0] == results[1]
    with pytest.raises(Exception, match="already exists"):
        client.do_get(flight.Ticket(json.dumps(ticket | {"id": "second"}))).read_all()


def test_views_stay_exact_while_their_nodes_fail(cluster, eventually):
    nodes = [cluster.start_compute(name) for name in ("first", "second", "third")]
    views = {
        "totals": "SELECT sum(n) AS total FROM t",
        "counts": "SELECT count(*) AS items FROM t",
        "drift": "SELECT total - items - (SELECT sum(n - 1) FROM t) AS drift FROM totals, counts",
        "largest": "SELECT max(n) AS n FROM t",
    }
    sql(cluster, "CREATE TABLE t AS SELECT 0 AS n")
    for name, query in views.items():
        sql(cluster, f"CREATE MATERIALIZED VIEW {name} TRIGGER ON UPDATE AS {query}")
    faults = {3: (0, signal.SIGSTOP), 6: (1, signal.SIGKILL), 9: (0, signal.SIGCONT)}
    for n in range(1, 13):
        sql(cluster, f"INSERT INTO t VALUES ({n})")
        if n in faults:
            nodes[faults[n][0]].process.send_signal(faults[n][1])
        else:
            expected = [{"total": n * (n + 1) // 2, "n": n}]
            eventually(lambda expected=expected: sql(cluster, "SELECT total, n FROM totals, largest") == expected)
    # The view is zero only if all its inputs are from one version of the table.
    assert sql(cluster, "SELECT DISTINCT drift FROM table_changes('drift', 0)") == [{"drift": 0}]


def test_a_pipeline_moves_only_to_a_node_with_its_secrets(cluster, cli, eventually):
    secret = {"MASK_SECRET": "a secret of enough length for a mask"}
    stop(cluster.nodes[0])
    cluster.env |= secret
    meta = cluster.start(0, "--roles", "meta,coordinator,worker")
    lacking = cluster.start_compute("lacking", env={"MASK_SECRET": ""})
    cli.write("landing/people/1.jsonl", [{"id": 1, "seq": 1, "email": "a@example.com"}])
    mask = {"mask": {"email": "hash"}, "mask_secret": "env:MASK_SECRET"}
    table = {"name": "people", "keys": ["id"], "sequence_by": "seq"} | mask
    file = {"name": "people", "source": {"path": str(cli.cwd / "landing/people")}, "tables": [table]}
    meta.run("pipeline", "create", "-f", cli.write("pipeline.json", json.dumps(file)))

    def owner():
        return meta.json("pipeline", "status", "people")["owner"]

    assert eventually(owner) == cluster.status()["leader_node_id"]
    assert "it lacks the secret env:MASK_SECRET" in meta.log.read_text()
    complete = cluster.start_compute("complete")
    eventually(lambda: owner() == cluster.compute_nodes()[complete.endpoint])
    cli.write("landing/people/2.jsonl", [{"id": 2, "seq": 1, "email": "b@example.com"}])
    read = ["read", "people", "--columns", "id", "--order", "-o", "csv"]
    eventually(lambda: meta.run(*read, code=None).stdout == "id\n1\n2\n")
    assert lacking.process.poll() is None


def test_a_compute_node_and_its_flow_continue_after_a_restore_of_the_metadata(cluster, cli, eventually):
    def restart(*directories):
        """Stops both nodes, copies the first directory over the second, and starts them."""
        stop(cluster.nodes[0], node)
        shutil.rmtree(cli.cwd / directories[1], ignore_errors=True)
        shutil.copytree(*(cli.cwd / name for name in directories))
        cluster.start(0, "--roles", "meta,coordinator")
        return cluster.start_compute("compute", port=node.port)

    def load(key):
        eventually(lambda: not node.run("sql", f"INSERT INTO bronze VALUES ({key})", code=None).returncode)
        eventually(lambda: len(sql(cluster, "SELECT id FROM silver")) == key)

    def state():
        return [own["state"] for own in cluster.nodes[0].json("pipeline", "list")]

    node = cluster.start_compute("compute")
    sql(
        cluster,
        "CREATE TABLE bronze (id INT); CREATE STREAMING TABLE silver TRIGGER ON UPDATE AS SELECT * FROM STREAM bronze",
    )
    load(1)
    running = state()
    node = restart("node0", "backup")
    for key in 2, 3, 4:
        load(key)
    node = restart("backup", "node0")
    cluster.nodes[0].run("recover")
    eventually(lambda: state() == running, seconds=40)
    sql(cluster, f"CREATE TABLE big AS SELECT id FROM range({ROWS})")
    load(5)
    assert node.json("sql", "SELECT count(*) AS n FROM big") == [{"n": ROWS}]
