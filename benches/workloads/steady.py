"""What a long stream of changes costs on a large table, including all maintenance.

Loads a table into a cluster, applies batches of updates, inserts and deletes without pauses, and compares the table
with a model. Temporary files, and a local cluster's lake, are stored in TMPDIR.
"""

import argparse
import json
import math
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import asdict, fields
from pathlib import Path

from cluster import isolate_environment
from harness.cluster.stores import LocalStore, find_weed, seaweedfs
from harness.report import DOCS, add_record_option, publish, shown
from harness.steady.lookups import CheckedLookups
from harness.steady.meters import Costs
from harness.steady.peers import DeltaRs, Paimon
from harness.steady.report import Measurements, Sample, all_rows, main_rows, plot, progress, summary
from harness.steady.stream import KEY_COLUMNS, LAYOUTS, Batch, Model, Shape, Stream
from harness.steady.targets import ExistingCluster, LocalCluster, Target

# A sample costs the coordinator CPU time, so only slow batches get one each.
SAMPLE_BATCHES, SAMPLE_SECONDS = 10, 5
# A local cluster's stream waits for vacuum while less disk space is free than this share of the loaded table.
DISK_RESERVE = 0.4
DISK_WAIT_SECONDS = 900
FAULTS = {
    "add_worker_at": LocalCluster.add_worker,
    "kill_worker_at": LocalCluster.kill_worker,
    "kill_coordinator_at": LocalCluster.kill_coordinator,
}
LOCAL_OPTIONS = ["workers", "store", "memory_limit", "env", "quick_load", "until_rewritten", "scan", "record", *FAULTS]


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a positive integer, found {text}")
    return int(text)


def variable(text: str) -> tuple[str, str]:
    name, separator, value = text.partition("=")
    if not name or not separator:
        raise argparse.ArgumentTypeError(f"expected NAME=VALUE, found {text}")
    return name, value


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")

    add = parser.add_argument_group("table and stream").add_argument
    add("--rows", type=positive, default=100_000_000, help="rows in the table (default: 100 million)")
    add("--width", type=positive, default=0, help="add a column of this many random characters to the four integers")
    add("--facts", choices=LAYOUTS, help="30 columns over 365 days in this layout, with mostly recent changes")
    add("--key", choices=KEY_COLUMNS, help="ascending integers (default), UUIDs (with --facts), or a tenant and an id")
    add("--ascending", action="store_true", help="80%% inserts at the end, and 20%% updates of recent rows")
    add("--recent", type=float, default=0, help="share of the changes in the latest 1%% of the keys (default: uniform)")
    add("--events", type=positive, default=50_000, help="changes in a batch (default: 50,000)")
    add("--batches", type=positive, help="default: changes for a fifth of the rows; with --until-rewritten, twice all")
    add("--retention", help="the table's deleted_file_retention, such as 5m")
    add("--vacuum-every", type=positive, metavar="BATCHES", help="also vacuum this often, concurrently with the stream")
    add("--load-rows", type=positive, default=100_000_000, help="rows in a batch of the load (default: 100 million)")
    add("--lookups", action="store_true", help="look up keys meanwhile, and compare each answer with the model")
    add("--restore-at", type=positive, nargs="+", default=[], metavar="BATCH", help="undo these batches with `restore`")
    add("--seed", type=positive, default=1)

    add = parser.add_argument_group("local cluster").add_argument
    add("--workers", type=positive, default=4, help="default: 4")
    add("--store", choices=["local", "s3"], default="local", help="a directory (default), or SeaweedFS on loopback")
    add("--memory-limit", help="each node's memory_limit, such as 2GiB")
    add("--env", type=variable, action="append", default=[], metavar="NAME=VALUE", help="a variable for each node")
    add("--quick-load", action="store_true", help="load on one node, which saves CPU time with ascending keys")
    add("--until-rewritten", action="store_true", help="stop when 99%% of the load is rewritten, within --batches")
    for flag, action in [
        ("--kill-worker-at", "kill the busiest worker"),
        ("--add-worker-at", "start another worker"),
        ("--kill-coordinator-at", "kill and restart the coordinator"),
    ]:
        add(flag, type=positive, nargs="+", default=[], metavar="BATCH", help=f"{action} during these batches")
    add("--scan", action="store_true", help="compare DuckDB's scan before and after `optimize --full`")

    add = parser.add_argument_group("existing cluster").add_argument
    add("--endpoint", help="its nodes, separated by commas; a new table is created, and dropped if the run succeeds")
    add("--metrics", nargs="+", default=[], metavar="URL", help="each node's /metrics, for all figures except latency")

    add = parser.add_argument_group("results").add_argument
    add("--settle", type=float, help="idle seconds after which maintenance has ended (default: 3; with --endpoint, 30)")
    add("--no-verify-index", action="store_true", help="skip `verify --index`; the rows are still compared")
    add("--paimon", action="store_true", help="apply the same stream to Apache Paimon; needs a JDK and Maven")
    add("--delta-rs", action="store_true", help="apply the same stream with the MERGE of delta-rs")
    add("--out", type=Path, default=Path("steady-report"), help="directory of the results (default: steady-report)")
    add("--name", default="steady", help="name of the result files, and of the section that --record replaces")
    add_record_option(parser)
    return parser


