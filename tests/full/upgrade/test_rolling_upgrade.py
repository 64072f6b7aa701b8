"""The rolling procedure of docs/upgrading.md, from the baseline to this binary. No batch fails or is doubled."""

import os
import subprocess
import sys
import tarfile

import pytest
from conftest import ROOT, Cli, Cluster
from postgres_server import Database, Server
from upgrade_rig import META, WORKERS, Load, Nodes, versions_by_batch

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
RELEASED_CLIENT = os.environ["TIDEGATE_TEST_BASELINE_SOURCE"] + "/crates/client/python/src"
CLIENT_PROGRAM = """
import sys, uuid, tidegate
assert tidegate.__file__.startswith(sys.argv[1])
name = "t_" + uuid.uuid4().hex
with tidegate.connect(sys.argv[2:]) as lake:
    lake.create_table({"name": name, "keys": ["id"], "sequence_by": "seq"})
    lake.apply(name, [{"id": key, "seq": 1} for key in range(5)])
    lake.start_optimize(name, full=True).wait()
    lake.erase(name, [1])
    lake.start_erase(name, where="id = 2").wait()
    assert sorted(lake.read(name, where="id < 4")["id"].to_pylist()) == [0, 3]
    assert lake.sql(f"SELECT count(*) AS n FROM {name}").to_pylist() == [{"n": 3}]
    lake.drop_table(name)
"""


@pytest.fixture
def db(tmp_path, cli):
    server = Server(tmp_path)
    yield Database(server, "shop", cli)
    server.close()


@pytest.fixture
def nodes(request, db, cli, free_port, serve, eventually):
    """A cluster of the baseline, which can reach `db`. The fixture's parameter gives some nodes other roles."""
    nodes = Nodes(cli, free_port, serve, eventually)
    nodes.roles |= getattr(request, "param", {})
    (cli.cwd / "landing").mkdir()
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()
    db.cli = nodes.client
    return nodes


def assert_not_finalized_because_of(nodes, name, reason):
    error = nodes.client.fails("cluster", "upgrade", code=2)
    assert f"node {nodes.listed()[name]['node_id']} {reason}" in error


def assert_jobs_work(client):
    job_id = client.json("optimize", "latest", "--full", "--no-wait")["job_id"]
    client.run("job", "wait", job_id)
    assert {job["job_id"]: job["state"] for job in client.json("job", "list")}[job_id] == "succeeded"


def assert_the_released_python_client_works(nodes):
    command = [sys.executable, "-c", CLIENT_PROGRAM, RELEASED_CLIENT, *nodes.peers]
    subprocess.run(command, env=nodes.client.env | {"PYTHONPATH": RELEASED_CLIENT}, check=True)


def roll_back_and_forward(nodes, load, binary):
    """The baseline continues from what the new release stored, and prevents finalizing meanwhile."""
    # The leader hands over when it stops, so the node that checks the others runs the new release.
    name = nodes.leader()
    nodes.stop(name)
    assert_not_finalized_because_of(nodes, name, "is unreachable")
    nodes.start(name, BASELINE)
    nodes.wait()
    load.advance()
    assert_not_finalized_because_of(nodes, name, "runs")

    others = [other for other in META if other != name]
    for other in others:
        nodes.client.run("cluster", "drain", nodes.listed()[other]["node_id"])
    nodes.eventually(lambda: nodes.name_of(nodes.client.json("pipeline", "status", "shop")["owner"]) == name)
    load.advance()
    # A drain ends with a restart.
    for other in others:
        nodes.stop(other)
        nodes.start(other, binary)
        nodes.eventually(lambda other=other: nodes.is_ready(other))
    nodes.wait()
    nodes.replace(name, binary)

    nodes.replace(WORKERS[0], BASELINE)
    load.advance()
    assert_not_finalized_because_of(nodes, WORKERS[0], "runs")
    nodes.replace(WORKERS[0], binary)


