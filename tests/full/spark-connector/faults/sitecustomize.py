"""Injects faults into every Python process of a Spark job. Each happens once, and leaves a file in FAULTS."""

import os
import signal
import time
from pathlib import Path

from tidegate.spark import _commit, _staging

FAULTS = Path(os.environ["FAULTS"])
stage, sweep = _staging.Staging.write, _commit._sweep


def is_first(fault):
    try:
        (FAULTS / fault).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def executor_pid():
    """A worker is a child of the executor's Python daemon."""
    pid = int(Path(f"/proc/{os.getppid()}/stat").read_text().rpartition(")")[2].split()[1])
    assert b"CoarseGrainedExecutorBackend" in Path(f"/proc/{pid}/cmdline").read_bytes()
    return pid


def stage_and_die(self, batch_id, batches):
    name = stage(self, batch_id, batches)
    (FAULTS / f"executor-{executor_pid()}").touch()
    if name and batch_id.endswith("-0") and is_first("killed-task"):
        os.kill(os.getpid(), signal.SIGKILL)
    if name and batch_id.endswith("-1") and is_first("killed-executor"):
        os.kill(executor_pid(), signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGKILL)
    return name


def hang_or_sweep(lake, options, staging, write, is_committed):
    if write.number == 2 and is_first("committed"):
        # The test kills the driver here, before Spark has recorded the commit.
        time.sleep(60)
        os._exit(1)
    sweep(lake, options, staging, write, is_committed)


_staging.Staging.write, _commit._sweep = stage_and_die, hang_or_sweep
