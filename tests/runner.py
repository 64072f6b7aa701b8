"""Runs the workspace's Rust tests concurrently, each in its own process and with a timeout.

It finds the test programs in Cargo's messages, which `tests/run` saves when it builds them.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import cpu_time
import tiers

# These need root. `tests/run --full partitions` selects them by name.
PRIVILEGED = "tests/main cluster::partitions::"
# The slowest tests start first, so that no core is idle at the end. The report of a run lists them.
SLOWEST = [
    "tests/main cluster::cases::",
    "simulation/main histories::every_point::",
    "simulation/main faults::crashes::",
    "tests/main product::cases::",
    "tests/main product::interop::",
    "tests/main product::object_stores::a_lake",
    "tests/main cluster::",
]
# The process groups of the running tests.
RUNNING: set[int] = set()


@dataclass
class Test:
    label: str
    command: list[str]
    directory: Path
    is_unit: bool
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    child_cpu_seconds: float = 0.0

    def rank(self) -> tuple[int, bool, str]:
        """Unit tests are short, and go last."""
        slow = (number for number, prefix in enumerate(SLOWEST) if self.label.startswith(prefix))
        return next(slow, len(SLOWEST)), self.is_unit, self.label

    def is_core(self) -> bool:
        return not self.label.startswith(tiers.RUST_OUTSIDE_CORE)

    def cost(self) -> cpu_time.Cost:
        """Tests are grouped by program, and in a crate's `main` program also by directory."""
        program, _, name = self.label.partition(" ")
        group = f"{program} {name.partition('::')[0]}" if program.endswith("/main") else program
        return cpu_time.Cost(group, self.label, self.cpu_seconds, self.child_cpu_seconds, self.seconds)


def discover(package: str | None, ignored: bool) -> Iterator[Test]:
    artifacts = Path(os.environ.get("TIDEGATE_TEST_ARTIFACTS", ""))
    if not artifacts.is_file():
        sys.exit("the tests are not built; run tests/run without --no-build")
    for line in artifacts.read_text().splitlines():
        artifact = json.loads(line)
        if not artifact.get("executable") or not artifact["profile"]["test"]:
            continue
        executable, directory = artifact["executable"], Path(artifact["manifest_path"]).parent
        if package and package.removeprefix("tidegate-") != directory.name:
            continue
        is_unit = "lib" in artifact["target"]["kind"]
        target = "lib" if is_unit else artifact["target"]["name"]
        marked = list_tests(executable, directory, "--ignored")
        for name in sorted(marked if ignored else list_tests(executable, directory) - marked):
            command = [executable, "--exact", name, "--include-ignored", "--nocapture"]
            yield Test(f"{directory.name}/{target} {name}", command, directory, is_unit)


def list_tests(executable: str, directory: Path, *options: str) -> set[str]:
    lines = subprocess.check_output([executable, "--list", *options], cwd=directory, text=True).splitlines()
    return {line.removesuffix(": test") for line in lines if line.endswith(": test")}


def stale_prefixes(tests: list[Test]) -> list[str]:
    """Without this check, renaming an expensive test would silently move it into the default tier."""
    lists = {"tests/tiers.py": [*tiers.RUST_OUTSIDE_CORE], "tests/runner.py": [PRIVILEGED, *SLOWEST]}
    return [
        f"{file}: no test starts with {prefix!r}; update or remove that entry"
        for file, prefixes in lists.items()
        for prefix in prefixes
        if not any(test.label.startswith(prefix) for test in tests)
    ]


def stop(group: int) -> None:
    RUNNING.discard(group)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)


def passes(test: Test, timeout: int) -> bool:
    start = time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(test.command, cwd=test.directory, stdout=log, stderr=log, process_group=0)
        RUNNING.add(process.pid)
        timer = threading.Timer(timeout, stop, [process.pid])
        timer.start()
        own_cpu_seconds = cpu_time.wait_for_exit(process.pid)
        timer.cancel()
        # Also stops any node that the test left running.
        stop(process.pid)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        test.seconds = time.monotonic() - start
        test.cpu_seconds = cpu_time.seconds_of(usage) + cpu_time.reap_group(process.pid)
        test.child_cpu_seconds = test.cpu_seconds - own_cpu_seconds
        if process.returncode:
            failure = f"TIMED OUT after {timeout} s" if test.seconds >= timeout else "FAILED"
            log.seek(0)
            print(f"{failure}: {test.label}\n{log.read()}", flush=True)
    return process.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filters", nargs="*", help="run tests whose label contains one of these")
    parser.add_argument("--package")
    parser.add_argument("--ignored", action="store_true", help="run only ignored tests")
    parser.add_argument("--partial", action="store_true", help="only some crates were built")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--timeout", type=int, default=600, help="seconds per test")
    options = parser.parse_args()
    seed = int(subprocess.check_output([Path(__file__).with_name("seed")]))
    discovered = list(discover(options.package, options.ignored))
    is_partial = options.partial or options.package or options.ignored or options.filters
    problems = [] if is_partial else stale_prefixes(discovered)
    tests = [
        test
        for test in discovered
        if any(text in test.label for text in options.filters or [""])
        and (PRIVILEGED in options.filters or not test.label.startswith(PRIVILEGED))
        and tiers.includes(tiers.current(), test.label, seed, is_core=test.is_core())
    ]
    if not tests:
        problems.append("no test matches the selection")
    tests.sort(key=Test.rank)
    cpu_time.adopt_orphans()
    with ThreadPoolExecutor(options.jobs) as pool:
        try:
            passed = sum(pool.map(lambda test: passes(test, options.timeout), tests))
        except KeyboardInterrupt:
            pool.shutdown(wait=False, cancel_futures=True)
            for group in RUNNING.copy():
                stop(group)
            return 130
    print(*cpu_time.report("rust", [test.cost() for test in tests]), sep="\n")
    print(f"{passed} passed, {len(tests) - passed} failed", *problems, sep="\n")
    return 0 if passed == len(tests) and not problems else 1


if __name__ == "__main__":
    sys.exit(main())
