"""A partitioned table with scattered keys keeps few files, and reads and writes them concurrently."""

import hashlib
from collections import Counter

import deltalake
import pyarrow as pa
import pytest
from recorded_s3 import recorded_s3, round_trips

DAYS = 60
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "partition_by": ["day"]}


def events(seq, rows_per_day):
    numbers = range(seq * 100_000, seq * 100_000 + rows_per_day * DAYS)
    return [{"id": hashlib.sha256(b"%d" % n).hexdigest(), "seq": seq, "day": n % DAYS} for n in numbers]


def files_by_day(cli):
    files = pa.table(deltalake.DeltaTable(cli.location("t")).get_add_actions(flatten=True))
    return Counter(files["partition.day"].to_pylist())


@pytest.mark.core
def test_a_stream_keeps_few_files_in_each_partition_and_warns_once(cli):
    cli.create(SPEC)
    warnings = []
    for seq in range(12):
        warnings += cli.apply("t", events(seq, 50 if seq == 0 else 1))["warnings"]
        assert max(files_by_day(cli).values()) <= 8
    [warning] = [warning for warning in warnings if warning["code"] == "MANY_PARTITIONS"]
    assert "cluster_by" in warning["message"]
    assert len(cli.rows("t")) == (50 + 11) * DAYS


def test_workers_do_not_divide_small_partitions(start_cluster, tmp_path):
    env = {"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "64KiB", "TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)}
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env)
    for number in range(2):
        cluster.start_worker(f"worker{number}", wait=False)
    cluster.wait(workers=2)
    node = cluster.nodes[0]
    node.create(SPEC)
    node.apply("t", node.write("load.jsonl", events(0, 300)).as_uri())
    assert files_by_day(node) == dict.fromkeys(range(DAYS), 1)


@pytest.mark.background_work
def test_a_table_with_too_many_files_recovers_unless_its_maintenance_is_manual(serve, eventually):
    node = serve()
    node.create(SPEC | {"maintenance": "manual"})
    for seq in range(10):
        node.apply("t", events(seq, 1))
    assert files_by_day(node) == dict.fromkeys(range(DAYS), 10)

    node.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.maintenance' = 'auto')")
    eventually(lambda: files_by_day(node) == dict.fromkeys(range(DAYS), 1))
    node.run("verify", "t", "--index")


def test_batches_and_compactions_do_not_wait_for_each_file(cli, tmp_path):
    with recorded_s3(tmp_path, delay_seconds=0.1) as store:
        cli.env |= store.env | {"TIDEGATE_LAKE": "s3://lake/days", "TIDEGATE_STORES_CACHE_SIZE": "0"}
        cli.create(SPEC | {"maintenance": "manual"})

        def data_requests():
            return [request for request in store.take() if "/t/day" in request.path]

        for seq in range(2):
            cli.apply("t", events(seq, 1))
            written = data_requests()
            assert Counter(request.method for request in written) == {"PUT": DAYS, "HEAD": DAYS}
            assert round_trips(written) < DAYS / 2

        cli.run("optimize", "t")
        merged = data_requests()
        assert Counter(request.method for request in merged) == {"GET": 2 * DAYS, "PUT": DAYS, "HEAD": DAYS}
        assert round_trips(merged) < DAYS
        assert len(cli.rows("t")) == 2 * DAYS
