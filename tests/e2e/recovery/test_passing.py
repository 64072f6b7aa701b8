"""Small batches commit while an earlier batch job runs, and the table ends as if they had waited for it."""

import collections
import json
import os
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import tidegate
from recovery_support import delete, spec, stop, up, values

pytestmark = [pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning"), pytest.mark.background_work]

KEYS = 12
# Makes a job long enough for a worker, and to release its table.
PADDING = " " * 2**20
TABLES = {
    "latest": {"ties": "greatest_value"},
    "history": {"ties": "greatest_value", "stored_as_scd_type": 2},
    "later": {},
    "later_history": {"stored_as_scd_type": 2},
    "partial": {"ignore_null_updates": True, "tombstone_retention": "1d", "on_invalid": "quarantine"},
}


class HeldJobs:
    """A node whose jobs cannot finish until `release` is called. `publish` returns the URL of a job's file."""

    def __init__(self, node, publish, release):
        self.node = node
        self.publish = publish
        self.release = release
        self.client = tidegate.connect(node.endpoint)
        self.files = 0

    def write(self, events, padding=""):
        self.files += 1
        return self.node.write(f"{self.files}.jsonl", "\n".join(map(json.dumps, events)) + padding + "\n")

    def submit(self, table, events, *options):
        url = self.publish(self.write(events, PADDING))
        return self.node.json("apply", table, url, "--batch-id", f"job-{self.files}", "--no-wait", *options)["job_id"]

    def upload(self, table, events):
        return self.client.apply(table, self.write(events), f"upload-{self.files}")

    def finish(self, *jobs):
        self.release()
        return [self.node.json("job", "wait", job) for job in jobs]


@pytest.fixture
def paused_worker(cli, start_cluster):
    """Jobs start, and wait for the only worker. Small batches run on the coordinator."""
    env = {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd), "TIDEGATE_CLUSTER_NODE_TIMEOUT": "280s"}
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env)
    worker = cluster.start_worker("worker").process
    cluster.wait(workers=1)
    worker.send_signal(signal.SIGSTOP)
    run = HeldJobs(cluster.nodes[0], Path.as_uri, lambda: worker.send_signal(signal.SIGCONT))
    run.cluster = cluster
    return run


@pytest.fixture
def slow_source(serve, aws):
    """Jobs wait for their files, before they ask for their table."""
    is_released = threading.Event()

    def intercept(request, forward):
        if request.method == "GET" and request.path.endswith(".jsonl"):
            is_released.wait(120)
        return forward()

    def publish(path):
        aws.bucket.upload_file(str(path), path.name)
        return f"s3://lake/{path.name}"

    aws.intercept = intercept
    node = serve(env={"TIDEGATE_SOURCES_PREFIXES": "s3://lake", "TIDEGATE_LOG": "warn,tidegate_cluster=info"})
    yield HeldJobs(node, publish, is_released.set)
    is_released.set()


def random_events(dice, count):
    """Few keys and sequences, so that many events tie."""
    events = []
    for key in dice.sample(range(KEYS), count):
        seq = dice.randrange(4)
        events.append(delete(key, seq) if dice.random() < 0.25 else up(key, seq, dice.choice([*"abcdef", None])))
    return events


def later_batch_wins(batches):
    """R-T7 and R-T8: a later event replaces what has its sequence. The deletes have no values."""
    events = sorted((event for batch in batches for event in batch), key=lambda event: event["seq"])
    last = {event["id"]: event for event in events}
    return {key: event["v"] for key, event in last.items() if event["op"] == "U"}


def counted(rows):
    return collections.Counter(json.dumps(row, sort_keys=True) for row in rows)


def replayed_feed(client, table):
    rows = collections.Counter()
    for change in client.changes(table, 0).drop_columns(["_commit_version", "_commit_timestamp"]).to_pylist():
        sign = 1 if change.pop("_change_type") in ("insert", "update_postimage") else -1
        rows[json.dumps(change, sort_keys=True)] += sign
    return rows


