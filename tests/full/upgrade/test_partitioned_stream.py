"""A partitioned table stays exact while its cluster is upgraded node by node."""

import hashlib
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from readers import open_duckdb
from upgrade_rig import META, WORKERS, Nodes, versions_by_batch

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
ROWS = 20_000
DAYS = 60
COLUMNS = {"id": "string", "seq": "long", "day": "long"}
SCHEMA = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
SPEC = {"keys": ["id"], "sequence_by": "seq", "schema": SCHEMA}


class Stream:
    """Changes of scattered keys, which also move rows to other days."""

    def __init__(self, client):
        self.client = client
        self.dice = random.Random(1)
        self.rows = {}
        self.versions = {}
        self.stopping = threading.Event()

    def apply(self, numbers):
        seq = len(self.versions) + 1
        rows = [(hashlib.sha256(b"%d" % number).hexdigest(), seq, self.dice.randrange(DAYS)) for number in numbers]
        path = self.client.write(f"landing/batch-{seq}.jsonl", [dict(zip(COLUMNS, row, strict=True)) for row in rows])
        result = self.client.apply("t", path.as_uri(), "--batch-id", path.stem, "--timeout", "600s")
        self.rows |= {row[0]: row for row in rows}
        self.versions[path.stem] = [result["version"]]

    def run(self):
        while not self.stopping.wait(0.2):
            self.apply(self.dice.sample(range(2 * ROWS), 3000))


def test_a_partitioned_stream_continues_through_an_upgrade(binary, cli, free_port, serve, eventually):
    nodes = Nodes(cli, free_port, serve, eventually)
    nodes.settings |= {"TIDEGATE_CLUSTER_KEYS_PER_RANGE": "2000", "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "64KiB"}
    (cli.cwd / "landing").mkdir()
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()
    client = nodes.client
    client.create(SPEC | {"name": "t", "partition_by": ["day"]})
    stream = Stream(client)
    stream.apply(range(ROWS))

    def advance(batches):
        target = len(stream.versions) + batches
        eventually(lambda: running.done() or len(stream.versions) >= target, seconds=300)
        assert not running.done(), running.exception()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(stream.run)
        try:
            advance(6)
            leader = nodes.leader()
            for name in [WORKERS[0], *(name for name in META if name != leader), leader, WORKERS[1]]:
                nodes.replace(name, binary)
                advance(6)
            client.run("cluster", "upgrade")
            advance(6)
        finally:
            stream.stopping.set()
    running.result()

    location = client.location("t")
    assert versions_by_batch(location) == stream.versions
    found = open_duckdb(("delta",)).execute("SELECT id, seq, day FROM delta_scan(?) ORDER BY id", [location]).fetchall()
    assert found == sorted(stream.rows.values())
    client.run("verify", "t", "--index")
