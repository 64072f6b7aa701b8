"""The cluster of `production`, and the faults that strike it."""

import json
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from harness.cluster.processes import free_ports, wait_for

METADATA_NODES = ["meta-1", "meta-2", "meta-3"]
WORKERS = ["worker-1", "worker-2", "worker-3"]
SPARE_WORKER = "worker-4"
CALL_TIMEOUT = 600
# Ignoring SIGXFSZ makes a write beyond the file size limit fail, as on a full disk. That limit does not apply to a
# pipe, so the log still works.
LAUNCHER = 'trap "" XFSZ; exec "$@"'


class CommandFailed(Exception):
    pass


class Cluster:
    """Three metadata nodes and three or four workers. Each node's log is in its directory."""

    def __init__(self, binary: Path, directory: Path, lake: str, variables: Mapping[str, str]) -> None:
        self.binary = binary
        self.directory = directory
        self.lake = lake
        self.variables = {**os.environ, **variables}
        names = [*METADATA_NODES, *WORKERS, SPARE_WORKER]
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def endpoint(self, name: str) -> str:
        return f"http://127.0.0.1:{self.ports[name]}"

    def start_node(self, name: str) -> None:
        roles = "meta,coordinator" if name in METADATA_NODES else "worker"
        command = [str(self.binary), "--local", str(self.directory / name), "serve", "--roles", roles]
        command += ["--lake", self.lake, "--listen", f"127.0.0.1:{self.ports[name]}"]
        command += ["--peers", ",".join(map(self.endpoint, METADATA_NODES))]
        process = subprocess.Popen(
            ["sh", "-c", LAUNCHER, "sh", *command], env=self.variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        self.processes[name] = process
        threading.Thread(target=self.copy_log, args=(name, process), daemon=True).start()

    def copy_log(self, name: str, process: "subprocess.Popen[bytes]") -> None:
        assert process.stdout
        with process.stdout as lines, (self.directory / f"{name}.log").open("ab", buffering=0) as log:
            log.writelines(lines)

    def kill_node(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def start(self) -> None:
        for name in METADATA_NODES + WORKERS:
            self.start_node(name)
        wait_for("the cluster", self.is_ready)

    def stop(self) -> None:
        for name in list(self.processes):
            self.kill_node(name)

    def is_ready(self) -> bool:
        for name, process in self.processes.items():
            if process.poll() is not None:
                sys.exit(f"{name} exited with status {process.returncode}; see {self.directory / name}.log")
            # A start can take half a minute, and this is far cheaper than a command.
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.ports[name])):
                    return False
        try:
            nodes = self.call("cluster", "status")["nodes"]
        except CommandFailed:
            return False
        live = {node["endpoint"].rstrip("/") for node in nodes if node["state"] == "live"}
        return live >= set(map(self.endpoint, self.processes))

    def call(self, *words: object, first_node: int = 0) -> Any:
        """Runs a command. The client knows all metadata nodes, and begins with the given one."""
        names = METADATA_NODES[first_node:] + METADATA_NODES[:first_node]
        command = [str(self.binary), "--endpoint", ",".join(map(self.endpoint, names)), *map(str, words), "-o", "json"]
        result = subprocess.run(command, env=self.variables, capture_output=True, text=True, timeout=CALL_TIMEOUT)
        if result.returncode:
            output = f"{result.stderr}{result.stdout}".strip()
            raise CommandFailed(f"`tidegate {' '.join(map(str, words))}` failed: {output}")
        return json.loads(result.stdout or "null")


class Faults:
    """Each fault lasts a few seconds, on either side of the node timeout, and returns its description."""

    def __init__(self, cluster: Cluster, dice: random.Random) -> None:
        self.cluster = cluster
        self.dice = dice
        self.remaining: list[Callable[[], str]] = []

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
        wait_for("the nodes after a fault", self.cluster.is_ready)
        return description

    def workers(self) -> list[str]:
        return [name for name in self.cluster.processes if name not in METADATA_NODES]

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
            self.cluster.processes[name].send_signal(signal.SIGSTOP)
        self.last()
        for name in names:
            self.cluster.processes[name].send_signal(signal.SIGCONT)
        return f"paused {', '.join(names)}"

    def fill_disk(self) -> str:
        name = self.dice.choice(WORKERS)
        pid = self.cluster.processes[name].pid
        limits = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, limits[1]))
        self.last()
        resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)
        return f"filled the disk of {name}"

    def scale(self) -> str:
        if SPARE_WORKER in self.cluster.processes:
            self.cluster.kill_node(SPARE_WORKER)
            return f"removed {SPARE_WORKER}"
        self.cluster.start_node(SPARE_WORKER)
        return f"added {SPARE_WORKER}"