def assert_the_baseline_is_rejected(nodes, binary, latest):
    for name, directories in {META[0]: [None, "empty"], WORKERS[0]: [None]}.items():
        nodes.stop(name)
        for data in directories:
            log = nodes.rejection(name, BASELINE, data)
            assert "error[UNSUPPORTED]" in log and f"the cluster was upgraded to protocol {latest}" in log, log
        nodes.start(name, binary)
        nodes.wait()


def assert_exact(nodes, load, other_readers):
    def ordered(rows):
        return sorted((row["id"], row["seq"], row["batch"]) for row in rows)

    for table in load.TABLES:
        location = nodes.client.location(table)
        assert versions_by_batch(location) == {name: [done["version"]] for name, done in load.results[table].items()}
        for reader, rows in other_readers(location).items():
            assert ordered(rows) == ordered(load.expected_rows(table)), f"{table} in {reader}"
    nodes.client.run("verify", "latest", "--index")

    mirrored = ["accounts", "ledger", "notes"]
    nodes.eventually(lambda: not any(map(load.db.differences, mirrored)))
    for reader, rows in other_readers(nodes.client.location("shop.accounts")).items():
        found = [f"{row['id']}|{row['balance']}" for row in sorted(rows, key=lambda row: row["id"])]
        assert found == load.db.sql("SELECT * FROM accounts ORDER BY id").splitlines(), reader
    assert load.db.recopies() == {}, "the mirror lost its position"
    assert len(load.db.slots()) == 1


@pytest.mark.parametrize("order", ["documented", "reversed"])
def test_a_rolling_upgrade_under_load(order, binary, nodes, db, other_readers):
    """In the documented order, old coordinators use new workers. In reverse, a new leader has old peers and workers."""
    client, first = nodes.client, nodes.status()["protocol"]
    load = Load(nodes, db, clients=[BASELINE, binary])
    load.create_tables()
    with load.running():
        load.advance()
        leader = nodes.leader()
        names = [*WORKERS, *(name for name in META if name != leader), leader]
        for name in names if order == "documented" else reversed(names):
            nodes.replace(name, binary)
            load.advance()
            assert_jobs_work(client)
            assert_the_released_python_client_works(nodes)

        [latest] = set(nodes.protocols().values())
        assert latest > first, "the baseline must have an older protocol than the binary under test"
        assert f"every node supports protocol {latest}" in client.run("cluster", "status").stdout
        roll_back_and_forward(nodes, load, binary)
        assert nodes.status()["protocol"] == first

        assert client.json("cluster", "upgrade") == {"previous_protocol": first, "protocol": latest}
        load.advance()
        assert [nodes.running[name].json("cluster", "status")["protocol"] for name in META] == [latest] * len(META)
        assert_jobs_work(client)
        assert_the_released_python_client_works(nodes)
        assert_the_baseline_is_rejected(nodes, binary, latest)
        load.advance()
    assert_exact(nodes, load, other_readers)


def apply_export(client, key, column, **options):
    """Applies a CSV file whose `note` has a NULL marker, and whose last column has this name."""
    path = client.write(f"export-{key}.csv", f"id,seq,note,{column}\n{key},1,\\N,x\n")
    return client.run("apply", "exports", path, **options)


def accept_two_stops(client):
    """The table `exports` stops twice, and continues each time because its operator accepts the cause."""
    client.create({"name": "exports", "keys": ["id"], "sequence_by": "seq"})
    for key, column, code in (1, "city", "NULL_AS_TEXT"), (2, "town", "COLUMN_SPLIT"):
        assert code in apply_export(client, key, column, code=1).stderr
        client.run("table", "acknowledge", "exports", "--code", code)
        apply_export(client, key, column)


def halt_remedy(client):
    """The remedy of the mirrored table `audit`, if it has failed."""
    states = client.json("pipeline", "status", "shop")["source_tables"]
    return next((row["remedy"] for row in states if (row["table"], row["state"]) == ("shop.audit", "failed")), None)


