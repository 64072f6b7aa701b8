"""Everything at once on three metadata nodes and three workers: a PostgreSQL mirror under migrations and edits of its
file, streams of small batches, and long jobs on the same tables, while nodes fail. Fails unless every job succeeds,
every table is exact, a broken view has an alert until it is corrected, and the lake has no masked value and no customer
whom a cascade has erased."""

import argparse
import itertools
import json
import os
import random
import shutil
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from harness.cluster.nodes import Cluster, CommandFailed
from harness.cluster.processes import wait_for
from harness.cluster.stores import TESTS, SeaweedStore, find_weed, seaweedfs
from harness.production.cluster import METADATA_NODES, WORKERS, Faults
from harness.production.privacy import SECRET, Customers
from harness.production.tables import LAYOUTS, TIE_WINNERS, EventTable, MirroredTable
from harness.production.views import AccountViews, BrokenViews
from harness.report import publish, table

SCHEDULERS = 2
SMALL_BATCH_EVENTS = 50
TIMELINE_ROWS = 20
# How long one submission is retried, a job may take, and the mirror may need to catch up at the end.
TIMEOUT = 600
# The errors after which a client may repeat a command under its id.
TEMPORARY_CODES = ["UNAVAILABLE", "NOT_LEADER", "OUTCOME_UNKNOWN", "TIMED_OUT", "FENCED"]


class Timeline:
    """Measurements and events, by the interval in which they ended. `log` has each with its time, as it happens."""

    def __init__(self, interval: float, log: Path) -> None:
        self.log = log
        self.interval = interval
        self.start = time.monotonic()
        self.values: defaultdict[tuple[int, str], list[Any]] = defaultdict(list)

    def add(self, series: str, value: object) -> None:
        self.values[int((time.monotonic() - self.start) / self.interval), series].append(value)
        with self.log.open("a") as log:
            print(datetime.now(UTC).isoformat(), series, value, file=log)

    def render(self) -> str:
        header = ["Second", "Small batches", "Slowest (s)", "Resubmitted", "Mirror lag (s)", "Jobs", "Events"]
        return table(header, map(self.row, range(max((number for number, _ in self.values), default=0) + 1)))

    def row(self, number: int) -> list[object]:
        def values(series: str) -> list[Any]:
            return self.values.get((number, series), [])

        return [
            round(number * self.interval),
            len(values("batch")),
            max(values("batch"), default=None),
            len(values("resubmission")),
            max(values("lag"), default=None),
            "; ".join(values("job")),
            "; ".join(values("event")),
        ]


