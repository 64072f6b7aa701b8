"""After `tidegate erase`, no file has a key or its values, and the key stays erased."""

import itertools
import json
import random
import re
import subprocess
import threading
from pathlib import Path

import iceberg_readers
import pytest
import tidegate
from erasure_rig import KINDS, People, codes, files_below, holders, objects_of
from support.sample_seed import SEED


def plain(cli, **fields):
    schema = [{"name": name, "type": kind} for name, kind in [("id", "long"), ("seq", "long"), ("owner", "string")]]
    cli.create({"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq"} | fields)
    cli.apply("t", [{"id": key, "seq": 5, "owner": f"owner-{key % 2}"} for key in range(4)])


def ids(cli, table="t"):
    return [row["id"] for row in cli.rows(table)]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", KINDS)
def test_no_file_has_an_erased_person_after_replays_and_a_restore(cli, kind, other_readers):
    people = People(cli, kind).load()
    expected, before = people.others(), cli.json("table", "describe", kind)["version"]
    found = holders(people.markers, files_below(cli.cwd / "data"))
    places = [".parquet"] if kind == "append" else [".parquet", "_delta_log", "raft"]
    assert [place for place in places if any(place in name for name in found)] == places

    cost = cli.json("erase", kind, *people.selection(), "--dry-run")
    assert (cost["versions_lost"], cost["rows_deleted"]) == ([0, before], len(people.rows()) - len(expected))
    receipt = cli.json("erase", kind, *people.selection())
    assert (receipt["rows_deleted"], receipt["files_rewritten"]) == (cost["rows_deleted"], cost["files_rewritten"])
    assert holders(people.markers, [*files_below(cli.cwd / "data"), ("receipt", json.dumps(receipt).encode())]) == []
    assert json.loads(Path(receipt["receipt"]).read_text())["hashes"] == receipt["hashes"] != []
    assert people.rows() == expected
    location = cli.location(kind)
    readers = other_readers(location, polars=kind != "mapped")
    if "iceberg" in KINDS[kind]:
        readers["PyIceberg"] = iceberg_readers.pyiceberg_rows(location).to_pylist()
    for reader, rows in readers.items():
        assert sorted(row["note"] for row in rows) == sorted(row["note"] for row in expected), reader

    assert "EXPIRED" in cli.fails("restore", kind, "--version", before)
    people.replay(first_version=20)
    cli.run("restore", kind, "--version", receipt["oldest_version"])
    people.replay(first_version=40)
    assert holders(people.markers, files_below(cli.cwd / "data")) == []
    assert cli.json("verify", kind, "--erased")["findings"] == cli.json("verify", kind, "--index")["differences"] == []
    assert kind == "snapshot" or people.rows() == expected


@pytest.mark.core
def test_a_newer_event_is_a_new_record_unless_the_key_is_blocked(any_cli):
    cli = any_cli
    plain(cli, apply_as_deletes="owner IS NULL")
    cli.run("erase", "t", "--key", 0, "--key", 1)
    cli.run("erase", "t", "--key", '{"id": 2}', "--block")
    late = cli.apply("t", [{"id": 0, "seq": 5, "owner": "a"}, {"id": 1, "seq": 9}])
    assert (late["ignored"], ids(cli)) == (2, [3])
    newer = cli.apply("t", [{"id": key, "seq": 6, "owner": "a"} for key in range(3)])
    assert (codes(newer), ids(cli)) == (["ERASED_KEY_IN_SOURCE", "ERASED_KEY_RETURNED"], [0, 3])
    cli.run("sql", "INSERT INTO t VALUES (1, 1, 'b'), (2, 1, 'b')")
    assert ids(cli) == [0, 1, 3]
    assert cli.json("verify", "t", "--erased")["keys"] == 1