def arguments() -> argparse.Namespace:
    parser = argument_parser()
    options = parser.parse_args()
    options.bin = options.bin.absolute()
    options.key = options.key or ("uuid" if options.facts and not options.ascending else "int")
    changes = options.rows * 2 if options.until_rewritten else options.rows / 5
    options.batches = options.batches or math.ceil(changes / options.events)
    if options.settle is None:
        options.settle = 30 if options.endpoint else 3
    if not options.bin.is_file():
        parser.error(f"--bin: {options.bin} is not a file")
    if not 0 <= options.recent <= 1:
        parser.error(f"--recent: expected a share from 0 to 1, found {options.recent}")
    if options.events > options.rows // 2 or options.events * options.recent > options.rows // 100:
        parser.error("a batch can change at most half of the keys, and each recent key once; lower --events")
    if (options.facts or options.ascending) and options.recent:
        parser.error("--recent cannot be used with --facts or --ascending")
    if options.restore_at and (options.paimon or options.delta_rs):
        parser.error("--restore-at cannot be used with a peer")
    if options.metrics and not options.endpoint:
        parser.error("--metrics needs --endpoint")
    for name in LOCAL_OPTIONS:
        flag = f"--{name.replace('_', '-')}"
        if options.endpoint and getattr(options, name) != parser.get_default(name):
            parser.error(f"{flag} cannot be used with --endpoint")
        if name in FAULTS and max(getattr(options, name), default=0) > options.batches:
            parser.error(f"{flag}: the stream has only {options.batches} batches")
    for killed, batch in enumerate(sorted(set(options.kill_worker_at)), 1):
        if killed >= options.workers + sum(added <= batch for added in set(options.add_worker_at)):
            parser.error(f"--kill-worker-at: no worker would be left in batch {batch}")
    return options