def test_the_result_is_that_of_submission_order(paused_worker):
    run = paused_worker
    dice = random.Random(os.environ["TIDEGATE_TEST_SEED"])
    batches = collections.defaultdict(list)
    jobs = []

    def next_batch(table, count):
        invalid = [up(None, 1, "no key")] if table == "partial" else []
        batches[table].append(random_events(dice, count) + invalid)
        return batches[table][-1]

    for table, fields in TABLES.items():
        for name in (table, f"{table}_in_order"):
            run.node.create(spec(name, **fields))
        run.upload(table, next_batch(table, 8))
        for _ in range(1 if table == "partial" else 2):
            jobs.append(run.submit(table, next_batch(table, 10)))
            for _ in range(3):
                run.upload(table, next_batch(table, 4))
    assert not [job for job in run.node.json("job", "list") if job["finished_at"]]
    assert "REORDERED" not in json.dumps(run.finish(*jobs))

    for table in TABLES:
        # Only tombstones and hidden sequences decide what this batch changes.
        run.upload(table, next_batch(table, KEYS))
        for batch in batches[table]:
            run.upload(f"{table}_in_order", batch)
        rows = counted(run.client.read(table).to_pylist())
        assert rows == counted(run.client.read(f"{table}_in_order").to_pylist()), table
        assert replayed_feed(run.client, table) == rows, table
        run.node.run("verify", table, "--index")
    assert values(run.node, "later") == later_batch_wins(batches["later"])
    assert run.client.rejects("partial").num_rows == len(batches["partial"])


def test_a_job_replays_its_stream_after_maintenance_and_a_restart(paused_worker, other_readers, eventually):
    run = paused_worker
    run.node.create(spec(ties="later_batch", deleted_file_retention="0s", except_column_list=["op"]))
    run.upload("t", [up(key, 1, "stored") for key in range(40)])
    job = run.submit("t", [up(key, 1, "job") | {"added": 7} for key in range(50)])
    eventually(lambda: run.node.json("job", "show", job).get("activity", {}).get("workers"))
    # Some of these change nothing until the job has committed.
    streamed = {key: "stored" if key % 5 == 0 else "stream" for key in range(30)}
    for key, value in streamed.items():
        run.upload("t", [up(key, 1, value) | {"op": "excluded"}])
    run.node.run("vacuum", "t")
    root = Path(run.node.location("t"))
    inputs = list(root.glob("_tidegate/inputs/*"))
    assert len(inputs) == len(streamed) and not any(b"excluded" in path.read_bytes() for path in inputs)

    assert run.node.json("job", "show", job)["finished_at"] is None
    stop(run.node)
    run.node = run.cluster.start(0, "--roles", "meta,coordinator")
    [finished] = run.finish(job)
    assert finished["state"] == "succeeded" and "REORDERED" not in json.dumps(finished)
    run.upload("t", [delete(49, 2)])
    run.node.run("vacuum", "t")
    expected = {key: (streamed[key], None) if key in streamed else ("job", 7) for key in range(49)}
    assert {row["id"]: (row["v"], row["added"]) for row in run.node.rows("t")} == expected
    for rows in other_readers(str(root)).values():
        assert {row["id"]: (row["v"], row["added"]) for row in rows} == expected
    assert not list(root.glob("_tidegate/inputs/*"))
    run.node.run("verify", "t", "--index")


@pytest.mark.core
def test_a_key_change_that_passes_a_job_takes_the_values_of_the_job(slow_source):
    def event(op, lsn, before, after):
        source = {"connector": "postgresql", "table": "t", "lsn": lsn, "txId": lsn, "ts_ms": lsn}
        return {"op": op, "before": before, "after": after, "source": source}

    run = slow_source
    run.node.create({"name": "t", "keys": ["id"], "source": {"format": "debezium"}})
    run.upload("t", [event("c", 10, None, {"id": 1, "v": "first"})])
    job = run.submit("t", [event("u", 20, None, {"id": 1, "v": "second"})])
    moved = {"id": 2, "v": "__debezium_unavailable_value"}
    run.upload("t", [event("d", 30, {"id": 1}, None), event("c", 30, None, moved)])
    assert values(run.node) == {2: "first"}
    assert "REORDERED" not in json.dumps(run.finish(job))
    assert values(run.node) == {2: "second"}


def test_a_batch_that_must_keep_its_place_says_which_job_it_waits_for(slow_source, eventually):
    run = slow_source
    tied = [up(1, 5, "later")]
    # By table: its settings, the options of the job, and the later batch with its options.
    cases = {
        "snapshot": ({}, ["--snapshot", "--snapshot-position", 1], tied, []),
        "numbered": ({}, ["--sequence", "s:1:1"], tied, ["--sequence", "s:1:2"]),
        "columns": ({}, [], [tied[0] | {"added": 1}], []),
        "truncate": ({"apply_as_truncates": "op = 'T'"}, [], [{"seq": 1, "op": "T"}, *tied], []),
        "feed": ({"change_data_feed": True}, [], tied, []),
    }
    with ThreadPoolExecutor(len(cases)) as threads:
        uploads = []
        try:
            for table, (fields, job_options, events, options) in cases.items():
                run.node.create(spec(table, ties="later_batch", **fields))
                job = run.submit(table, [up(1, 5, "the job")], *job_options)
                words = ["apply", table, run.write(events), "--batch-id", "later", *options]
                uploads.append(threads.submit(run.node.json, *words))
                show = ["batch", "show", table, "later", "-o", "json"]
                eventually(lambda show=show, job=job: job in run.node.run(*show, code=None).stdout)
        finally:
            run.finish()
    assert [upload.result()["version"] for upload in uploads] == [2] * len(cases)
    assert [values(run.node, table) for table in cases] == [{1: "later"}] * len(cases)


