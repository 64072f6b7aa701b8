"""Tables stay exact while their tiny key ranges are split, moved, restored and falsified."""

import collections
import functools
import json
import random
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from range_streams import RANGES, RangeCluster, Stream, read_with_duckdb, stored_boundaries
from recovery_support import Log, stop

pytestmark = [pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning"), pytest.mark.background_work]

HISTORY = {"stored_as_scd_type": 2}
scd_types = pytest.mark.parametrize("fields", [{}, HISTORY], ids=["latest", "history"])


@pytest.fixture
def start(start_cluster, eventually, tmp_path):
    return functools.partial(RangeCluster, start_cluster, eventually, tmp_path)


@pytest.mark.core
def test_each_worker_owns_ranges_of_an_exact_table(start):
    cluster = start()
    stream = Stream()
    cluster.load(stream)
    cluster.follow(stream, 2)
    assert cluster.owners() == {worker.endpoint for worker in cluster.workers}
    cluster.check(stream)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "keys, fields",
    [
        ("ascending", {"partition_by": ["part"]}),
        ("uuid", HISTORY),
        ("uuid", {"cluster_by": ["part"]}),
        ("composite", {"change_data_feed": True}),
        ("skewed", {"ignore_null_updates": True}),
    ],
)
def test_ranges_split_under_a_stream(start, keys, fields):
    cluster = start()
    stream = Stream(keys, **fields)
    cluster.load(stream)
    boundaries = set(stored_boundaries(cluster.node))
    cluster.follow(stream, 4)
    cluster.apply(stream.batch(inserts=1500))
    cluster.follow(stream, 6)
    cluster.eventually(lambda: set(stored_boundaries(cluster.node)) - boundaries)
    cluster.check(stream)

    with ThreadPoolExecutor() as pool:
        optimized = pool.submit(cluster.node.run, "optimize", "t", "--full")
        cluster.follow(stream, 3)
    optimized.result()
    cluster.check(stream)
    replayed = collections.Counter()
    for change in cluster.client.changes("t", 0).to_pylist():
        sign = 1 if change["_change_type"] in ("insert", "update_postimage") else -1
        replayed[tuple(map(change.get, stream.columns))] += sign
    assert replayed == stream.rows()


def test_sql_snapshots_and_truncates(start):
    cluster = start()
    stream = Stream(apply_as_truncates="op = 'T'")
    cluster.load(stream)
    cluster.client.sql("UPDATE t SET v = 'edited' WHERE id % 3 = 0; DELETE FROM t WHERE id % 7 = 0")
    cluster.client.sql("INSERT INTO t (id, seq, part, v) VALUES (-900, 0, 0, 'first'), (900, 0, 0, 'last')")
    for event in stream.sent:
        event.update({"op": "D"} if event["id"] % 7 == 0 else {"v": "edited"} if event["id"] % 3 == 0 else {})
    stream.sent += [{"id": key, "seq": 0, "op": "U", "part": 0, "v": v} for key, v in [(-900, "first"), (900, "last")]]
    cluster.follow(stream, 2)
    cluster.check(stream)

    # A snapshot has the effect of a truncate that is followed by its rows.
    position = stream.truncate()["seq"]
    stream.delayed.clear()
    rows = [stream.event(number, "U") | {"seq": position} for number in range(0, stream.keys, 2)]
    stream.sent += rows
    cluster.node.apply("t", rows, "--snapshot", "--snapshot-position", position)
    cluster.follow(stream, 1)
    cluster.check(stream)

    cluster.apply([*stream.batch(), stream.truncate(), *stream.batch()])
    cluster.follow(stream, 3)
    cluster.wait_for_ranges()
    cluster.check(stream)


