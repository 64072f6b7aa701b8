"""A load, an update and a full compaction of a large table, on workers with little memory, one of which is killed."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import duckdb

from harness.cluster.faults import KilledWorker
from harness.cluster.inputs import FILES, split
from harness.cluster.measure import measure
from harness.cluster.nodes import COORDINATOR, Cluster
from harness.cluster.relay import Relay, relay
from harness.cluster.report import MIB, print_details
from harness.cluster.stores import SeaweedStore
from harness.narrow import CHECKSUM
from harness.orders import export
from harness.payments import Checksum
from harness.report import table

TABLE, MEMORY_LIMIT = "accounts", "1GiB"
SCHEMA = [{"name": "id", "type": "string"}, {"name": "seq", "type": "long"}, {"name": "amount", "type": "long"}]
UPDATE_STRIDE = 10
# A row takes about this much in a data file, most of it for the random key.
STORED_ROW_BYTES = 20
HEADER = [
    "CPU (s)",
    "Wall (s)",
    "Workers' peak (MiB)",
    "Coordinator's peak (MiB)",
    "Index before (MiB)",
    "Workers' index downloads (MiB)",
    "Relative to the index",
    "Coordinator's index downloads (MiB)",
]


def accounts(numbers: range, seq: int) -> str:
    """A relation of narrow rows, each a function of its number and the sequence."""
    return f"""(
        SELECT md5(n::TEXT)::UUID::TEXT AS id, {seq}::BIGINT AS seq, (hash(n, {seq}) % 10000)::BIGINT AS amount
        FROM range({numbers.start}, {numbers.stop}, {numbers.step}) AS numbers(n)
    )"""


def checksum(database: duckdb.DuckDBPyConnection, relation: str) -> Checksum:
    ((count, digest),) = database.execute(CHECKSUM + relation).fetchall()
    return Checksum(count, digest or 0)


def upload(store: SeaweedStore, directory: Path, numbers: range, seq: int) -> tuple[str, Checksum]:
    """Writes source files into the bucket, with one at a time on the local disk. Returns their URL and checksum."""
    directory.mkdir()
    rows = Checksum()
    for part, share in enumerate(split(numbers, FILES)):
        path = export(f"FROM {accounts(share, seq)}", directory / f"{part:02}.parquet")
        # Reading the keys is cheaper than generating them again.
        rows += checksum(duckdb.default_connection(), f"'{path}'")
        url = store.upload(path)
        path.unlink()
    return url, rows


def run_step(
    cluster: Cluster, relays: Mapping[str, Relay], title: str, words: Sequence[str], written: int, expected: Checksum
) -> list[object]:
    """Runs a command that writes `written` rows, and returns its row of the summary."""
    index_bytes = cluster.run("table", "describe", TABLE)["index_bytes"]
    for each in relays.values():
        each.reset()

    def is_half_written() -> bool:
        return sum(each.counts["data"] for each in relays.values()) >= written * STORED_ROW_BYTES / 2

    result = measure(cluster, words, KilledWorker(cluster.workers(), is_half_written))
    downloads = {name: each.counts["index"] for name, each in relays.items()}
    print_details(title, result)
    rows = [[name, size / MIB] for name, size in downloads.items()]
    print(table(["Process", "Index downloads (MiB)"], rows), end="\n\n", flush=True)
    cluster.replace_killed()
    with cluster.store.open_reader() as reader:
        if (found := checksum(reader, cluster.relation(TABLE))) != expected:
            sys.exit(f"after `tidegate {' '.join(words)}`: expected {expected}, found {found}")
    downloaded = sum(downloads[name] for name in cluster.worker_names)
    return [
        title,
        result.cpu_seconds(),
        result.wall_seconds,
        round(max(result.usage[name].peak_mib for name in cluster.worker_names)),
        round(result.usage[COORDINATOR].peak_mib),
        index_bytes / MIB,
        downloaded / MIB,
        downloaded / index_bytes if index_bytes else None,
        downloads[COORDINATOR] / MIB,
    ]


def run_large(binary: Path, store: SeaweedStore, rows: int, workers: int, directory: Path) -> str:
    """Prints each measurement, and returns the summary."""
    numbers, changed = range(rows), range(0, rows, UPDATE_STRIDE)
    database = duckdb.default_connection()
    database.execute("SET enable_progress_bar = false")
    expected, replaced = Checksum(), checksum(database, accounts(changed, 1))
    relays: dict[str, Relay] = {}

    def variables_of(name: str) -> dict[str, str]:
        limit = {} if name == COORDINATOR else {"TIDEGATE_MEMORY_LIMIT": MEMORY_LIMIT}
        return {"AWS_ENDPOINT_URL": relays[name].url, **limit}

    cluster, summary = Cluster(binary, store, directory / "cluster", workers, variables_of), []
    batches = [("Load", numbers, Checksum()), ("A tenth of the rows change", changed, replaced)]
    with ExitStack() as stack:
        relays |= {name: stack.enter_context(relay(store.port)) for name in [COORDINATOR, *cluster.worker_names]}
        stack.enter_context(cluster.running())
        cluster.create_table(TABLE, {"schema": SCHEMA, "sequence_by": "seq"})
        for seq, (title, keys, removed) in enumerate(batches, 1):
            source, added = upload(store, directory / f"batch-{seq}", keys, seq)
            expected += added - removed
            summary.append(run_step(cluster, relays, title, ["apply", TABLE, source], len(keys), expected))
            store.delete_sources()
        summary.append(run_step(cluster, relays, "`optimize --full`", ["optimize", TABLE, "--full"], rows, expected))
    return table([f"{rows:,} rows, {cluster.title} of {MEMORY_LIMIT}", *HEADER], summary)
