"""A table with millions of removed files is read, checkpointed and vacuumed within the smallest memory limit.

`REMOVES` sets the actions in its checkpoint, and `TAIL_REMOVES` those in the commits after it.
"""

import os
import subprocess
import sys
import time

from support.long_log import LongLog

LIMIT_MIB = 512
REMOVES = int(os.environ.get("REMOVES", 2_000_000))
TAIL_REMOVES = int(os.environ.get("TAIL_REMOVES", REMOVES // 10))
# A child's peak memory starts at its parent's size, so a small process starts the command.
MEASURE = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
"""


def test_millions_of_removes_fit_the_limit(cli, other_readers):
    table = LongLog(cli, REMOVES, TAIL_REMOVES)
    peaks = {}

    def measure(name, *args, **variables):
        command = [sys.executable, "-c", MEASURE, cli.binary, *args, "--memory-limit", f"{LIMIT_MIB}MiB"]
        seconds, peaks[name] = map(float, subprocess.check_output(command, env=cli.env | variables).split())
        print(f"{name}: peak {peaks[name]:.0f} MiB, {seconds:.1f} CPU seconds")

    measure("read", "read", "t")
    measure("vacuum", "vacuum", "t", "--dry-run")
    measure("apply and checkpoint", "apply", "t", cli.write("last.jsonl", table.rows[-1:]))
    count = table.check_next_checkpoint()
    print(f"checkpoint: {count:,} removes, {table.checkpoint(table.next_version).stat().st_size >> 20} MiB")
    measure("read after the checkpoint", "read", "t")

    # Another engine's file makes vacuum search every commit for its removal.
    foreign = table.log.parent / "old-0.parquet"
    foreign.touch()
    measure("vacuum and log cleanup", "vacuum", "t", TIDEGATE_CLOCK=str(int(time.time()) + 40 * 86_400))
    assert not foreign.exists() and not (table.log / f"{1:020}.json").exists()
    for rows in other_readers(table.location, polars=False).values():
        assert sorted(row["id"] for row in rows) == [row["id"] for row in table.rows]
    assert max(peaks.values()) <= LIMIT_MIB