@scd_types
def test_key_changes_carry_values_between_ranges(start, fields):
    def record(lsn, op, key, body="__debezium_unavailable_value"):
        source = {"connector": "postgresql", "schema": "public", "table": "t", "lsn": lsn, "txId": lsn, "ts_ms": lsn}
        images = {"before": {"id": key, "body": None}} if op == "d" else {"after": {"id": key, "body": body}}
        return {"key": {"id": key}, "value": {"op": op, "before": None, "after": None, "source": source} | images}

    cluster = start()
    schema = [{"name": "id", "type": "long"}, {"name": "body", "type": "string"}]
    cluster.client.create_table(
        {"name": "t", "schema": schema, "keys": ["id"], "source": {"format": "debezium"}} | fields
    )
    dice = random.Random(1)
    bodies = {key: f"body {key}" for key in range(100)}
    cluster.apply([record(1 + key, "c", key, body) for key, body in bodies.items()])
    cluster.wait_for_ranges()
    boundaries = set(stored_boundaries(cluster.node))

    # The two halves of a key change arrive in the same batch or in adjacent ones, in either order.
    batches = [[] for _ in range(6)]
    for number in range(200):
        old = dice.choice(list(bodies))
        new = (1000 + number) * dice.choice([-1, 1])
        bodies[new] = bodies.pop(old)
        for op, key in [("d", old), ("c", new)]:
            batches[number // 40 + dice.randrange(2)].append(record(1000 + number, op, key))
    for batch in batches:
        cluster.apply(batch)

    cluster.eventually(lambda: set(stored_boundaries(cluster.node)) - boundaries)
    found = read_with_duckdb(cluster.node, ["id", "body"], "__END_AT IS NULL" if fields else "true")
    assert found == collections.Counter(bodies.items())
    cluster.node.run("verify", "t", "--index")
    cluster.assert_no_repairs()


@scd_types
def test_batches_pass_a_job_while_splits_are_due(start, fields):
    """The job waits for paused workers, and small batches run on the coordinator."""
    cluster = start(bytes_per_worker="8MiB", node_timeout="280s")
    stream = Stream(**fields)
    cluster.load(stream)
    cluster.node.run("optimize", "t")
    boundaries = set(stored_boundaries(cluster.node))
    for worker in cluster.workers:
        worker.process.send_signal(signal.SIGSTOP)
    padded = cluster.node.write("job.jsonl", "\n".join(map(json.dumps, stream.batch(inserts=200))) + " " * 2**20)
    job = cluster.node.json("apply", "t", padded.as_uri(), "--batch-id", "job", "--no-wait")["job_id"]
    for _ in range(3):
        cluster.apply(stream.batch(inserts=60))
    assert not cluster.node.json("job", "show", job)["finished_at"]

    for worker in cluster.workers:
        worker.process.send_signal(signal.SIGCONT)
    cluster.node.run("job", "wait", job)
    cluster.follow(stream, 2)
    cluster.eventually(lambda: set(stored_boundaries(cluster.node)) - boundaries)
    cluster.check(stream)


def test_a_restore_rewinds_the_ranges(start):
    cluster = start()
    stream = Stream("uuid")
    cluster.load(stream)
    events_by_version = {1: list(stream.sent)}
    version = cluster.apply(stream.batch()).version
    events_by_version[version] = list(stream.sent)
    for version, events in reversed(events_by_version.items()):
        cluster.apply(stream.batch(inserts=1500))
        restored = cluster.node.json("restore", "t", "--version", version)["version"]
        assert stored_boundaries(cluster.node, restored) == stored_boundaries(cluster.node, version)
        stream.sent = events
        cluster.follow(stream, 2)
        cluster.wait_for_ranges()
        cluster.check(stream)


def test_ranges_move_when_a_worker_is_killed_and_another_joins(start):
    cluster = start()
    stream = Stream("uuid")
    cluster.load(stream)
    cluster.follow(stream, 1)
    with ThreadPoolExecutor() as pool:
        following = pool.submit(cluster.follow, stream, 4)
        stop(cluster.workers.pop(0))
        cluster.workers.append(cluster.cluster.start_worker("added"))
    following.result()
    cluster.eventually(lambda: cluster.owners() == {worker.endpoint for worker in cluster.workers})
    cluster.follow(stream, 3)
    stream.check(cluster.node)


def released_table(cluster, stream):
    """The log of a table with ranges that the cluster no longer manages."""
    cluster.load(stream)
    cluster.node.run("optimize", "t")
    cluster.follow(stream, 2)
    log = Log(cluster.node)
    cluster.client.drop_table("t", keep_files=True)
    return log


def test_embedded_mode_keeps_the_ranges(start, cli):
    stream = Stream("composite")
    log = released_table(start(), stream)
    shutil.copytree(log.root, cli.cwd / "data/lake/t")
    cli.run("table", "adopt", "t")
    boundaries = stored_boundaries(cli)
    for maintenance in (["optimize", "t"], ["optimize", "t", "--full"]):
        cli.apply("t", stream.batch(inserts=200))
        cli.run(*maintenance)
        cli.apply("t", stream.batch())
        stream.check(cli)
    assert boundaries and stored_boundaries(cli) == boundaries


@pytest.mark.parametrize(
    "configuration",
    [{"key": ["integer"], "boundaries": ["ff", "8000000000000021", "01", "7fffffffffffffe7", "01"]}, "unreadable"],
    ids=["misplaced", "unreadable"],
)
def test_wrong_boundaries_cost_no_rows(start, configuration):
    cluster = start()
    stream = Stream()
    log = released_table(cluster, stream)
    for path in log.root.glob("_delta_log/*checkpoint*"):
        path.unlink()
    commit = log.path(log.head())
    lines = [line for line in commit.read_text().splitlines() if RANGES not in line]
    domain = {"domain": RANGES, "configuration": json.dumps(configuration), "removed": False}
    commit.write_text("\n".join([*lines, json.dumps({"domainMetadata": domain}), ""]))
    # The workers may have cached the log of the old location.
    log.root.rename(log.root.with_name("edited"))

    cluster.node.run("table", "adopt", "edited")
    cluster.follow(stream, 3)
    cluster.check(stream)
    cluster.wait_for_ranges(6)
    cluster.follow(stream, 1)
    cluster.check(stream)
