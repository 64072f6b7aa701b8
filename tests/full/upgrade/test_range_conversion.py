"""A stored table without key ranges gets them in a cluster, while its stream continues."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from conftest import Cli
from readers import open_duckdb
from upgrade_rig import META, WORKERS, Nodes, versions_by_batch

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
ROWS = 1_000_000
# The stream also inserts keys above the loaded ones.
KEYS = ROWS + ROWS // 20
BATCH_EVENTS = 1000


class Stream:
    """Scattered upserts and deletes. `sequences` has the sequence of each key's row, or zero."""

    def __init__(self, client):
        self.client = client
        self.sequences = np.zeros(KEYS, np.int64)
        self.versions = {}
        self.stopping = threading.Event()

    def apply(self, keys, deletes):
        seq = len(self.versions) + 1
        is_deleted = np.arange(len(keys)) < deletes
        path = self.client.cwd / f"landing/batch-{seq}.parquet"
        pq.write_table(pa.table({"id": keys, "seq": np.full(len(keys), seq), "deleted": is_deleted}), path)
        # The load runs in embedded mode, which takes no timeout or file URL.
        timeout = ["--timeout", "600s"] if seq > 1 else []
        result = self.client.apply("t", path if seq % 2 else path.as_uri(), "--batch-id", path.stem, *timeout)
        self.sequences[keys] = np.where(is_deleted, 0, seq)
        self.versions[path.stem] = [result["version"]]

    def run(self):
        dice = np.random.default_rng(1)
        while not self.stopping.wait(0.5):
            self.apply(dice.choice(KEYS, BATCH_EVENTS, replace=False), deletes=BATCH_EVENTS // 20)


def test_a_million_rows_get_ranges_under_their_stream(binary, cli, free_port, serve, eventually):
    (cli.cwd / "landing").mkdir()
    # Embedded mode does not divide a table.
    client = Cli(BASELINE, cli.cwd, TIDEGATE_LOCAL=str(cli.cwd / "embedded"), TIDEGATE_LAKE=str(cli.cwd / "lake"))
    schema = [
        {"name": name, "type": kind} for name, kind in {"id": "long", "seq": "long", "deleted": "boolean"}.items()
    ]
    client.create({"name": "t", "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "deleted", "schema": schema})
    stream = Stream(client)
    stream.apply(np.arange(ROWS), deletes=0)
    assert not client.json("table", "describe", "t").get("key_ranges")

    nodes = Nodes(cli, free_port, serve, eventually)
    nodes.settings["TIDEGATE_CLUSTER_KEYS_PER_RANGE"] = "10000"
    for name in META + WORKERS:
        nodes.start(name, binary)
    nodes.wait()
    client = stream.client = nodes.client
    client.run("recover")

    def ranges():
        return client.json("table", "describe", "t").get("key_ranges", [])

    def advance(batches):
        target = len(stream.versions) + batches
        eventually(lambda: running.done() or len(stream.versions) >= target, seconds=300)
        assert not running.done(), running.exception()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(stream.run)
        try:
            advance(3)
            eventually(lambda: running.done() or len(ranges()) >= 6, seconds=600)
            advance(10)
        finally:
            stream.stopping.set()
    running.result()

    assert {part["owner"] for part in ranges()} == {nodes.listed()[name]["node_id"] for name in WORKERS}
    location = client.location("t")
    assert versions_by_batch(location) == stream.versions
    found = open_duckdb(("delta",)).execute("SELECT id, seq FROM delta_scan(?) ORDER BY id", [location]).fetchnumpy()
    assert np.array_equal(found["id"], np.flatnonzero(stream.sequences))
    assert np.array_equal(found["seq"], stream.sequences[found["id"]])
    client.run("verify", "t", "--index")
