"""Follows a page of the manual as a reader would. Usage: transcript.py PAGE

A code block with `title="NAME"` is saved under that name. A `python` block is executed. In a `console` block, each
`$ command` must succeed and print the lines below it, if there are any; `...` matches any text.
"""

import contextlib
import os
import re
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

BLOCK = re.compile(r'^```(\w*)(?: title="([^"]+)")?\n(.*?)^```$', re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)


def matches(expected, printed):
    pattern = ".*".join(re.escape(part.strip()) for part in expected.split("..."))
    return re.fullmatch(pattern, printed.strip(), re.DOTALL) is not None


class Terminal(contextlib.ExitStack):
    """A working directory, its environment and its background nodes."""

    def __init__(self, directory, binary):
        super().__init__()
        self.directory = directory
        programs = Path(self.enter_context(tempfile.TemporaryDirectory()))
        (programs / "tidegate").symlink_to(Path(binary).resolve())
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")}
        self.env["PATH"] = os.pathsep.join([str(programs), str(Path(sys.executable).parent), os.environ["PATH"]])

    def run(self, *command):
        done = subprocess.run(command, cwd=self.directory, env=self.env, input="", capture_output=True, text=True)
        assert done.returncode == 0, f"{command[-1]}\nexited with {done.returncode}:\n{done.stderr}"
        return done.stdout

    def type(self, command, expected):
        if variable := re.fullmatch(r"export (\w+)=(.*)", command):
            self.env[variable[1]] = self.run("bash", "-c", f"printf %s {variable[2]}")
        elif command.endswith(" &"):
            self.start_node(command.removesuffix(" &"))
        else:
            printed = self.run("bash", "-o", "pipefail", "-c", command)
            assert not expected or matches(expected, printed), f"{command}\nexpected:\n{expected}\nfound:\n{printed}"

    def start_node(self, command):
        arguments = ["bash", "-c", f"exec {command}"]
        node = subprocess.Popen(arguments, cwd=self.directory, env=self.env, stderr=subprocess.PIPE, text=True)
        self.enter_context(node)
        self.callback(node.kill)
        log = ""
        while "serving on" not in log:
            line = node.stderr.readline()
            assert line, f"{command} exited:\n{log}"
            log += line


def follow(text, directory, binary):
    """Returns the number of commands and Python blocks that ran."""
    steps = 0
    with socket.socket() as reservation, Terminal(directory, binary) as terminal:
        # While this socket is bound, the system assigns its port to nobody else, but a node can listen on it.
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        text = text.replace("127.0.0.1:7420", f"127.0.0.1:{reservation.getsockname()[1]}")
        for language, name, body in BLOCK.findall(text):
            if name:
                (directory / name).write_text(body)
            elif language == "python":
                terminal.run(sys.executable, "-c", body)
                steps += 1
            elif language == "console":
                for command, expected in COMMAND.findall(body):
                    terminal.type(command, expected)
                    steps += 1
    return steps


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        count = follow(Path(sys.argv[1]).read_text(), Path(scratch), os.environ["TIDEGATE_TEST_BINARY"])
    assert count, "the page has nothing to run"
    print(f"{sys.argv[1]}: {count} steps passed")
