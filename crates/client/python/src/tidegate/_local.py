"""The node of `connect(local=...)`: a running mirror or pipeline, or else a private one."""

import hashlib
import importlib.metadata
import json
import os
import re
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
import weakref
from contextlib import ExitStack
from pathlib import Path

from ._errors import TidegateError

_START_SECONDS = 120
_STOP_SECONDS = 15
_SOCKET = "raft/served/socket"
_IS_UNIX = hasattr(os, "geteuid")
_USE_A_SERVER = 'run `tidegate serve` on Linux, and pass its address: connect("https://HOST:7420")'


def default_binary() -> str:
    """Returns the program of the platform wheel, which is not on PATH unless its environment is activated."""
    for distribution in importlib.metadata.distributions(name="tidegate"):
        for file in distribution.files or []:
            if file.parts[-2:] == ("bin", "tidegate") and Path(str(file.locate())).is_file():
                return str(file.locate())
    return "tidegate"


class ServedDirectory:
    """The socket of a `tidegate mirror` or `tidegate pipeline run` that holds a data directory."""

    def __init__(self, directory: Path) -> None:
        """Raises `OSError` unless a process of this user listens there."""
        with ExitStack() as resources, socket.socket(socket.AF_UNIX) as probe:
            path = str(directory.resolve() / _SOCKET)
            # A socket's path is short, and gRPC parses it as a URL.
            if not re.fullmatch(r"[\w/.-]{1,100}", path, re.ASCII):
                descriptor = os.open(directory, os.O_RDONLY)
                resources.callback(os.close, descriptor)
                path = f"/proc/self/fd/{descriptor}/{_SOCKET}"
            if os.lstat(path).st_uid != os.geteuid():
                raise PermissionError(f"{directory} is served by another user")
            probe.connect(path)
            self.endpoint = f"unix://{path}"
            self.close = weakref.finalize(self, resources.pop_all().close)

    @classmethod
    def find(cls, directory: Path) -> "ServedDirectory | None":
        """Returns None if it cannot be reached. A private node then starts, or reports why it cannot."""
        if not _IS_UNIX:
            return None
        try:
            return cls(directory)
        except OSError:
            return None


class LocalNode:
    """Runs `tidegate serve` on a free loopback port until it is closed or this process ends.

    The node reads any file that this user can, so it requires a token that only this process knows.
    """

    def __init__(self, directory: Path, binary: str, config: Path | None) -> None:
        if not _IS_UNIX:
            message = "local= needs the tidegate program, which does not run on this system"
            raise TidegateError("UNSUPPORTED", message, _USE_A_SERVER)
        program = shutil.which(binary)
        if program is None:
            raise FileNotFoundError(
                f"{binary} was not found: local= needs the tidegate program, which the pure Python wheel lacks. "
                "Install the wheel for Linux, put the program on PATH, or pass binary= or set TIDEGATE_BINARY. "
                f"Otherwise, {_USE_A_SERVER}"
            )
        self.token = secrets.token_urlsafe(32)
        command = [program, "serve", "--local", str(directory.absolute()), "--listen", "127.0.0.1:0"]
        command += ["--config", str(config)] if config else []
        with ExitStack() as resources:
            private = Path(tempfile.mkdtemp(prefix="tidegate-"))
            resources.callback(shutil.rmtree, private, ignore_errors=True)
            log = private / "node.log"
            with log.open("wb") as output:
                # Its own session keeps Ctrl-C in a notebook or shell from stopping the node.
                node = subprocess.Popen(
                    command,
                    env=self._environment(private),
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
            resources.callback(_stop, node)
            # If this process is killed, the pipe closes and the watchdog releases the data directory.
            script = ["/bin/sh", "-c", 'read -r line; kill "$0"; rm -r "$1"', str(node.pid), str(private)]
            watchdog = resources.enter_context(subprocess.Popen(script, stdin=subprocess.PIPE, start_new_session=True))
            resources.callback(watchdog.kill)
            self.endpoint = _await_endpoint(node, log)
            self.close = weakref.finalize(self, _release, resources.pop_all(), os.getpid())

    def _environment(self, private: Path) -> dict[str, str]:
        tokens = private / "tokens.json"
        digest = hashlib.sha256(self.token.encode()).hexdigest()
        tokens.write_text(json.dumps({"tokens": [{"name": "python", "sha256": digest, "roles": ["admin"]}]}))
        inherited = {name: value for name, value in os.environ.items() if name != "TIDEGATE_ENDPOINT"}
        return {"TIDEGATE_SOURCES_DIRECTORIES": "/", **inherited, "TIDEGATE_AUTH_TOKENS_FILE": str(tokens)}


def _await_endpoint(node: subprocess.Popen[bytes], log: Path) -> str:
    deadline = time.monotonic() + _START_SECONDS
    while time.monotonic() < deadline:
        status, printed = node.poll(), log.read_text(errors="replace")
        if status is not None:
            if error := re.search(r"error\[(\w+)\]: (.*)", printed, re.DOTALL):
                if error[1] == "DIRECTORY_HELD":
                    hint = "close the other connection, or run `tidegate serve` and connect to its endpoint"
                    raise TidegateError(error[1], error[2].splitlines()[0], hint)
                raise TidegateError(error[1], error[2].strip())
            raise TidegateError("UNAVAILABLE", f"tidegate serve exited with status {status}: {printed.strip()}")
        if serving := re.search(r"serving on (https?://[\w.]+:\d+)\D", printed):
            return serving[1]
        time.sleep(0.02)
    raise TidegateError("TIMED_OUT", f"tidegate serve did not start within {_START_SECONDS} s")


def _release(resources: ExitStack, owner_pid: int) -> None:
    # A forked child must leave its parent's node running.
    if os.getpid() == owner_pid:
        resources.close()


def _stop(node: subprocess.Popen[bytes]) -> None:
    node.terminate()
    try:
        node.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        node.kill()
        node.wait()