class LoadTest:
    def __init__(self, options: argparse.Namespace, target: Target, inputs: Path) -> None:
        self.options = options
        self.target = target
        self.local = target if isinstance(target, LocalCluster) else None
        self.inputs = inputs
        self.shape = Shape(**{field.name: getattr(options, field.name) for field in fields(Shape)})
        self.stream = Stream(self.shape)
        self.model = Model(self.shape, options.batches)
        self.results = Measurements(self.shape)
        self.lookups = CheckedLookups(target.endpoint, target.table, self.model) if options.lookups else None
        self.acknowledged: list[tuple[str, int]] = []
        self.vacuum: Future[None] | None = None
        self.load_costs = Costs()
        self.loaded_files: dict[str, int] = {}

    def settle(self) -> None:
        while self.options.settle > 0 and not self.target.stays_idle(self.options.settle):
            pass

    def load_rows(self) -> None:
        spec = {"name": self.target.table, **self.shape.spec()}
        if self.options.retention:
            spec["deleted_file_retention"] = self.options.retention
        self.target.run("table", "create", "-f", "-", stdin=json.dumps(spec))
        print(f"Loading table {self.target.table}", flush=True)
        loaded = 0
        start = time.monotonic()
        for batch in self.stream.load():
            directory = self.inputs / f"load-{loaded}"
            directory.mkdir(exist_ok=True)
            batch.write(directory / f"{self.model.keys:012}.parquet")
            self.model.apply(batch)
            if self.model.keys >= min(self.shape.rows, loaded + self.options.load_rows):
                self.target.load(directory)
                shutil.rmtree(directory)
                loaded = self.model.keys
                print(f"Loaded {loaded:,} rows in {time.monotonic() - start:.0f} s", flush=True)
                if self.options.vacuum_every:
                    self.run_vacuum()

    def load(self) -> None:
        if self.local and self.options.quick_load:
            with self.local.undivided():
                self.load_rows()
                self.settle()
            # A commit starts the maintenance that divides the table into key ranges.
            empty = self.inputs / "empty.jsonl"
            empty.touch()
            self.target.apply(str(empty), empty.stem)
        else:
            self.load_rows()
        self.settle()
        description = self.target.describe()
        self.results.row_bytes = (description["bytes"] + description["index_bytes"]) / self.shape.rows
        self.load_costs = self.target.costs()
        if self.local:
            self.loaded_files = dict(self.local.files.live)
            microseconds = sum(self.load_costs.cpu_seconds.values()) * 1e6 / self.shape.rows
            self.results.notes.append(f"The load took {shown(microseconds)} CPU µs per row.")
            print(self.results.notes[-1], flush=True)

    def sample(self, seconds: float) -> Sample:
        description = self.target.describe()
        costs = self.target.costs().since(self.load_costs)
        sample = Sample(len(self.acknowledged), seconds, costs, description["dead_fraction"], description["files"])
        sample.ranges = len(description.get("key_ranges", [])) or 1
        sample.index_bytes = description["index_bytes"]
        if self.local:
            left = sum(size for path, size in self.loaded_files.items() if path in self.local.files.live)
            sample.rewritten = 1 - left / sum(self.loaded_files.values())
            sample.lake_bytes = sum(self.local.files.sizes.values())
        return sample

    def generate(self, number: int) -> Batch:
        batch = self.stream.next_batch()
        batch.write(self.inputs / f"batch-{number}.parquet")
        return batch

    def apply(self, number: int) -> None:
        path = self.inputs / f"batch-{number}.parquet"
        start = time.monotonic()
        self.acknowledged.append((path.stem, self.target.apply(str(path), path.stem)))
        self.results.latencies.append(time.monotonic() - start)
        path.unlink()

    def record_version(self, version: int) -> None:
        if self.lookups:
            self.lookups.record(version)

    def undo_batch(self) -> None:
        earlier = self.acknowledged[-1][1] - 1
        restored = self.target.run("restore", self.target.table, "--version", str(earlier), retry=True)
        self.model.undo()
        self.record_version(restored["version"])

    def inject_faults(self, number: int) -> None:
        faults = [fault for option, fault in FAULTS.items() if number in getattr(self.options, option)]
        if self.local and faults:
            # Aims at the middle of the batch.
            time.sleep(min(self.results.latencies[-3:], default=0) / 2)
            for fault in faults:
                outcome = fault(self.local)
                self.results.faults.append((number, outcome))
                print(f"Batch {number}: {outcome}", flush=True)

    def run_vacuum(self) -> None:
        self.target.run("vacuum", self.target.table, retry=True)

    def wait_for_disk_space(self, number: int) -> None:
        def is_short() -> bool:
            return shutil.disk_usage(self.inputs).free < self.results.row_bytes * self.shape.rows * DISK_RESERVE

        if not (self.local and self.options.vacuum_every and is_short()):
            return
        print("The disk is almost full; waiting for files to expire", flush=True)
        start = time.monotonic()
        while is_short():
            if time.monotonic() - start > DISK_WAIT_SECONDS:
                sys.exit("the disk is almost full; shorten --retention, or set TMPDIR to a larger disk")
            self.run_vacuum()
            time.sleep(5)
        self.results.notes.append(f"Batch {number} waited {time.monotonic() - start:.0f} s for disk space.")

    def start_vacuum(self, pool: ThreadPoolExecutor) -> None:
        """Automatic vacuum waits for 64 versions, by which time large batches can fill the disk."""
        if self.vacuum:
            if not self.vacuum.done():
                return
            self.vacuum.result()
        self.vacuum = pool.submit(self.run_vacuum)

    def run_stream(self) -> None:
        """Generates each batch while the cluster applies the previous one."""
        samples = self.results.samples
        batch = self.generate(1)
        samples.append(self.sample(0))
        print(f"The stream starts on {samples[0].ranges} ranges and {samples[0].files} files", flush=True)
        start = time.monotonic()
        interval = min(SAMPLE_BATCHES, math.ceil(self.options.batches / 20))
        self.record_version(self.target.describe()["version"])
        with ThreadPoolExecutor() as pool, self.lookups.running() if self.lookups else nullcontext():
            for number in range(1, self.options.batches + 1):
                self.wait_for_disk_space(number)
                modelled = pool.submit(self.model.apply, batch)
                following = pool.submit(self.generate, number + 1)
                faults = pool.submit(self.inject_faults, number)
                self.apply(number)
                modelled.result()
                faults.result()
                self.record_version(self.acknowledged[-1][1])
                if number in self.options.restore_at:
                    self.undo_batch()
                batch = following.result()
                seconds = time.monotonic() - start
                is_due = number - samples[-1].batches >= interval or seconds - samples[-1].seconds > SAMPLE_SECONDS
                if is_due or number == self.options.batches:
                    samples.append(self.sample(seconds))
                    print(progress(samples[-1], self.shape.events), flush=True)
                    if self.options.until_rewritten and samples[-1].is_rewritten():
                        break
                if self.options.vacuum_every and number % self.options.vacuum_every == 0:
                    self.start_vacuum(pool)
        if self.vacuum:
            self.vacuum.result()
        # The last sample includes the maintenance that the stream has left.
        self.settle()
        samples[-1] = self.sample(samples[-1].seconds)
        if self.lookups:
            self.results.notes.append(self.lookups.summary())
        if self.target.retries:
            self.results.notes.append(f"Retries while the cluster was unavailable: {self.target.retries}.")
        if failures := self.target.metrics.failures:
            self.results.notes.append(f"Failed scrapes, which can make the figures too low: {failures}.")
        if any(batch > samples[-1].batches for option in FAULTS for batch in getattr(self.options, option)):
            self.results.notes.append("The stream ended before some of the requested kills or additions.")

    def verify(self) -> None:
        print("Comparing the table with the model", flush=True)
        if (found := self.target.checksum(self.shape)) != (expected := self.model.checksum()):
            sys.exit(f"the table differs from the model: expected the row count and sums {expected}, found {found}")
        history = self.target.run("table", "history", self.target.table, retry=True)
        ids = {batch_id for batch_id, _ in self.acknowledged}
        committed = {(entry["batch_id"], entry["version"]) for entry in history if entry["batch_id"] in ids}
        if differences := committed.symmetric_difference(self.acknowledged):
            sys.exit(f"the history differs from the acknowledged versions: {sorted(differences)[:10]}")
        if not self.options.no_verify_index:
            print("The rows match; verifying the index", flush=True)
            self.target.run("verify", self.target.table, "--index", retry=True)
        self.results.is_verified = True
        self.results.notes.append(f"The table's {expected[0]:,} rows match the model.")

    def verify_between_scans(self, cluster: LocalCluster) -> None:
        """Scans before the idle table is tidied, and verifies before compaction rebuilds its index."""
        description = cluster.describe()
        streamed = cluster.scan_seconds(description["version"])
        self.verify()
        cluster.run("optimize", cluster.table, "--full")
        compacted = cluster.scan_seconds(cluster.describe()["version"])
        self.results.notes.append(
            f"With {description['dead_fraction']:.1%} dead rows, DuckDB's scan takes {shown(streamed)} CPU seconds, "
            f"{shown(streamed / compacted)} times as long as after `optimize --full`."
        )


