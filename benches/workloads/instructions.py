"""Instructions of small batches under Valgrind, against a baseline. Unlike times, they do not vary with the load.

The counts are those of a release build for x86-64, start-up included. An increase beyond the tolerance fails.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.engines import TidegateCommand
from harness.payments import WORKLOADS, batches, payments, write
from harness.report import table

BASELINE = Path(__file__).resolve().parents[2] / "tests/full/instructions/baseline.json"
COUNTED = ["load_parquet", "load_csv", "update", "partial", "history", "bulk_parquet", "bulk_debezium"]
ROWS = 100_000
TOLERANCE = 0.05


class CountedCommand(TidegateCommand):
    def count(self, source: Path) -> int:
        output = self.directory / "counts"
        valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={output}"]
        valgrind.append(f"--log-file={self.directory / 'valgrind.log'}")
        command = self.tidegate.command("apply", "payments", source)
        subprocess.run([*valgrind, *command], check=True, stdout=subprocess.DEVNULL)
        return int(re.findall(r"^summary: (\d+)", output.read_text(), re.MULTILINE)[0])


def count(binary: Path, key: str, base: Path) -> int:
    workload = WORKLOADS[key]
    engine = CountedCommand(workload, base.parent / key, binary)
    if workload.is_load:
        engine.create()
        return engine.count(write(f"'{base}'", engine.directory / f"base.{workload.suffix}"))
    engine.load(base)
    return engine.count(batches(workload, ROWS)[0].write(engine.directory))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--record", action="store_true", help="store the counts as the baseline")
    options = parser.parse_args()
    # The number of threads follows the number of cores, and idle threads spin.
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    with tempfile.TemporaryDirectory() as scratch:
        base = write(payments(range(ROWS), 1), Path(scratch, "base.parquet"))
        found = {key: count(options.bin, key, base) for key in COUNTED}
    if options.record:
        BASELINE.write_text(json.dumps(found, indent=2) + "\n")
    baseline = json.loads(BASELINE.read_text())
    if missing := sorted(found.keys() - baseline.keys()):
        sys.exit(f"the baseline has no count for {', '.join(missing)}; run again with --record")
    changes = {key: found[key] / baseline[key] - 1 for key in found}
    print(table(["Workload", "Instructions", "Change"], ([key, found[key], f"{changes[key]:+.1%}"] for key in found)))
    if max(changes.values()) > TOLERANCE:
        sys.exit(f"a count rose by more than {TOLERANCE:.0%}; if that is intended, run again with --record")


if __name__ == "__main__":
    main()
