"""No table waits for another, and no coordinator is taken for a dead one."""

import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

CLIENTS, TABLES, ROUNDS = 32, 200, 3
BACKFILLS = ["backfill_a", "backfill_b"]
BACKFILL_ROWS = 1_000_000
SCHEMA = [{"name": name, "type": "long"} for name in ("id", "seq", "v")]


def test_many_tables_are_written_while_two_backfills_hang(aws, cli, start_cluster, eventually):
    lake = "s3://lake/tables"
    variables = {"TIDEGATE_MEMORY_LIMIT": "1GiB", "TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd)}
    cluster = start_cluster(roles=dict.fromkeys(range(3), "meta,coordinator"), env=variables, lake=lake)
    workers = [cluster.start_worker(f"worker{number}", lake=lake) for number in range(3)]
    cluster.wait(workers=3)
    nodes = cluster.nodes

    # The store holds back the backfills' files until all other tables are done, so a batch that waited would never end.
    reached, is_released = set(), threading.Event()

    def hold_backfills(request, forward):
        if request.method in ("PUT", "POST") and "/backfill_" in request.path and "/l0-" in request.path:
            reached.update(name for name in BACKFILLS if name in request.path)
            is_released.wait()
        return forward()

    values = np.random.default_rng(1).integers(0, 2**40, (2, BACKFILL_ROWS))
    source = cli.cwd / "backfill.parquet"
    pq.write_table(pa.table({"id": np.arange(BACKFILL_ROWS), "seq": values[0], "v": values[1]}), source)
    aws.intercept = hold_backfills
    jobs = []
    for name in BACKFILLS:
        nodes[0].create({"name": name, "schema": SCHEMA, "keys": ["id"], "sequence_by": "seq"})
        jobs.append(nodes[0].json("apply", name, source.as_uri(), "--no-wait")["job_id"])
    eventually(lambda: len(reached) == len(BACKFILLS))

    def write_table(number):
        """Half of the tables are created as dbt does it, and each batch goes to another node."""
        name, node = f"t{number}", nodes[number % 3]
        if number == TABLES // 2:
            workers[0].process.kill()
        if number % 2:
            node.create({"name": name, "schema": SCHEMA, "keys": ["id"], "sequence_by": "seq"})
        else:
            node.run("sql", f"CREATE TABLE {name} AS SELECT id, 0L AS seq, id AS v FROM range(0)")
        expected = []
        for seq in range(1, ROUNDS + 1):
            rows = [{"id": key, "seq": seq, "v": number} for key in range(seq * 10, seq * 10 + 20)]
            nodes[(number + seq) % 3].apply(name, cli.write(f"{name}-{seq}.jsonl", rows))
            expected = [row for row in expected if number % 2 == 0 or row["id"] < seq * 10] + rows
        assert node.json("sql", f"SELECT * FROM {name} ORDER BY seq, id") == expected

    try:
        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(write_table, range(TABLES)))
        assert all(nodes[0].json("job", "show", job)["state"] != "succeeded" for job in jobs)
    finally:
        is_released.set()

    for name, job in zip(BACKFILLS, jobs, strict=True):
        nodes[1].run("job", "wait", job)
        totals = nodes[2].json("sql", f"SELECT count(*) AS n, sum(v) AS v FROM {name}")
        assert totals == [{"n": BACKFILL_ROWS, "v": int(values[1].sum())}]
    assert not any("taking over the work" in node.log.read_text() for node in nodes)
