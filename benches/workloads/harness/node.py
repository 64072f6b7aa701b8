"""A node on loopback, and what its process has used."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.orders import Tidegate


@dataclass
class Node:
    command: list[str]
    pid: int

    def run(self, *words: object) -> None:
        subprocess.run([*self.command, *map(str, words)], check=True, stdout=subprocess.DEVNULL)

    def cpu_seconds(self) -> float:
        # The id that clock_getcpuclockid returns on Linux.
        return time.clock_gettime((~self.pid << 3) | 2)

    def memory_mib(self, field: str) -> float:
        return int(Path(f"/proc/{self.pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


@contextmanager
def node(tidegate: Tidegate) -> Iterator[Node]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host, port = probe.getsockname()
    command, log = tidegate.command("serve", "--listen", f"{host}:{port}"), tidegate.directory / "node.log"
    with log.open("w") as output, subprocess.Popen(command, stderr=output) as process:
        try:
            while process.poll() is None:
                with socket.socket() as probe:
                    if probe.connect_ex((host, port)) == 0:
                        break
                time.sleep(0.05)
            else:
                raise SystemExit(f"the node failed to start:\n{log.read_text()}")
            yield Node([str(tidegate.binary), "--quiet", "--endpoint", f"http://{host}:{port}"], process.pid)
        finally:
            process.terminate()