def test_a_condition_selects_keys_and_the_deleted_rows_of_other_keys(cli):
    plain(cli)
    cli.apply("t", [{"id": 1, "seq": 6, "owner": "owner-0"}])
    assert cli.json("erase", "t", "--where", "owner = 'owner-1'", code=1)["keys"] == 1
    assert (ids(cli), holders(["owner-1"], files_below(cli.cwd / "data"))) == ([0, 1, 2], [])


@pytest.mark.core
def test_only_files_with_the_key_are_rewritten_and_a_repetition_changes_nothing(cli):
    plain(cli, maintenance="manual")
    cli.apply("t", [{"id": 9, "seq": 1}])
    kept = cli.json("explain", "t", "--key", 9)["file"]
    first = cli.json("erase", "t", "--key", 1)
    assert (first["files_rewritten"], cli.json("explain", "t", "--key", 9)["file"]) == (1, kept)
    again = cli.json("erase", "t", "--key", 1)
    assert (again["oldest_version"], again["hashes"], again["receipt"]) == (
        first["oldest_version"],
        first["hashes"],
        None,
    )


def test_the_search_finds_a_copy_that_came_back(cli):
    plain(cli)
    [file] = Path(cli.location("t")).glob("*.parquet")
    content = file.read_bytes()
    cli.run("erase", "t", "--key", 1)
    file.write_bytes(content)
    assert file.name in cli.fails("verify", "t", "--erased", code=None)
    assert file.name in cli.fails("erase", "t", "--key", 99, code=None)
    cli.run("erase", "t", "--key", 1)
    assert not file.exists()


def test_the_unfinished_file_of_a_killed_node_is_deleted_from_a_shared_directory(start_cluster):
    cli = start_cluster().nodes[0]
    plain(cli)
    [file] = Path(cli.location("t")).glob("*.parquet")
    file.with_name(".tidegate-tmp-1").write_bytes(file.read_bytes())
    cli.run("erase", "t", "--key", 1, "--key", 3)
    assert holders(["owner-1"], files_below(file.parent)) == []


def test_a_bad_request_changes_nothing(cli):
    plain(cli)
    for arguments, message in [
        (["--key", "secret"], "key 1: invalid key"),
        (["--where", "missing = 1"], "missing"),
        (["--keys", cli.write("empty", "")], "expected keys or a condition"),
        (["--keys", cli.write("broken", '1\n{"id": ')], "line 2"),
    ]:
        error = cli.fails("erase", "t", *arguments, code=None)
        assert message in error and "secret" not in error
    assert cli.json("table", "describe", "t")["version"] == 1


def consumer(cli):
    file = {"name": "p", "source": {"delta": "t"}, "trigger": {"interval": "100ms"}, "tables": [{"name": "silver"}]}
    return cli.write("p.yaml", json.dumps(file))


def test_a_consumer_reads_the_delete_before_its_versions_are_lost(cli):
    plain(cli)
    run = ["pipeline", "run", "-f", consumer(cli), "--once"]
    cli.run(*run)
    cli.run("sql", "CREATE MATERIALIZED VIEW owners AS SELECT DISTINCT owner FROM t")
    downstream = cli.json("erase", "t", "--key", 1, "--dry-run")["downstream"]
    assert [(own["table"], own["pipeline"]) for own in downstream] == [("silver", "p"), ("owners", None)]
    assert "CONSUMER_BEHIND" in cli.fails("erase", "t", "--key", 1)
    assert "CORRUPT" in cli.fails("verify", "t", "--erased", code=None)
    assert "NOT_FOUND" in cli.fails("erase", "t", "--key", 99, "--require-match", code=None)
    cli.run(*run)
    assert cli.json("erase", "t", "--key", 1, code=1)["rows_deleted"] == 1
    cli.apply("t", [{"id": 7, "seq": 9}])
    cli.run(*run)
    assert ids(cli, "silver") == [0, 2, 3, 7]

    assert cli.json("erase", "t", "--key", 2, "--force", code=1)["downstream"][0]["is_behind"]
    assert "EXPIRED" in cli.run(*run, "-o", "json", code=1).stdout