@pytest.mark.parametrize("nodes", [{WORKERS[1]: "coordinator,worker"}], ids=["compute node"], indirect=True)
def test_a_halted_table_stays_halted_and_the_others_continue(binary, nodes, db, eventually, other_readers):
    client, recopy = nodes.client, "pipeline recopy shop --table shop.audit"
    db.sql("CREATE TABLE audit (id int PRIMARY KEY); INSERT INTO audit VALUES (1), (2)")
    load = Load(nodes, db, clients=[BASELINE, binary])
    load.create_tables(
        "[{match: public.*, name: 'shop.{table}'}, {match: public.audit, name: shop.audit, on_truncate: fail}]"
    )
    released_client = Cli(BASELINE, client.cwd, TIDEGATE_ENDPOINT=client.env["TIDEGATE_ENDPOINT"])
    accept_two_stops(released_client)
    eventually(lambda: not db.differences("audit"))
    db.sql("TRUNCATE audit; INSERT INTO audit VALUES (3)")
    eventually(lambda: halt_remedy(client))
    compute_id = nodes.listed()[WORKERS[1]]["node_id"]

    def assert_only_the_halted_table_is_stopped(key):
        db.sql(f"INSERT INTO audit VALUES ({key})")
        load.advance()
        apply_export(client, key, "town")
        assert recopy in eventually(lambda: halt_remedy(client))
        assert client.rows("shop.audit") == [{"id": 1}, {"id": 2}]

    with load.running():
        assert_only_the_halted_table_is_stopped(10)
        leader = nodes.leader()
        for key, name in enumerate([*WORKERS, *(name for name in META if name != leader), leader], 11):
            nodes.replace(name, binary)
            assert_only_the_halted_table_is_stopped(key)
        client.run("cluster", "upgrade")
        assert_only_the_halted_table_is_stopped(20)

    assert_exact(nodes, load, other_readers)
    compute = nodes.listed()[WORKERS[1]]
    assert (compute["node_id"], compute["roles"]) == (compute_id, ["coordinator", "worker"])
    assert [row["id"] for row in client.rows("exports")] == [1, 2, *range(10, 16), 20]
    # The acceptance of a rename covered only that rename.
    assert "COLUMN_SPLIT" in apply_export(client, 21, "place", code=1).stderr
    client.run(*recopy.split())
    eventually(lambda: not db.differences("audit"))


def test_a_new_node_waits_until_the_released_cluster_has_its_latest_protocol(binary, cli, serve, eventually):
    with tarfile.open(ROOT / "tests/e2e/released/format-1/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    # The stored membership fixes the ports.
    cluster = Cluster(serve, eventually, [17431, 17432, 17433], [], {})
    cli.binary = BASELINE
    for number, port in enumerate(cluster.ports):
        options = ["--config", f"cluster/node{number}.json", "--lake", "cluster/lake"]
        cluster.nodes[number] = serve(*options, data=f"cluster/node{number}", port=port)
    cluster.wait(workers=3)
    eventually(lambda: cluster.status()["protocol"] == 11)

    cli.binary = binary
    checker = Cli(binary, cli.cwd, TIDEGATE_ENDPOINT=cluster.nodes[0].endpoint)
    [finding] = checker.json("upgrade", "--check")["findings"]
    assert (finding["effect"], finding["subject"]) == ("refuses", "the cluster")
    worker = cluster.start_worker("worker", lake="cluster/lake", wait=False)
    eventually(lambda: "run `tidegate cluster upgrade` on that node" in worker.log.read_text())
    assert len(cluster.status()["nodes"]) == 3
    cluster.nodes[0].run("cluster", "upgrade")
    cluster.wait(workers=4)
    assert checker.json("upgrade", "--check") == {"findings": []}
