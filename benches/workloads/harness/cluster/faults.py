"""Faults that are injected into the workers while a command runs."""

import signal
import time
from collections.abc import Callable, Sequence

from harness.cluster.processes import Server

POLL_SECONDS = 0.01
SLOWDOWN = 10
# A slow worker runs for this long between its pauses.
SLICE_SECONDS = 0.02


class Fault:
    """The absence of a fault."""

    def tick(self) -> None:
        """Called repeatedly until the command exits."""
        time.sleep(POLL_SECONDS)

    def slowdown(self, process: str) -> int:
        """The seconds that the process needs for one CPU second."""
        return 1


class SlowWorker(Fault):
    def __init__(self, worker: Server) -> None:
        self.worker = worker

    def tick(self) -> None:
        self.worker.process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(SLICE_SECONDS * (SLOWDOWN - 1))
        finally:
            self.worker.process.send_signal(signal.SIGCONT)
        time.sleep(SLICE_SECONDS)

    def slowdown(self, process: str) -> int:
        return SLOWDOWN if process == self.worker.name else 1


class KilledWorker(Fault):
    """Kills the worker that is most active when `is_due` first holds."""

    def __init__(self, workers: Sequence[Server], is_due: Callable[[], bool]) -> None:
        self.workers, self.is_due = workers, is_due

    def tick(self) -> None:
        before = {worker: worker.cpu_seconds() for worker in self.workers}
        super().tick()
        if not any(worker.final for worker in self.workers) and self.is_due():
            max(self.workers, key=lambda worker: worker.cpu_seconds() - before[worker]).kill()


def kill_after(workers: Sequence[Server], cpu_seconds: float) -> KilledWorker:
    """Kills a worker once all workers together have used that much more CPU time."""

    def used() -> float:
        return sum(worker.cpu_seconds() for worker in workers)

    limit = used() + cpu_seconds
    return KilledWorker(workers, lambda: used() >= limit)
