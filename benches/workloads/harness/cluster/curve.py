"""The scaling workloads, each in an embedded process and on clusters of several sizes."""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from harness.cluster.faults import Fault, SlowWorker, kill_after
from harness.cluster.inputs import FILES, Input, Inputs
from harness.cluster.measure import Measurement, measure
from harness.cluster.nodes import Cluster, Deployment
from harness.cluster.report import curve, print_details
from harness.cluster.stores import Store
from harness.payments import TYPES, checksum

# A worker is killed once the workers have used this fraction of the embedded process's CPU time.
KILLED_AT = 2 / 3
SCHEMA = [
    {"name": name, "type": kind} | ({"encoding": "epoch_us"} if name == "created" else {})
    for name, (kind, _) in TYPES.items()
]
SPECS: dict[str, dict[str, object]] = {
    "changes": {"sequence_by": "seq"},
    "snapshot": {"mode": "snapshot"},
    "debezium": {"source": {"format": "debezium"}},
}


@dataclass(frozen=True)
class Step:
    """One command on a table."""

    table: str
    # Selects the source, which also has the expected rows.
    input: Callable[[Inputs], Input]
    action: Literal["apply", "upload", "optimize", "verify", "export"] = "apply"
    options: tuple[str, ...] = ()
    fault: Literal["slow", "killed"] | None = None
    # The step that must have run before. The first step creates the table from `spec`.
    previous: Step | None = None
    spec: str = "changes"


LOAD = Step("payments", lambda inputs: inputs.base)
UPDATE = Step("payments", lambda inputs: inputs.half, previous=LOAD)
FIRST_SNAPSHOT = Step("snapshots", LOAD.input, options=("--snapshot-version", "1"), spec="snapshot")
KEY_CHANGE = Step("events", lambda inputs: inputs.key_change, spec="debezium")
WORKLOADS = {
    "load": (f"Load from {FILES} Parquet files", LOAD),
    "update": ("Half of the rows change", UPDATE),
    "csv": ("Load from one CSV file", Step("from_csv", lambda inputs: inputs.csv)),
    "upload": ("Upload over Flight", Step("uploaded", LOAD.input, "upload")),
    "verify": ("`verify`", Step("payments", UPDATE.input, "verify", previous=UPDATE)),
    "verify_index": ("`verify --index`", Step("payments", UPDATE.input, "verify", ("--index",), previous=UPDATE)),
    "export": ("`export`, on a cluster as a job", Step("payments", UPDATE.input, "export", previous=UPDATE)),
    "optimize": ("`optimize --full`", Step("payments", UPDATE.input, "optimize", previous=UPDATE)),
    "snapshot": (
        "Snapshot in which 1% differs",
        Step("snapshots", lambda inputs: inputs.snapshot, options=("--snapshot-version", "2"), previous=FIRST_SNAPSHOT),
    ),
    "key_change": (
        "Debezium batch after a key change",
        Step("events", lambda inputs: inputs.events, previous=KEY_CHANGE),
    ),
    "slow": ("Load with one worker ten times slower", Step("slowed", LOAD.input, fault="slow")),
    "killed": ("Load with one worker killed", Step("interrupted", LOAD.input, fault="killed")),
}


class Runner:
    """Runs each step once on a deployment, and checks its result."""

    def __init__(self, deployment: Deployment, inputs: Inputs) -> None:
        self.deployment, self.inputs, self.done = deployment, inputs, dict[Step, Measurement]()

    def words(self, step: Step) -> list[str]:
        if step.action == "optimize":
            return ["optimize", step.table, "--full"]
        if step.action == "verify":
            return ["verify", step.table, *step.options]
        if step.action == "export":
            return ["export", step.table, self.deployment.export_url(step.table)]
        directory = step.input(self.inputs).directory
        source = str(directory) if step.action == "upload" else self.deployment.source(directory)
        return ["apply", step.table, source, *step.options]

    def fault(self, step: Step, baseline: Measurement | None) -> Fault:
        workers = self.deployment.workers()
        if step.fault == "killed" and baseline:
            return kill_after(workers, KILLED_AT * baseline.cpu_seconds())
        return SlowWorker(workers[0]) if step.fault == "slow" else Fault()

    def run(self, step: Step, baseline: Measurement | None = None) -> Measurement:
        if step in self.done:
            return self.done[step]
        if step.previous:
            self.run(step.previous)
        deployment, words = self.deployment, self.words(step)
        # Like the embedded process, the nodes start each step with empty memory caches.
        with deployment.running():
            if not step.previous:
                deployment.create_table(step.table, {"schema": SCHEMA, **SPECS[step.spec]})
            is_job = step.action == "export" and bool(deployment.nodes)
            self.done[step] = measure(deployment, words, self.fault(step, baseline), is_job)
        relation = deployment.exported(step.table) if step.action == "export" else deployment.relation(step.table)
        with deployment.store.open_reader() as reader:
            found, expected = checksum(reader, relation), step.input(self.inputs).expected
        if found != expected:
            sys.exit(f"after `tidegate {' '.join(words)}` ({deployment.title}): expected {expected}, found {found}")
        return self.done[step]


def run_workloads(
    deployment: Deployment, inputs: Inputs, steps: Mapping[str, Step], baselines: Mapping[str, Measurement]
) -> dict[str, Measurement]:
    runner, results = Runner(deployment, inputs), {}
    for title, step in steps.items():
        baseline = baselines.get(title)
        results[title] = runner.run(step, baseline)
        print_details(f"{title}: {deployment.store.title}, {deployment.title}", results[title], baseline)
    deployment.delete()
    return results


def run_curve(
    binary: Path, store: Store, inputs: Inputs, names: Sequence[str], sizes: Sequence[int], directory: Path
) -> str:
    """Prints each measurement, and returns the summary of the store."""
    steps = dict(WORKLOADS[name] for name in names)
    without_faults = {title: LOAD if step.fault else step for title, step in steps.items()}
    baselines = run_workloads(Deployment(binary, store, directory / "embedded"), inputs, without_faults, {})
    results = {}
    for workers in sizes:
        cluster = Cluster(binary, store, directory / f"cluster-{workers}", workers)
        # A batch fails if its only worker is killed.
        possible = {title: step for title, step in steps.items() if workers > 1 or step.fault != "killed"}
        results[cluster.title] = run_workloads(cluster, inputs, possible, baselines)
    return curve(f"{store.title}, {len(inputs.numbers):,} rows", baselines, results)
