"""Measures the CPU time of tests, including all processes that they start.

The tests keep every core busy, so CPU time shows what a test costs, and wall time only what else was running.
"""

import collections
import contextlib
import ctypes
import os
import resource
from dataclasses import dataclass
from pathlib import Path

DEFAULT_LOGS = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[1] / "target"), "test-logs")
PR_SET_CHILD_SUBREAPER = 36
TESTS_IN_REPORT = 20
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
# Fields of /proc/PID/stat, counted after the program's name.
OWN_TICKS = slice(11, 13)
CHILD_TICKS = slice(13, 15)


@dataclass
class Cost:
    """In seconds. `cpu` includes `child_cpu`."""

    group: str
    test: str
    cpu: float
    child_cpu: float
    wall: float


def adopt_orphans() -> None:
    """Makes this process the parent of its orphaned descendants, whose CPU time would otherwise go to init."""
    arguments = map(ctypes.c_ulong, (1, 0, 0, 0))
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, *arguments):
        raise OSError(ctypes.get_errno(), "failed to become a subreaper")


def stat_fields(process: int) -> list[bytes]:
    with open(f"/proc/{process}/stat", "rb") as stat:
        return stat.read().rpartition(b")")[2].split()


def seconds_of(usage: resource.struct_rusage) -> float:
    return usage.ru_utime + usage.ru_stime


def wait_for_exit(child: int) -> float:
    """Waits until a child exits, without reaping it. Returns its CPU time, excluding that of its own children."""
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    return sum(map(int, stat_fields(child)[OWN_TICKS])) / TICKS_PER_SECOND


def reap_group(group: int) -> float:
    """Waits for this process's children in a process group, and returns their CPU time."""
    seconds = 0.0
    with contextlib.suppress(ChildProcessError):
        while True:
            seconds += seconds_of(os.wait4(-group, 0)[2])
    return seconds


def ticks_below(process: int) -> int:
    """The clock ticks of a process's current descendants, and of the processes that those have reaped."""
    ticks = 0
    # Any thread or process may exit meanwhile.
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{process}/task"):
            with contextlib.suppress(OSError), open(f"/proc/{process}/task/{thread}/children", "rb") as children:
                for child in map(int, children.read().split()):
                    fields = stat_fields(child)
                    ticks += sum(map(int, fields[OWN_TICKS] + fields[CHILD_TICKS])) + ticks_below(child)
    return ticks


def of_descendants() -> float:
    """The CPU time so far of this process's descendants, whether they are running or have exited."""
    return ticks_below(os.getpid()) / TICKS_PER_SECOND + seconds_of(resource.getrusage(resource.RUSAGE_CHILDREN))


def report(stage: str, costs: list[Cost]) -> list[str]:
    """Writes all costs to `STAGE-cpu.tsv` in the logs. Returns lines with the totals and the costliest tests."""
    costs = sorted(costs, key=lambda cost: -cost.cpu)
    path = Path(os.environ.get("TIDEGATE_TEST_LOGS", DEFAULT_LOGS), f"{stage}-cpu.tsv")
    path.parent.mkdir(parents=True, exist_ok=True)
    rows = (f"{cost.cpu:.2f}\t{cost.child_cpu:.2f}\t{cost.wall:.2f}\t{cost.group}\t{cost.test}\n" for cost in costs)
    path.write_text("cpu\tchild_cpu\twall\tgroup\ttest\n" + "".join(rows))

    groups = collections.defaultdict(list)
    for cost in costs:
        groups[cost.group].append(cost.cpu)
    lines = [f"{'CPU s':>8} {'tests':>7}"]
    for group, seconds in sorted(groups.items(), key=lambda item: -sum(item[1])):
        lines.append(f"{sum(seconds):8.1f} {len(seconds):7}  {group}")
    lines.append(f"{sum(cost.cpu for cost in costs):8.1f} {len(costs):7}  total; {path} lists each test")
    lines.append(f"{'CPU s':>8} {'wall s':>7}")
    return lines + [f"{cost.cpu:8.1f} {cost.wall:7.1f}  {cost.test}" for cost in costs[:TESTS_IN_REPORT]]
