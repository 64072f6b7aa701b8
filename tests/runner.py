"""Runs the workspace's Rust tests concurrently, each in its own process and with a timeout.

The whole workspace is always built, so selecting a package never rebuilds dependencies with other features.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

# These need root. `tests/run --full partitions` selects them by name.
PRIVILEGED = "tests/cluster partitions::"


@dataclass
class Test:
    label: str
    command: list[str]
    directory: Path
    is_unit: bool
    seconds: float = 0.0


def discover(package: str | None, ignored: bool) -> Iterator[Test]:
    build = "cargo test --workspace --tests --locked --no-run --quiet --message-format=json-render-diagnostics"
    for line in subprocess.check_output(build.split(), text=True).splitlines():
        artifact = json.loads(line)
        if not artifact.get("executable") or not artifact["profile"]["test"]:
            continue
        executable, directory = artifact["executable"], Path(artifact["manifest_path"]).parent
        if package and package.removeprefix("tidegate-") != directory.name:
            continue
        is_unit = "lib" in artifact["target"]["kind"]
        target = "lib" if is_unit else artifact["target"]["name"]
        marked = list_tests(executable, "--ignored")
        for name in sorted(marked if ignored else list_tests(executable) - marked):
            command = [executable, "--exact", name, "--include-ignored", "--nocapture"]
            yield Test(f"{directory.name}/{target} {name}", command, directory, is_unit)


def list_tests(executable: str, *options: str) -> set[str]:
    lines = subprocess.check_output([executable, "--list", *options], text=True).splitlines()
    return {line.removesuffix(": test") for line in lines if line.endswith(": test")}


def passes(test: Test, timeout: int) -> bool:
    start = time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(test.command, cwd=test.directory, stdout=log, stderr=log, start_new_session=True)
        try:
            failure = "FAILED" if process.wait(timeout) else None
        except subprocess.TimeoutExpired:
            failure = f"TIMED OUT after {timeout} s"
        # Also stops any node that the test left running.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        test.seconds = time.monotonic() - start
        if failure:
            log.seek(0)
            print(f"{failure}: {test.label}\n{log.read()}", flush=True)
    return failure is None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filters", nargs="*", help="run tests whose label contains one of these")
    parser.add_argument("--package")
    parser.add_argument("--ignored", action="store_true", help="run only ignored tests")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--timeout", type=int, default=600, help="seconds per test")
    options = parser.parse_args()
    tests = [
        test
        for test in discover(options.package, options.ignored)
        if any(text in test.label for text in options.filters or [""])
        and (PRIVILEGED in options.filters or not test.label.startswith(PRIVILEGED))
    ]
    # Short unit tests go last, to fill the cores evenly.
    tests.sort(key=lambda test: (test.is_unit, test.label))
    with ThreadPoolExecutor(options.jobs) as pool:
        passed = sum(pool.map(lambda test: passes(test, options.timeout), tests))
    for test in sorted(tests, key=lambda test: -test.seconds)[:20]:
        print(f"{test.seconds:6.1f} s  {test.label}")
    print(f"{passed} passed, {len(tests) - passed} failed")
    return 0 if tests and passed == len(tests) else 1


if __name__ == "__main__":
    sys.exit(main())
