"""The rolling procedure of docs/upgrading.md, from the baseline to this binary. No batch fails or is doubled."""

import os

import pytest
from postgres_server import Database, Server
from upgrade_rig import META, WORKERS, Load, Nodes, versions_by_batch

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
JOBS_PROTOCOL = 6
MASKS_PROTOCOL = 8


@pytest.fixture
def db(tmp_path, cli):
    server = Server(tmp_path)
    yield Database(server, "shop", cli)
    server.close()


@pytest.fixture
def nodes(db, cli, free_port, serve, eventually):
    """A cluster of the baseline, which can reach `db`."""
    nodes = Nodes(cli, free_port, serve, eventually)
    (cli.cwd / "landing").mkdir()
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()
    db.cli = nodes.client
    return nodes


def assert_not_finalized_because_of(nodes, name, reason):
    error = nodes.client.fails("cluster", "upgrade", code=2)
    assert f"node {nodes.listed()[name]['node_id']} {reason}" in error


def assert_jobs_need_an_upgrade(client):
    for command in (["job", "list"], ["optimize", "latest", "--no-wait"]):
        error = client.run(*command, code=None).stderr
        assert "error[UNSUPPORTED]" in error and "cluster protocol 6" in error and "tidegate cluster upgrade" in error
    client.run("optimize", "latest")


def assert_jobs_work(client):
    job_id = client.json("optimize", "latest", "--full", "--no-wait")["job_id"]
    client.run("job", "wait", job_id)
    assert {job["job_id"]: job["state"] for job in client.json("job", "list")}[job_id] == "succeeded"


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
            if first >= JOBS_PROTOCOL:
                assert_jobs_work(client)

        [latest] = set(nodes.protocols().values())
        assert latest > first, "the baseline must have an older protocol than the binary under test"
        assert f"every node supports protocol {latest}" in client.run("cluster", "status").stdout
        if first < JOBS_PROTOCOL:
            assert_jobs_need_an_upgrade(client)
        roll_back_and_forward(nodes, load, binary)
        assert nodes.status()["protocol"] == first

        assert client.json("cluster", "upgrade") == {"previous_protocol": first, "protocol": latest}
        load.advance()
        assert [nodes.running[name].json("cluster", "status")["protocol"] for name in META] == [latest] * len(META)
        assert_jobs_work(client)
        assert_the_baseline_is_rejected(nodes, binary, latest)
        load.advance()
    assert_exact(nodes, load, other_readers)


def test_older_workers_get_no_batches_with_hidden_columns(binary, nodes):
    if nodes.status()["protocol"] != MASKS_PROTOCOL:
        pytest.skip("the baseline must have masks, and no guard")
    client = nodes.client
    for name in META:
        nodes.replace(name, binary)
    rule = {"name": "positive", "expect": "id > 0", "on_violation": "quarantine"}
    hidden = {"mask": {"email": "null"}, "except_column_list": ["ssn"]}
    client.create({"name": "people", "mode": "append", "expectations": [rule]} | hidden)
    client.apply("people", [{"id": key, "email": "secret", "ssn": "secret"} for key in range(2000)])
    [reject] = client.json("rejects", "people")
    assert "secret" not in str(reject)
    for name in WORKERS:
        nodes.replace(name, binary)
    client.run("cluster", "upgrade")
    assert "HIDDEN_VALUES_STORED" in str(client.apply("people", [{"id": 2000}])["warnings"])