def test_a_pipeline_does_not_store_the_value_at_which_its_transform_fails(cli):
    plain(cli)
    table = {"name": "silver", "sequence_by": "seq", "transform": "SELECT *, CAST(owner AS int) n FROM source"}
    file = cli.write("p.yaml", json.dumps({"name": "p", "source": {"delta": "t"}, "tables": [table]}))
    assert "cannot cast '…' to int" in cli.fails("pipeline", "run", "-f", file, "--once")
    cli.run("erase", "t", "--where", "true")
    assert holders(["owner-"], files_below(cli.cwd / "data")) == []


def test_a_node_does_not_log_the_value_at_which_a_statement_fails(serve):
    node = serve()
    node.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    node.apply("t", [{"id": 1, "seq": 1, "name": "Ann Marker", "phone": 4915112345678, "n": 0}])
    node.run("sql", "CREATE TABLE copy (id bigint PRIMARY KEY, n int)")
    for column, value in (("name", "Ann Marker"), ("phone", "4915112345678")):
        assert value in node.fails("sql", f"INSERT INTO copy SELECT id, CAST({column} AS int) FROM t")
        (log,) = node.cwd.glob("node-*.log")
        assert value not in log.read_text()
    assert log.read_text().count("batch failed") == 2


def test_a_python_erasure_waits_for_a_running_pipeline(serve, eventually):
    node = serve()
    plain(node)
    node.run("pipeline", "create", "-f", consumer(node))
    eventually(lambda: node.run("read", "silver", "-o", "json", code=None).stdout.count("owner-") == 4)
    with tidegate.connect(node.endpoint) as lake:
        assert lake.erase("t", where="owner = 'owner-1'", dry_run=True)["keys"] == 2
        receipt = lake.erase("t", [{"id": 0}], where="owner = 'owner-1'", allow_remains=True)
        assert (receipt["rows_deleted"], [job.kind for job in lake.jobs()]) == (3, ["erase"])
    assert ids(node, "silver") == [2]
    node.run("erase", "silver", "--key", 0, "--key", 1, "--key", 3)
    assert holders(["owner-1"], files_below(node.cwd / "node")) == []


@pytest.mark.sampled(4)
@pytest.mark.parametrize("first_kill", range(1, 5))
def test_an_erasure_that_is_killed_at_any_write_is_completed_by_its_repetition(cli, aws, first_kill):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/root"
    people = People(cli, "iceberg").load()
    expected, command = people.others(), [cli.binary, "erase", "iceberg", *people.selection()]
    kills = 0
    for allowed in range(first_kill, 1000, 2):
        writes, running = iter(range(1, 1 << 30)), []

        def intercept(request, forward, allowed=allowed, writes=writes, running=running):
            response = forward()
            if request.method not in ("GET", "HEAD") and next(writes) == allowed:
                running[0].kill()
            return response

        aws.intercept = intercept
        with subprocess.Popen(command, cwd=cli.cwd, env=cli.env, stdout=subprocess.DEVNULL) as process:
            running.append(process)
        assert process.returncode in (0, -9)
        if process.returncode == 0:
            break
        kills += 1
    assert kills >= 3
    assert holders(people.markers, [*objects_of(aws.bucket), *files_below(cli.cwd / "data")]) == []
    assert (people.rows(), cli.json("verify", "iceberg", "--index")["differences"]) == (expected, [])