class Load:
    """The clients of one run. Each has its own random numbers, which the seed determines."""

    def __init__(
        self, cluster: Cluster, store: SeaweedStore, postgres: Any, hook: Any, arguments: argparse.Namespace
    ) -> None:
        self.cluster = cluster
        self.store = store
        self.seed = arguments.seed
        self.rows = arguments.rows
        self.has_tiny_ranges = arguments.tiny_ranges
        self.layout = arguments.layout
        self.latest = EventTable("latest", 1, self.rows, cluster.directory, arguments.ties)
        self.history = EventTable("history", 2, self.rows, cluster.directory, arguments.ties)
        self.people = MirroredTable(postgres, self.rows)
        self.views = AccountViews(self.people.sql, cluster.call)
        self.broken_views = BrokenViews(self.people.sql, cluster.call, hook)
        self.customers = Customers(self.people.sql, cluster.call)
        self.exports = store.create("exports")
        self.timeline = Timeline(max(10, arguments.seconds / TIMELINE_ROWS), cluster.directory / "clients.log")
        self.is_over = threading.Event()
        self.version_locks = {target.name: threading.Lock() for target in (self.latest, self.history, self.people)}
        self.job_numbers = itertools.count()
        self.job_kinds = itertools.count(arguments.seed)
        self.succeeded = Counter[str]()
        self.problems: list[str] = []

    def pipeline(self) -> str:
        pipeline = self.customers.add_to(self.people.pipeline() | self.views.section())
        return json.dumps(self.broken_views.add_to(pipeline))

    def create_tables(self) -> None:
        definition = self.cluster.directory / "definition.json"
        for events in (self.latest, self.history):
            definition.write_text(json.dumps(events.spec(self.layout)))
            self.cluster.call("table", "create", "-f", definition)
        definition.write_text(self.pipeline())
        self.cluster.call("pipeline", "create", "-f", definition)
        self.await_mirror()
        self.problems += self.broken_views.expect(["current", "current"], TIMEOUT)
        if self.has_tiny_ranges:
            # Even a short run then starts on ranges, and its backfills split them.
            for events in (self.latest, self.history):
                _, path = events.write(random.Random(self.seed), self.rows // 4, delete_share=0)
                self.cluster.call("apply", events.name, path)
            for name in self.version_locks:
                wait_for(f"the division of {name} into key ranges", partial(self.is_divided, name))

    def is_divided(self, name: str) -> bool:
        return self.count_ranges(name) > 1

    def count_ranges(self, name: str) -> int:
        return len(self.cluster.call("table", "describe", name).get("key_ranges", [])) or 1

    def run(self, seconds: float) -> None:
        faults = Faults(self.cluster, random.Random(f"{self.seed} faults"))
        # Each client repeats one step, with a pause of so many seconds.
        clients: list[tuple[Callable[[random.Random], None], float]] = [
            (partial(self.upload, self.latest), 0.5),
            (partial(self.upload, self.history), 0.5),
            (self.people.change_rows, 0.2),
            (lambda _: self.timeline.add("event", self.people.migrate()), 30),
            (self.views.transfer, 0.2),
            (lambda _: self.broken_views.migrate(), seconds / 4),
            (self.customers.change_row, 0.5),
            (self.edit_pipeline, 25),
            (lambda _: self.timeline.add("event", faults.strike()), 5),
            (lambda _: self.measure_lag(), 2),
            *[(self.run_job, 1)] * SCHEDULERS,
        ]
        self.timeline.start = time.monotonic()
        with ThreadPoolExecutor(len(clients)) as threads:
            running = [threads.submit(self.repeat, number, *client) for number, client in enumerate(clients)]
            try:
                wait(running, seconds, FIRST_EXCEPTION)
            finally:
                self.is_over.set()
        for client in running:
            client.result()

    def repeat(self, number: int, step: Callable[[random.Random], None], pause: float) -> None:
        dice = random.Random(f"{self.seed} client {number}")
        while not self.is_over.wait(pause):
            step(dice)

    def insist(self, dice: random.Random, *words: object) -> Any:
        """Repeats a command that has an id until a node accepts it."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                return self.cluster.call(*words, first_node=dice.randrange(len(METADATA_NODES)))
            except CommandFailed as error:
                is_temporary = any(f"error[{code}]" in str(error) for code in TEMPORARY_CODES)
                if not is_temporary or time.monotonic() > deadline:
                    raise
                time.sleep(0.5)
                if words[0] == "apply":
                    self.timeline.add("resubmission", error)

    def upload(self, events: EventTable, dice: random.Random) -> None:
        seq, path = events.write(dice, SMALL_BATCH_EVENTS, delete_share=0.1)
        start = time.monotonic()
        self.insist(dice, "apply", events.name, path, "--batch-id", f"upload-{seq}")
        self.timeline.add("batch", time.monotonic() - start)

    def edit_pipeline(self, dice: random.Random) -> None:
        self.timeline.add("event", self.people.edit_file(dice))
        self.replace_pipeline(dice)

    def replace_pipeline(self, dice: random.Random) -> None:
        definition = self.cluster.directory / "definition.json"
        definition.write_text(self.pipeline())
        self.insist(dice, "pipeline", "create", "--replace", "-f", definition)

    def mirror_time(self) -> float | None:
        """The source's time as the mirror has it; None while it cannot be read."""
        with suppress(CommandFailed, IndexError):
            return float(self.cluster.call("read", "shop.clock")[0]["seconds"])
        return None

    def measure_lag(self) -> None:
        now = time.time()
        if mirrored := self.mirror_time():
            self.timeline.add("lag", max(0.0, now - mirrored))

    def await_mirror(self) -> None:
        now = time.time()
        self.people.sql("UPDATE clock SET seconds = extract(epoch FROM now())")
        while (self.mirror_time() or 0) < now or not self.has_copied():
            if time.time() > now + TIMEOUT:
                sys.exit(f"the mirror did not catch up: {self.cluster.call('pipeline', 'status', 'shop')}")
            time.sleep(0.5)

    def has_copied(self) -> bool:
        status = self.cluster.call("pipeline", "status", "shop")
        states = {source["state"] for source in status.get("source_tables", [])}
        return states == {"following"} and all(target["pending"] == 0 for target in status["tables"])

    def next_job(self, dice: random.Random) -> tuple[str, str, list[object]]:
        """The kind, the table and the command of a job."""
        job_id = f"job-{next(self.job_numbers)}"
        events = dice.choice([self.latest, self.history])
        tables: list[EventTable | MirroredTable] = [self.latest, self.history, self.people]
        target = dice.choice(tables)
        kinds = ["backfill", "optimize", "cascade", "snapshot", "erase", "backfill", "export"]
        kind = kinds[next(self.job_kinds) % len(kinds)]
        if kind == "backfill":
            _, path = events.write(dice, self.rows // 2, delete_share=0.05)
            return kind, events.name, ["apply", events.name, self.store.upload(path), "--batch-id", job_id]
        if kind == "snapshot":
            seq, path = self.latest.write(dice, self.rows // 2, delete_share=0)
            self.latest.snapshot_position = max(seq, self.latest.snapshot_position)
            options: list[object] = ["--snapshot", "--snapshot-position", seq, "--batch-id", job_id]
            return kind, self.latest.name, ["apply", self.latest.name, self.store.upload(path), *options]
        if kind == "erase":
            key = dice.randrange(self.rows)
            target.erased.add(key)
            return kind, target.name, ["erase", target.name, "--key", key, "--block", "--job-id", job_id]
        if kind == "cascade":
            return kind, self.customers.name, [*self.customers.erasure(dice), "--job-id", job_id]
        if kind == "export":
            return kind, target.name, ["export", target.name, f"{self.exports}/{job_id}", "--job-id", job_id]
        return kind, target.name, ["optimize", target.name, "--full", "--job-id", job_id]

    def run_job(self, dice: random.Random) -> None:
        kind, name, command = self.next_job(dice)
        # An export reads the version of its submission, and must fail if an erasure deletes that version.
        with self.version_locks[name] if kind in ("erase", "export") else nullcontext():
            self.follow_job(dice, kind, name, command)

    def follow_job(self, dice: random.Random, kind: str, name: str, command: list[object]) -> None:
        """Submits a job once, and follows it to its end."""
        start = time.monotonic()
        job_id = self.insist(dice, *command, "--no-wait").get("job_id")
        if job_id is None:
            # The response was lost, and the batch had committed by the time of the retry.
            self.succeeded[kind] += 1
            return
        retries = 0
        while (job := self.insist(dice, "job", "show", job_id))["finished_at"] is None:
            if time.monotonic() - start > TIMEOUT:
                raise TimeoutError(f"a job did not finish: {job}")
            activity = job.get("activity", {})
            retries = max(retries, activity.get("restarts", 0) + activity.get("retried_tasks", 0))
            time.sleep(1)
        seconds = time.monotonic() - start
        self.timeline.add("job", f"{kind} {name} {seconds:.0f} s, {retries + job['takeovers']} retries")
        if missed := (job.get("result") or {}).get("not_reached"):
            self.report_problem(f"{kind} of {name} did not reach {missed}")
        elif job["state"] == "succeeded":
            self.succeeded[kind] += 1
            if kind in ("backfill", "snapshot", "export"):
                # The inputs and exports of a long run would fill the disk.
                _, _, url, *_ = command
                self.store.delete_directory(str(url))
        else:
            self.report_problem(f"{kind} of {name} {job['state']}: {job.get('error')}")

    def report_problem(self, problem: str) -> None:
        self.problems.append(problem)
        print(f"Second {time.monotonic() - self.timeline.start:.0f}: {problem}", file=sys.stderr)

    def check_feed(self, reader: Any) -> None:
        """Erasures delete earlier versions, so this applies one more batch."""
        seq, path = self.latest.write(random.Random(self.seed), self.rows // 20, delete_share=0.1)
        version = self.insist(random.Random(seq), "apply", self.latest.name, path, "--batch-id", "last")["version"]
        changes = self.cluster.call("changes", self.latest.name, "--from", version, "--to", version)
        _, missing, extra = self.latest.feed_differences(reader, self.cluster.lake, version, changes)
        if missing or extra:
            self.problems.append(f"the feed of version {version}: {missing} rows are missing and {extra} are extra")

    def compare(self) -> str:
        """Reads every table with DuckDB, and returns the result as a Markdown table."""
        self.people.excludes_notes = False
        self.replace_pipeline(random.Random(self.seed))
        self.await_mirror()
        if plan := self.cluster.call("pipeline", "validate", "-f", self.cluster.directory / "definition.json")["plan"]:
            self.problems.append(f"the tables differ from the pipeline file: {plan}")
        self.problems += self.views.problems(TIMEOUT)
        self.problems += self.broken_views.problems(partial(self.replace_pipeline, random.Random(self.seed)), TIMEOUT)
        self.problems += self.customers.problems(self.store, "lake")
        reader = self.store.open_reader()
        mirror = self.cluster.call("table", "describe", self.people.name)["location"]
        results = {events.name: events.differences(reader, self.cluster.lake) for events in (self.latest, self.history)}
        results[self.people.name] = self.people.differences(reader, mirror)
        notes = self.cluster.call("table", "describe", "shop.notes")["location"]
        results["shop.notes"] = self.people.note_differences(reader, notes)
        for name, (_, missing, extra) in results.items():
            if missing or extra:
                self.problems.append(f"table {name}: {missing} rows are missing and {extra} are extra")
            try:
                self.cluster.call("verify", name, "--index")
            except CommandFailed as error:
                self.problems.append(str(error))
        self.check_feed(reader)
        if self.has_tiny_ranges:
            undivided = [name for name in self.version_locks if not self.is_divided(name)]
            self.problems += [f"table {name} has lost its key ranges" for name in undivided]
        rows = [[name, *counts, self.count_ranges(name)] for name, counts in results.items()]
        return table(["Table", "Rows", "Missing", "Extra", "Key ranges"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--seed", type=int, default=1, help="determines the data, the jobs and the faults")
    parser.add_argument("--seconds", type=float, default=600, help="how long new work is submitted")
    parser.add_argument("--rows", type=int, default=100_000, help="the keys of each table")
    parser.add_argument("--tiny-ranges", action="store_true", help="divide the tables into key ranges with owners")
    parser.add_argument("--layout", choices=LAYOUTS, default="plain", help="of the event tables, by a column of days")
    parser.add_argument("--ties", choices=TIE_WINNERS, default="later_batch", help="the event tables' rule for ties")
    arguments = parser.parse_args()
    sys.path[:0] = [str(TESTS / "e2e"), str(TESTS / "e2e/postgres")]

    directory = Path(tempfile.mkdtemp(prefix="tidegate-production-"))
    print(f"Seed {arguments.seed}. The logs are in {directory}, which is kept if the run fails.", flush=True)
    with ExitStack() as stack:
        store = stack.enter_context(seaweedfs(find_weed(), directory / "store"))
        postgres = import_module("postgres_server").Server(directory)
        stack.callback(postgres.close)
        # Small inputs make many tasks.
        settings = {"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "256KiB", "TIDEGATE_EXPORTS_PREFIXES": "s3://exports"}
        hook = stack.enter_context(import_module("support.webhook_receiver").receiving())
        settings["HOOK"] = hook.url
        if arguments.tiny_ranges:
            settings["TIDEGATE_CLUSTER_KEYS_PER_RANGE"] = str(max(1, arguments.rows // 32))
            # The owners write the deletion vectors only if those of the table exceed an eighth of this.
            settings["TIDEGATE_CLUSTER_BYTES_PER_WORKER"] = "16KiB"
            # The index exceeds an eighth of such a cache, so that the smallest batches go to the owners too.
            settings["TIDEGATE_STORES_CACHE_SIZE"] = f"{max(1, arguments.rows // 64)}KiB"
        cluster = Cluster(
            arguments.bin.resolve(),
            store,
            directory,
            len(WORKERS),
            variables=settings | SECRET,
            metadata_names=METADATA_NODES,
            lake_name="lake",
            is_measured=False,
        )
        stack.callback(cluster.kill_all)
        cluster.start()
        load = Load(cluster, store, postgres, hook, arguments)
        load.create_tables()
        try:
            load.run(arguments.seconds)
        finally:
            print(f"\n{load.timeline.render()}", flush=True)
        jobs = ", ".join(f"{count} {kind}" for kind, count in sorted(load.succeeded.items()))
        text = f"{load.compare()}\n\nJobs that succeeded: {jobs}."
    times = os.times()
    text += f" CPU time: {times.user + times.system:.0f} s in this program,"
    text += f" {times.children_user + times.children_system:.0f} s in servers and commands."
    publish("production", text, arguments.bin, record=False)
    if load.problems:
        sys.exit("\n".join(load.problems))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
