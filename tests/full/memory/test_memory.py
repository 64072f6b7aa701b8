"""A node stays within its memory limit under a backlog that is far larger."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Producer
from pipeline_events import Database, events_applied, pipeline

MIB = 1 << 20
LIMIT = 512 * MIB
KAFKA_PIPELINES, PIPELINES = 8, 20
# Each pipeline has its own pass over the same records.
SOURCE_BYTES = int(float(os.environ.get("BACKLOG_FACTOR", 10)) * LIMIT / PIPELINES)
KEYS = 5_000
RECORDS_PER_FILE = 500


def write_backlog(cli, broker, db):
    """Writes the same changes to a topic and to files, and returns their number."""
    producer = Producer(broker.settings | {"compression.type": "lz4", "batch.size": 256 << 10})
    size = count = 0
    while size < SOURCE_BYTES:
        records = []
        for _ in range(RECORDS_PER_FILE):
            value = None if db.random.random() < 0.1 else f"{db.random.getrandbits(512):0128x}" * 64
            records.append(db.change("a", db.random.randrange(KEYS), value))
        broker.send("backlog", records, count // RECORDS_PER_FILE % 2, producer)
        size += cli.write(f"landing/{count:09}.jsonl", [value for _, value in records]).stat().st_size
        count += len(records)
    return count


def peak_bytes(process):
    return int(re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{process.pid}/status").read_text())[1]) << 10


def test_twenty_pipelines_a_merge_and_an_upload_stay_within_the_limit(cli, serve, broker):
    db = Database()
    count = write_backlog(cli, broker, db)
    expected = db.rows("a")
    node = serve("--memory-limit", LIMIT, env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd)})
    schema = [{"name": "id", "type": "long"}, {"name": "v", "type": "string"}]
    node.create({"name": "uploaded", "schema": schema, "keys": ["id"], "source": {"format": "debezium"}})
    node.run("sql", "CREATE TABLE merged (id BIGINT, v STRING, PRIMARY KEY (id))")
    node.run("sql", "CREATE TABLE numbers (n BIGINT, PRIMARY KEY (n))")
    node.run("sql", "INSERT INTO numbers VALUES " + ", ".join(f"({n})" for n in range(400)))
    files = {"format": "debezium", "path": str(cli.cwd / "landing")}
    for number in range(PIPELINES):
        source = broker.source("backlog") if number < KAFKA_PIPELINES else files
        table = {"name": f"t{number}", "keys": ["id"], "schema": schema}
        node.run("pipeline", "create", "-f", pipeline(cli, source, [table], f"p{number}", trigger={"interval": "1s"}))

    def merge():
        node.run(
            "sql",
            "MERGE INTO merged m USING (SELECT x.n * 400 + y.n AS id, md5(string(x.n * 400 + y.n)) AS v "
            "FROM numbers x, numbers y) s ON m.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *",
        )

    with ThreadPoolExecutor() as pool:
        for work in [pool.submit(merge), pool.submit(node.apply, "uploaded", cli.cwd / "landing")]:
            work.result()

    def caught_up(number):
        done = node.run("pipeline", "status", f"p{number}", "-o", "json")
        assert all(not table.get("error") for table in json.loads(done.stdout)["tables"]), done.stdout
        return json.loads(done.stdout)["tables"] and events_applied(node, f"t{number}") >= count

    for number in range(PIPELINES):
        while not caught_up(number):
            time.sleep(5)
    peak = peak_bytes(node.process)
    print(f"limit {LIMIT // MIB} MiB, backlog {SOURCE_BYTES * PIPELINES // MIB} MiB, peak {peak // MIB} MiB")

    for table in [f"t{number}" for number in range(PIPELINES)] + ["uploaded"]:
        assert events_applied(node, table) == count, table
        assert node.rows(table) == expected, table
    check = "SELECT count(*) AS n, count(DISTINCT id) AS ids FROM merged WHERE v = md5(string(id))"
    assert node.json("sql", check) == [{"n": 160_000, "ids": 160_000}]
    assert peak <= LIMIT * 1.15