@pytest.mark.background_work
def test_a_cluster_erases_under_batches_and_an_offline_node_cleans_up_when_it_returns(aws, start_cluster, eventually):
    lake = "s3://lake/root"
    cluster = start_cluster(env={"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1KiB"}, lake=lake)
    cluster.start_worker("worker", lake=lake)
    cluster.wait(workers=4)
    cli = cluster.nodes[0]
    tables = [People(cli, kind).load() for kind in ("history", "iceberg")]
    expected, markers = [own.others() for own in tables], [marker for own in tables for marker in own.markers]
    directories = [cli.cwd / name for name in ("node0", "node1", "worker", "node2")]
    assert all(holders(markers, files_below(directory)) for directory in directories if "node" in directory.name)

    stop, applied = threading.Event(), []

    def write():
        # Each batch adds files to scan, so a slow machine must not get more of them.
        while not stop.is_set() and len(applied) < 10:
            applied.append(cli.apply("history", [{"id": f"new-{len(applied)}", "seq": 9}]))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for people in tables:
            assert cli.json("erase", people.kind, *people.selection())["nodes_pending"] == []
    finally:
        stop.set()
        writer.join()
    last = People(cli, "plain").load()
    markers += last.markers
    eventually(lambda: holders(markers, files_below(directories[3])))
    cluster.nodes[2].process.kill()
    assert len(cli.json("erase", "plain", *last.selection())["nodes_pending"]) == 1
    logs = [(log.name, log.read_bytes()) for log in cli.cwd.glob("node-*.log")]
    assert holders(markers, [*objects_of(aws.bucket), *files_below(*directories[:3]), *logs]) == []
    assert holders(markers, files_below(directories[3])) != []
    cluster.start(2, lake=lake)
    eventually(lambda: holders(markers, files_below(directories[3])) == [])
    assert [[row for row in own.rows() if not row["id"].startswith("new")] for own in tables] == expected
    assert len(tables[0].rows()) == len(expected[0]) + len(applied)


@pytest.mark.sampled(len(KINDS))
@pytest.mark.parametrize("kind", KINDS)
def test_a_cluster_completes_an_erasure_whose_coordinator_is_killed(aws, start_cluster, eventually, kind):
    lake = "s3://lake/root"
    cluster = start_cluster(lake=lake)
    cli, victim = cluster.nodes[0], cluster.nodes[1]
    people = People(cli, kind).load()
    expected, directories = people.others(), [cli.cwd / f"node{number}" for number in range(3)]
    assert holders(people.markers, objects_of(aws.bucket))
    writes, last, is_started = itertools.count(), random.Random(f"{SEED}{kind}").randrange(14), threading.Event()
    is_taken_over = threading.Event()

    def has_left_its_first_run():
        shown = json.loads(cli.run("job", "show", job, "-o", "json", code=None).stdout or "{}")
        return shown.get("takeovers") or shown.get("state") in ("succeeded", "failed")

    def intercept(request, forward):
        response = forward()
        if request.method not in ("GET", "HEAD") and next(writes) == last:
            is_started.wait()
            victim.process.kill()
        elif request.method == "PUT" and "probe" in request.path and not re.search(r"probe-\w+/", request.path):
            # The job is taken over before the restarted node has confirmed the lake. The probes in a directory test
            # the store, and the node does not start without them.
            is_taken_over.wait()
        return response

    aws.intercept = intercept
    job = victim.json("erase", kind, *people.selection(), "--no-wait")["job_id"]
    is_started.set()
    victim.process.wait()
    try:
        cluster.start(1, lake=lake)
        eventually(has_left_its_first_run)
    finally:
        is_taken_over.set()
    cluster.wait()
    cli.run("job", "wait", job)
    assert people.rows() == expected
    version = cli.json("table", "describe", kind)["version"]
    people.replay(first_version=20)
    cli.run("restore", kind, "--version", version)
    assert (holders(people.markers, objects_of(aws.bucket)), people.rows()) == ([], expected)
    eventually(lambda: holders(people.markers, files_below(*directories)) == [])
    cli.run("verify", kind, "--erased")


@pytest.mark.parametrize(
    ("column", "given", "key"),
    [
        ({"type": "date", "format": "dd/MM/yyyy"}, "03/02/1980", "1980-02-03"),
        ({"type": "decimal(9,2)", "scale": 2}, "MDk=", "123.45"),
        ({"type": "struct<x:long,y:string>"}, {"x": 1, "y": "a"}, {"x": 1, "y": "a"}),
    ],
)
def test_rejects_are_found_by_a_key_in_a_declared_format(cli, column, given, key):
    schema = [{"name": "id"} | column, {"name": "seq", "type": "long"}]
    cli.create({"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"})
    cli.apply("t", [{"id": given, "seq": 1}, {"id": given, "seq": "private"}])
    receipt = cli.json("erase", "t", "--key", json.dumps({"id": key}))
    assert (receipt["rows_deleted"], receipt["rejects_deleted"]) == (1, 1)


