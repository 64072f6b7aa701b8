"""Usage: without_posix.py ENDPOINT FILES. Uses the client after removing what Python does not have on Windows."""

import importlib
import json
import os
import select
import signal
import socket
import sys

# These choose their own code by the platform, so they load first.
for name in ["asyncio", "grpc", "pyarrow", "shutil", "subprocess", "tempfile"]:
    importlib.import_module(name)
for name in ["fcntl", "grp", "posix", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"]:
    sys.modules[name] = None
UNIX_ONLY = {
    os: "chown fork getegid geteuid getgid getuid killpg mkfifo pread pwrite register_at_fork setsid sysconf uname",
    select: "poll",
    signal: "SIGALRM SIGHUP SIGKILL SIGPIPE alarm setitimer",
    socket: "AF_UNIX",
}
for module, names in UNIX_ONLY.items():
    for name in names.split():
        delattr(module, name)

tidegate = importlib.import_module("tidegate")
with tidegate.connect(sys.argv[1]) as lake:
    lake.create_table({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    lake.apply("t", [{"id": 1, "seq": 1}])
    lake.apply("t", sys.argv[2])
    printed = {"ids": lake.sql("SELECT id FROM t ORDER BY id")["id"].to_pylist()}
try:
    tidegate.connect(local="data")
except tidegate.TidegateError as error:
    printed["local"] = {"code": error.code, "error": str(error)}
print(json.dumps(printed))
