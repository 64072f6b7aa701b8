"""Measures one command: what each process used, in total and in each phase that the coordinator logs."""

import json
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise

from harness.cluster.faults import Fault, KilledWorker
from harness.cluster.nodes import COORDINATOR, Deployment
from harness.cluster.processes import Command, Server, Usage

FIRST_PHASE, PHASE_MESSAGE = "submit", "phase started"


@dataclass(frozen=True)
class Phase:
    name: str
    busiest: str
    # The CPU time of the busiest process, multiplied by its slowdown.
    seconds: float
    total_cpu_seconds: float


@dataclass(frozen=True)
class Kill:
    worker: str
    phase: str
    wall_seconds: float


@dataclass(frozen=True)
class Measurement:
    usage: dict[str, Usage]
    phases: list[Phase]
    wall_seconds: float
    kill: Kill | None

    def cpu_seconds(self) -> float:
        return sum(usage.cpu_seconds for usage in self.usage.values())

    def critical_seconds(self) -> float:
        """The duration with one core for each process, if the network and the store took no time."""
        return sum(phase.seconds for phase in self.phases)


@dataclass(frozen=True)
class Sample:
    """The CPU clocks of all processes at the start of a phase."""

    phase: str
    clocks: Mapping[str, float]


def started_phase(line: str) -> str | None:
    if PHASE_MESSAGE not in line or not line.startswith("{"):
        return None
    record = json.loads(line)
    return str(record["phase"]) if record.get("message") == PHASE_MESSAGE else None


def phases_between(samples: Sequence[Sample], fault: Fault) -> list[Phase]:
    """The last sample marks the end. A phase that starts again is a new phase, with its own busiest process."""
    phases = []
    for start, end in pairwise(samples):
        used = {name: seconds - start.clocks.get(name, 0.0) for name, seconds in end.clocks.items()}
        seconds, busiest = max((seconds * fault.slowdown(name), name) for name, seconds in used.items())
        phases.append(Phase(start.phase, busiest, seconds, sum(used.values())))
    return phases


def measure(deployment: Deployment, words: Sequence[str], fault: Fault, is_job: bool = False) -> Measurement:
    """With `is_job`, the command is submitted with --no-wait, and the measured client waits for its job."""
    nodes = deployment.nodes
    before = {name: node.usage() for name, node in nodes.items()}
    for node in nodes.values():
        node.reset_peak()
    samples = [Sample(FIRST_PHASE, {name: usage.cpu_seconds for name, usage in before.items()})]
    processes: dict[str, Server | Command] = dict(nodes)

    def sample(line: str) -> None:
        if phase := started_phase(line):
            samples.append(Sample(phase, {name: process.cpu_seconds() for name, process in processes.copy().items()}))

    if coordinator := nodes.get(COORDINATOR):
        coordinator.log.listener = sample
    start, kill = time.monotonic(), None
    if is_job:
        words = ["job", "wait", deployment.run(*words, "--no-wait")["job_id"]]
    with closing(Command(deployment.command(*words), deployment.store.variables)) as command:
        processes[deployment.command_name] = command
        while command.is_running():
            command.cpu_seconds()
            fault.tick()
            if not kill and (killed := [name for name, node in nodes.items() if node.final]):
                kill = Kill(killed[0], samples[-1].phase, time.monotonic() - start)
        wall_seconds, own = time.monotonic() - start, command.usage()
    if coordinator:
        coordinator.log.listener = None
    started = samples.copy()
    after = {name: node.usage() for name, node in nodes.items()}
    if not own:
        logs = "".join(f"{name}:\n{tail}" for name, node in nodes.items() if (tail := node.log.tail()))
        sys.exit(f"{logs}`tidegate {' '.join(words)}` failed ({deployment.title}):\n{command.log.tail()}")
    if isinstance(fault, KilledWorker) and not kill:
        sys.exit(f"`tidegate {' '.join(words)}` finished before a worker was killed; increase --rows")
    own_usage = {deployment.command_name: own}
    end = Sample("", {name: usage.cpu_seconds for name, usage in (after | own_usage).items()})
    used = {name: usage.since(before[name]) for name, usage in after.items()} | own_usage
    return Measurement(used, phases_between([*started, end], fault), wall_seconds, kill)