def test_rejects_are_found_under_every_former_name_of_the_key(cli):
    plain(cli, on_invalid="quarantine")
    for old, new in itertools.pairwise(["id", "second", "third"]):
        cli.apply("t", [{old: 1, "seq": "private"}, {old: 2, "seq": 6}])
        cli.run("table", "alter", "t", "--rename-column", old, new)
    assert cli.json("erase", "t", "--key", 1)["rejects_deleted"] == 2


def test_malformed_csv_is_found_by_a_key_with_delimiters_or_quotes(cli):
    schema = [{"name": "id", "type": "string"}, {"name": "seq", "type": "long"}]
    cli.create({"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "on_invalid": "quarantine"})
    cli.apply("t", cli.write("a.csv", 'id,seq\nvalid,1\nidp|7,1,extra\n"A ""B"", C",1,extra\nother,1,extra\n'))
    assert cli.json("erase", "t", "--key", "idp|7", "--key", json.dumps('A "B", C'))["rejects_deleted"] == 2


def test_a_condition_reaches_earlier_versions_although_the_keys_are_erased_already(cli):
    plain(cli)
    cli.run("erase", "t", "--key", 1)
    cli.apply("t", [{"id": 3, "seq": 6}])
    cli.run("optimize", "t", "--full")
    cli.run("erase", "t", "--key", 1, "--where", "owner = 'owner-1'", "--allow-remains")
    assert holders(["owner-1"], files_below(cli.cwd / "data")) == []


def test_an_old_invalid_event_is_withheld_after_its_key_has_returned(cli):
    plain(cli, on_invalid="quarantine")
    invalid = {"id": 1, "seq": "x", "owner": "private"}
    cli.apply("t", [invalid])
    assert codes(cli.json("erase", "t", "--where", "id = 1")) == []
    cli.apply("t", [{"id": 1, "seq": 6}])
    cli.apply("t", [invalid, invalid | {"id": 2, "owner": "other"}])
    assert len(cli.json("rejects", "t")) == 2
    assert holders(["private"], files_below(cli.cwd / "data" / "lake")) == []


def test_a_table_with_erased_keys_keeps_its_key(cli):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, other INT); INSERT INTO t VALUES (1, 2), (2, 1)")
    cli.run("erase", "t", "--key", '{"id": 1}', "--block")
    for columns in ["id INT, other INT PRIMARY KEY", "id STRING PRIMARY KEY"]:
        assert "erased keys" in cli.fails("sql", f"CREATE OR REPLACE TABLE t ({columns})", code=2)
    cli.run("sql", "CREATE OR REPLACE TABLE t (id BIGINT PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    assert ids(cli) == [2]


def test_an_erasure_reaches_the_raft_logs_of_compute_nodes(start_cluster, eventually):
    cluster = start_cluster(voters=1)
    cli = cluster.nodes[0]
    nodes = [cluster.start_compute(name) for name in ("running", "stopped")]
    stopped_id = cluster.compute_nodes()[nodes[1].endpoint]
    people = People(cli, "plain").load()

    def traces(name):
        return holders(people.markers, files_below(cli.cwd / name))

    eventually(lambda: traces("running") and traces("stopped"))
    nodes[1].process.kill()
    eventually(lambda: len(cluster.compute_nodes()) == 1)
    receipt = cli.json("erase", "plain", *people.selection())
    assert (receipt["nodes_pending"], receipt["workers_absent"]) == ([], [stopped_id])
    assert traces("running") == [] != traces("stopped")
    cluster.start_compute("stopped", port=nodes[1].port)
    eventually(lambda: traces("stopped") == [])
