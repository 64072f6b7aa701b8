"""Sweeps, verifications and exports run as tasks on workers, and a job follows the workers that it has."""

import json
import signal
import threading
from collections import Counter

import deltalake
import pyarrow
import pyarrow.parquet
import pytest
from recovery_support import Log, delete, spec, up, values

ROWS = 4_000
SETTINGS = {
    "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "4KiB",
    "TIDEGATE_CLUSTER_NODE_TIMEOUT": "120s",
    "TIDEGATE_LOG": "info,openraft=error,tidegate_apply::job=debug",
    "TIDEGATE_LOG_FORMAT": "json",
}


@pytest.fixture
def start(start_cluster, cli):
    """Starts a coordinator, and a worker for each dictionary of settings."""

    def start(*workers, lake="lake", **settings):
        env = SETTINGS | {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd)} | settings
        cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env, lake=lake)
        # The timeout also sets the interval of a worker's heartbeats.
        cluster.env["TIDEGATE_CLUSTER_NODE_TIMEOUT"] = "6s"
        cluster.workers = [cluster.start_worker(f"worker{number}", lake, env) for number, env in enumerate(workers)]
        cluster.wait(workers=len(workers))
        return cluster

    return start


def tasks(node, phase):
    """The number of tasks of each phase with this name so far."""
    records = [json.loads(line) for line in node.log.read_text().splitlines() if "phase started" in line]
    return [record["tasks"] for record in records if record["phase"] == phase]


def current(node, table):
    return {row["id"]: row["v"] for row in node.rows(table) if row.get("__END_AT") is None}


def test_workers_delete_what_a_snapshot_lacks_or_a_truncate_reaches(start):
    node = start({}, {}).nodes[0]
    schema = [{"name": "id", "type": "long"}, {"name": "v", "type": "string"}]
    first = [{"id": key, "v": "eu"[key % 2]} for key in range(ROWS)]
    scoped = ["--snapshot-version", 2, "--snapshot-scope", "v = 'e'"]
    for scd in (1, 2):
        fields = {"stored_as_scd_type": scd, "change_data_feed": True, "maintenance": "manual"}
        table = f"snapshots{scd}"
        snapshots = {"name": table, "keys": ["id"], "schema": schema, "mode": "snapshot", "max_delete_fraction": 0.5}
        node.create(snapshots | fields)
        node.apply(table, first, "--snapshot-version", 1)
        error = node.fails("apply", table, node.write("few.jsonl", first[::8]), *scoped)
        assert "would delete 1500 of 2000 rows" in error
        result = node.apply(table, [*first[::4], {"id": 1, "v": "e"}, {"id": ROWS - 1, "v": "e"}], *scoped)
        assert [(warning["code"], warning["count"]) for warning in result["warnings"]] == [("SCOPE_CHANGED", 2)]
        kept = {row["id"]: row["v"] for row in first if row["id"] % 4 != 2}
        assert current(node, table) == kept | {1: "e", ROWS - 1: "e"}
        node.run("verify", table, "--index")

        table = f"events{scd}"
        node.create(spec(table, apply_as_truncates="op = 'T'" if scd == 1 else None, **fields))
        node.apply(table, [up(key, 1 if key % 3 else 9, "old") for key in range(ROWS)] + [delete(-1, 2)])
        if scd == 1:
            node.apply(table, [{"seq": 5, "op": "T"}, up(1, 6, "new")])
        else:
            node.apply(table, [up(1, 5, "new")], "--snapshot-position", 5)
        assert current(node, table) == dict.fromkeys(range(0, ROWS, 3), "old") | {1: "new"}
        node.run("verify", table, "--index")

    assert len(tasks(node, "sweep")) == 8 and min(tasks(node, "sweep")) > 1
    for table, deletes, updates in [("snapshots1", 1_000, 2), ("events1", 2_665, 1)]:
        feed = pyarrow.table(deltalake.DeltaTable(node.location(table)).load_cdf(starting_version=2).read_all())
        expected = {"delete": deletes, "update_preimage": updates, "update_postimage": updates}
        assert Counter(feed["_change_type"].to_pylist()) == expected
    assert "comparing every key" not in node.log.read_text()


@pytest.mark.core
def test_workers_verify_rows_and_tombstones(start):
    node = start({}, {}, {}).nodes[0]
    node.create(spec(maintenance="manual"))
    node.apply("t", [up(key, 1, f"{key:x}") for key in range(ROWS)])
    node.apply("t", [delete(key, 2) for key in range(0, ROWS, 10)])
    # A row supersedes one tombstone, and a later tombstone another.
    node.apply("t", [up(0, 3, "back"), delete(10, 3)])
    report = node.json("verify", "t", "--index")
    assert (report["rows"], report["tombstones"], report["deleted_rows"]) == (3_601, 399, 400)
    assert min(tasks(node, "verify")) >= 3 and "comparing every key" not in node.log.read_text()

    log = Log(node)
    path = log.root / max(log.files(), key=lambda file: file["size"])["path"]
    path.write_bytes(bytes(path.stat().st_size))
    report = node.json("verify", "t", code=1)
    assert report["differences_count"] == 1 and path.name in report["differences"][0]