def test_nothing_passes_a_restore_that_waits_for_a_job(slow_source, eventually):
    run = slow_source
    run.node.create(spec())
    run.upload("t", [up(1, 1, "kept")])
    job = run.submit("t", [up(2, 1, "undone")])
    with ThreadPoolExecutor() as threads:
        try:
            restore = threads.submit(run.node.run, "restore", "t", "--version", 1)
            eventually(lambda: "a writer waits for a job" in run.node.log.read_text())
            upload = threads.submit(run.node.run, "apply", "t", run.write([up(3, 1, "later")]), "--batch-id", "later")
            eventually(lambda: job in run.node.run("batch", "show", "t", "later", "-o", "json", code=None).stdout)
        finally:
            run.finish(job)
    restore.result()
    upload.result()
    assert values(run.node) == {1: "kept", 3: "later"}


def test_a_job_that_only_inserts_stays_an_append_for_other_readers(paused_worker):
    import deltalake
    import pyarrow

    run = paused_worker
    run.node.create(spec())
    run.upload("t", [up(1, 1, "stored")])
    job = run.submit("t", [up(2, 1, "job")])
    run.upload("t", [up(1, 2, "stream"), up(3, 2, "stream")])
    run.finish(job)
    changes = pyarrow.table(deltalake.DeltaTable(run.node.location("t")).load_cdf(starting_version=3).read_all())
    assert [(row["id"], row["_change_type"]) for row in changes.to_pylist()] == [(2, "insert")]


def waiting_writers(node):
    return node.log.read_text().count("a writer waits for a job")


def test_an_erasure_reaches_the_rows_of_an_earlier_job(slow_source, eventually):
    run = slow_source
    run.node.create(spec())
    run.upload("t", [up(1, 1, "bob"), up(2, 1, "ann"), up(3, 1, "eve")])
    run.node.run("erase", "t", "--key", 1)
    run.submit("t", [up(1, 2, "bob"), up(4, 2, "ann")])
    repeated = run.node.json("erase", "t", "--key", 1, "--no-wait")["job_id"]
    with ThreadPoolExecutor() as threads:
        try:
            by_condition = threads.submit(run.node.run, "erase", "t", "--where", "v = 'ann'")
            eventually(lambda: waiting_writers(run.node) == 2)
        finally:
            run.finish(repeated)
    by_condition.result()
    assert values(run.node) == {3: "eve"}


def test_waiting_statements_and_uploads_stay_ahead_of_a_later_job(slow_source, eventually):
    run = slow_source
    run.node.create(spec(ties="later_batch"))
    run.upload("t", [up(key, 1, "stored") for key in range(4)])
    run.submit("t", [up(key, 1, "first job") for key in range(4)])
    merge = """MERGE WITH SCHEMA EVOLUTION INTO t USING (SELECT 0 AS id, 1 AS seq, 'U' AS op, 'merge' AS v, 1 AS n) s
        ON t.id = s.id WHEN MATCHED THEN UPDATE SET *"""
    with ThreadPoolExecutor() as threads:
        try:
            writers = [threads.submit(run.node.run, "sql", merge)]
            for value, keys in (("older", (1, 2, 3)), ("newer", (1, 2))):
                eventually(lambda: waiting_writers(run.node) == len(writers))
                writers.append(threads.submit(run.upload, "t", [up(key, 1, value) for key in keys]))
            eventually(lambda: waiting_writers(run.node) == len(writers))
            last = run.submit("t", [up(0, 5, "last job"), up(1, 1, "last job")])
        finally:
            run.finish()
    for writer in writers:
        writer.result()
    run.finish(last)
    assert values(run.node) == {0: "last job", 1: "last job", 2: "newer", 3: "older"}


def test_forgetting_a_source_keeps_the_order_of_a_job(slow_source):
    run = slow_source
    run.node.create(spec(ties="later_batch"))
    run.node.apply("t", [up(1, 1, "stored")], "--sequence", "old:1:1")
    jobs = [run.submit("t", [up(1, 1, "job")]) for _ in range(2)]
    for events in ([up(1, 1, "stream")], [up(2, 1, "older")], [up(2, 2, "newer")]):
        run.upload("t", events)
    run.node.run("table", "forget-sources", "t", "old")
    results = json.dumps(run.finish(*jobs))
    assert "REORDERED" not in results and "ALL_LATE" not in results
    assert values(run.node) == {1: "stream", 2: "newer"}