@contextmanager
def open_target(options: argparse.Namespace, directory: Path, inputs: Path) -> Iterator[Target]:
    if options.endpoint:
        target = ExistingCluster(options.bin, options.endpoint, options.metrics, directory)
        yield target
        target.run("table", "drop", target.table, "--yes")
        return
    weed = find_weed() if options.store == "s3" else None
    isolate_environment()
    settings = dict(options.env)
    if options.memory_limit:
        settings["TIDEGATE_MEMORY_LIMIT"] = options.memory_limit
    with seaweedfs(weed, directory / "s3") if weed else nullcontext(LocalStore(directory / "lakes", inputs)) as store:
        cluster = LocalCluster(options.bin, store, directory, options.workers, settings)
        with cluster.running(options.out / f"{options.name}.log"):
            yield cluster
        cluster.cluster.delete()


def save(results: Measurements, directory: Path, name: str) -> None:
    if len(results.samples) > 1:
        (directory / f"{name}.json").write_text(json.dumps(asdict(results), indent=1))
        (directory / f"{name}.md").write_text(f"{summary(results, all_rows(results))}\n")
        (directory / f"{name}.svg").write_text(plot(results))
        print(f"The figures, samples and plot are in {directory}", flush=True)


def main() -> None:
    options = arguments()
    options.out.mkdir(parents=True, exist_ok=True)
    # Stops the child processes and deletes the files, as an interrupt does.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="tidegate-steady-"))).resolve()
        inputs = directory / "inputs"
        inputs.mkdir()
        wanted = {Paimon: options.paimon, DeltaRs: options.delta_rs}
        peers = [peer(directory / peer.name) for peer, is_wanted in wanted.items() if is_wanted]
        with open_target(options, directory, inputs) as target:
            test = LoadTest(options, target, inputs)
            results = test.results
            # A failed or interrupted run keeps its samples too.
            cleanup.callback(save, results, options.out, options.name)
            test.load()
            test.run_stream()
            if test.local and options.scan:
                test.verify_between_scans(test.local)
            else:
                test.verify()
        if options.until_rewritten and not results.samples[-1].is_rewritten():
            sys.exit(f"loaded files remain after {options.batches} batches; raise --batches")
        for peer in peers:
            results.notes.append(peer.measure(test.shape, len(test.acknowledged)))
    text = summary(results, main_rows(results) if options.record else all_rows(results))
    if options.record:
        (DOCS / f"images/{options.name}.svg").write_text(plot(results))
        text += f"\n\n![Costs of the stream over time](images/{options.name}.svg)"
    if options.endpoint:
        print(f"\n{text}")
    else:
        publish(options.name, text, options.bin, options.record)


if __name__ == "__main__":
    main()
