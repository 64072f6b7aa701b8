"""Child processes, and the CPU time, memory and I/O that each one uses."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from harness.node import Node

START_TIMEOUT, STOP_TIMEOUT = 120, 15

# A small parent for a command. A child's peak memory starts at its parent's size, and only root can read the I/O
# counters of a process that has exited, but they are added to those of its parent.
LAUNCHER = """
import json, os, subprocess, sys
def counters():
    return [int(line.split()[1]) for line in open("/proc/self/io")][:2]
child = subprocess.Popen(sys.argv[1:], stdout=subprocess.DEVNULL)
print(child.pid, flush=True)
before = counters()
_, status, usage = os.wait4(child.pid, 0)
moved = [end - start for start, end in zip(before, counters())]
print(json.dumps([usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, *moved]))
sys.exit(status != 0)
"""


@dataclass(frozen=True)
class Usage:
    cpu_seconds: float
    peak_mib: float
    # rchar and wchar of /proc/PID/io.
    bytes_read: int
    bytes_written: int

    def since(self, start: Usage) -> Usage:
        return replace(
            self,
            cpu_seconds=self.cpu_seconds - start.cpu_seconds,
            bytes_read=self.bytes_read - start.bytes_read,
            bytes_written=self.bytes_written - start.bytes_written,
        )


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [probe.getsockname()[1] for probe in probes]


def wait_for(what: str, is_ready: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while not is_ready():
        if time.monotonic() > deadline:
            sys.exit(f"{what} failed to start within {START_TIMEOUT} s")
        time.sleep(0.2)


class Log:
    """Reads a process's stderr in a thread, passes each line to a listener, and keeps the last lines."""

    def __init__(self, process: subprocess.Popen[str], listener: Callable[[str], None] | None = None) -> None:
        self.process, self.lines = process, deque[str](maxlen=20)
        self.listener = listener
        self.thread = threading.Thread(target=self.read, daemon=True)
        self.thread.start()

    def read(self) -> None:
        assert self.process.stderr
        with self.process.stderr as lines:
            for line in lines:
                if listener := self.listener:
                    listener(line)
                self.lines.append(line)

    def tail(self) -> str:
        if self.process.poll() is not None:
            self.thread.join(STOP_TIMEOUT)
        return "".join(self.lines.copy())


class Server:
    """A process that runs until it is stopped."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        variables: Mapping[str, str],
        directory: Path,
        listener: Callable[[str], None] | None = None,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.process = subprocess.Popen(
            command,
            cwd=directory,
            env={**os.environ, **variables},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )
        self.name, self.log, self.counters = name, Log(self.process, listener), Node([], self.process.pid)
        # Set if the process was killed on purpose.
        self.final: Usage | None = None

    def cpu_seconds(self) -> float:
        return self.final.cpu_seconds if self.final else self.counters.cpu_seconds()

    def usage(self) -> Usage:
        if self.final:
            return self.final
        self.require_running()
        io = dict(line.split(": ") for line in Path(f"/proc/{self.process.pid}/io").read_text().splitlines())
        return Usage(self.cpu_seconds(), self.counters.memory_mib("VmHWM"), int(io["rchar"]), int(io["wchar"]))

    def reset_peak(self) -> None:
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def require_running(self) -> None:
        if not self.final and self.process.poll() is not None:
            sys.exit(f"{self.name} exited with status {self.process.returncode}:\n{self.log.tail()}")

    def kill(self) -> None:
        self.final = self.usage()
        self.process.kill()


def stop(servers: Sequence[Server]) -> None:
    for server in servers:
        server.process.terminate()
    for server in servers:
        with suppress(subprocess.TimeoutExpired):
            server.process.wait(STOP_TIMEOUT)
        server.process.kill()
        server.process.wait()


class Command:
    """A process that runs to completion."""

    def __init__(self, command: Sequence[str], variables: Mapping[str, str]) -> None:
        self.launcher = subprocess.Popen(
            [sys.executable, "-c", LAUNCHER, *command],
            env={**os.environ, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )
        assert self.launcher.stdout
        self.output, self.log = self.launcher.stdout, Log(self.launcher)
        if not (pid := self.output.readline()):
            sys.exit(f"failed to start {command[0]}:\n{self.log.tail()}")
        self.counters, self.last_cpu_seconds = Node([], int(pid)), 0.0

    def is_running(self) -> bool:
        return self.launcher.poll() is None

    def cpu_seconds(self) -> float:
        """After the command has exited, the last sample."""
        with suppress(OSError):
            self.last_cpu_seconds = self.counters.cpu_seconds()
        return self.last_cpu_seconds

    def usage(self) -> Usage | None:
        """Waits for the command. Returns None if it failed."""
        return None if self.launcher.wait() else Usage(*json.loads(self.output.readline()))

    def close(self) -> None:
        if self.is_running():
            with suppress(ProcessLookupError):
                os.kill(self.counters.pid, signal.SIGKILL)
        self.launcher.wait()
        self.output.close()