@pytest.mark.parametrize("event", [up(1, 2, "b"), up(3, 2, "b"), delete(1, 2), delete(2, 2), delete(3, 2)])
def test_an_index_that_lacks_one_change_is_reported(cli, event):
    cli.create(spec(maintenance="manual"))
    cli.apply("t", [up(0, 1, "a"), up(1, 1, "a"), delete(2, 1)])
    cli.apply("t", [event])
    log = Log(cli)
    earlier = [action for action in log.actions(last=1) if "_tidegate/index/" in str(action.get("domainMetadata"))]
    log.commit("WRITE", earlier[-1])
    report = cli.json("verify", "t", "--index", code=1)
    assert report["differences_count"] == 1 and report["differences"][0].startswith("index mismatch")


def test_workers_write_the_files_of_an_export_where_they_may(start, cli, aws):
    out = cli.cwd / "exports"
    out.mkdir()
    allowed = {"TIDEGATE_EXPORTS_DIRECTORIES": str(out), "TIDEGATE_EXPORTS_PREFIXES": "s3://lake"}
    elsewhere = {"TIDEGATE_EXPORTS_DIRECTORIES": str(cli.cwd / "lake"), "TIDEGATE_EXPORTS_PREFIXES": "s3://other"}
    cluster = start({}, elsewhere, **allowed)
    node = cluster.nodes[0]
    node.create(spec())
    node.apply("t", [up(key, 1, f"{key * 2654435761:x}") for key in range(ROWS)])
    for location in ((out / "t").as_uri(), "s3://lake/t"):
        node.run("job", "wait", node.json("export", "t", location, "--no-wait")["job_id"])

    assert [path.name for path in out.iterdir()] == ["t"]
    local = {path.name: path.read_bytes() for path in (out / "t").iterdir()}
    remote = {item.key.removeprefix("t/"): item.get()["Body"].read() for item in aws.bucket.objects.all()}
    for files in (local, remote):
        summary = json.loads(files.pop("_SUCCESS"))
        assert summary["files"] == sorted(files) and len(files) > 1
        assert (summary["rows"], summary["bytes"]) == (ROWS, sum(map(len, files.values())))
        parts = [pyarrow.parquet.read_table(pyarrow.BufferReader(files[name])) for name in sorted(files)]
        assert pyarrow.concat_tables(parts)["id"].to_pylist() == list(range(ROWS))
    sent = ["sending them to the coordinator" in worker.log.read_text() for worker in cluster.workers]
    assert sent == [False, True]


def test_an_only_worker_that_hangs_does_not_hold_its_table(start, cli, eventually):
    deadline = {"TIDEGATE_CLUSTER_TASK_TIMEOUT": "200ms", "TIDEGATE_CLUSTER_END_OVERDUE_TASKS": "true"}
    cluster = start({}, **deadline, TIDEGATE_CLUSTER_BYTES_PER_WORKER="64KiB")
    node = cluster.nodes[0]
    node.create(spec())
    url = cli.write("rows.jsonl", [up(key, 1, "a") for key in range(500)]).as_uri()
    cluster.workers[0].process.send_signal(signal.SIGSTOP)
    job = node.json("apply", "t", url, "--no-wait")["job_id"]
    retries = eventually(lambda: node.json("job", "show", job).get("activity", {}).get("retries"))
    assert retries[0]["code"] == "TIMED_OUT"
    node.run("table", "alter", "t", "--add-column", "n", "long")
    cluster.workers[0].process.send_signal(signal.SIGCONT)
    node.run("job", "wait", job)
    assert values(node) == dict.fromkeys(range(500), "a")


def test_a_merge_is_divided_again_for_workers_that_join(start, cli, aws, eventually):
    cluster = start(
        {}, lake="s3://lake/tables", TIDEGATE_CLUSTER_BYTES_PER_WORKER="1MiB", TIDEGATE_MEMORY_LIMIT="512MiB"
    )
    node = cluster.nodes[0]
    node.create(spec(maintenance="manual"))
    rows = pyarrow.Table.from_pylist([up(key, 1, f"{key:08000}") for key in range(ROWS)])
    pyarrow.parquet.write_table(rows, cli.cwd / "rows.parquet", compression="none", row_group_size=500)
    is_released = threading.Event()

    def hold_data_files(request, forward):
        if request.method == "PUT" and request.path.endswith(".parquet"):
            is_released.wait(120)
        return forward()

    aws.intercept = hold_data_files
    job = node.json("apply", "t", (cli.cwd / "rows.parquet").as_uri(), "--no-wait")["job_id"]
    [planned] = eventually(lambda: tasks(node, "merge"))
    for name in "ab":
        cluster.start_worker(name, lake="s3://lake/tables")
    eventually(lambda: len(node.json("job", "show", job)["activity"]["workers"]) == 3)
    is_released.set()
    node.run("job", "wait", job)
    assert tasks(node, "merge")[1] > 2 * planned
    assert node.rows("t", "--columns", "id") == [{"id": key} for key in range(ROWS)]
