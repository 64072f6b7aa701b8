"""The nodes of `production`, and the faults that strike them."""

import random
import resource
import signal
import time
from collections.abc import Callable

from harness.cluster.nodes import Cluster
from harness.cluster.processes import wait_for

METADATA_NODES = ["meta-1", "meta-2", "meta-3"]
WORKERS = ["worker-1", "worker-2", "worker-3"]
SPARE_WORKER = "worker-4"


class Faults:
    """Each fault lasts a few seconds, on either side of the node timeout, and returns its description."""

    def __init__(self, cluster: Cluster, dice: random.Random) -> None:
        self.cluster = cluster
        self.dice = dice
        self.remaining: list[Callable[[], str]] = []
        cluster.assign_ports([SPARE_WORKER])

    def strike(self) -> str:
        """Every kind strikes once before any strikes again."""
        if not self.remaining:
            self.remaining = [
                lambda: self.kill([self.dice.choice(METADATA_NODES)]),
                lambda: self.kill([self.dice.choice(WORKERS)]),
                lambda: self.kill(self.workers()),
                lambda: self.pause([self.dice.choice(METADATA_NODES)]),
                lambda: self.pause([self.dice.choice(WORKERS)]),
                lambda: self.pause(self.workers()),
                self.fill_disk,
                self.scale,
            ]
            self.dice.shuffle(self.remaining)
        description = self.remaining.pop()()
        wait_for("the nodes after a fault", self.cluster.are_nodes_live)
        return description

    def workers(self) -> list[str]:
        return [name for name in self.cluster.nodes if name not in METADATA_NODES]

    def last(self) -> None:
        time.sleep(self.dice.uniform(1, 8))

    def kill(self, names: list[str]) -> str:
        for name in names:
            self.cluster.kill_node(name)
        self.last()
        for name in names:
            self.cluster.start_node(name)
        return f"killed {', '.join(names)}"

    def pause(self, names: list[str]) -> str:
        for name in names:
            self.cluster.nodes[name].process.send_signal(signal.SIGSTOP)
        self.last()
        for name in names:
            self.cluster.nodes[name].process.send_signal(signal.SIGCONT)
        return f"paused {', '.join(names)}"

    def fill_disk(self) -> str:
        name = self.dice.choice(WORKERS)
        pid = self.cluster.nodes[name].process.pid
        limits = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, limits[1]))
        self.last()
        resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)
        return f"filled the disk of {name}"

    def scale(self) -> str:
        if SPARE_WORKER in self.cluster.nodes:
            self.cluster.kill_node(SPARE_WORKER)
            return f"removed {SPARE_WORKER}"
        self.cluster.start_node(SPARE_WORKER)
        return f"added {SPARE_WORKER}"
