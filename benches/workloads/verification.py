"""The CPU time that the default verification of many quiet tables takes in PostgreSQL."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from harness.orders import Tidegate
from harness.report import add_record_option, publish, table
from tables import TESTS, Mirror

# The start of a run reads the whole catalog, and verification begins with a burst.
WARM_UP_SECONDS = 60


def cpu_seconds(server_pid: int) -> float:
    """Of the server and all its processes, including those that have ended."""
    ticks = 0
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = file.read_text().rpartition(")")[2].split()
            if server_pid in (int(file.parent.name), int(fields[1])):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def run_command(tidegate: Tidegate, server: Any, is_enabled: bool) -> list[str]:
    source = {"postgres": {"url": f"{server.url('shop')}?sslmode=disable"}}
    rules = [{"match": "public.*", "name": "shop.{table}"}]
    file = tidegate.directory / "shop.yaml"
    file.write_text(json.dumps({"name": "shop", "source": source, "tables": rules, "verify": {"enabled": is_enabled}}))
    return tidegate.command("pipeline", "run", "-f", file)


def equal_tables(tidegate: Tidegate) -> int:
    status = json.loads(subprocess.check_output(tidegate.command("pipeline", "status", "shop", "-o", "json")))
    results = [entry["verified"]["status"] for entry in status["tables"] if "verified" in entry]
    if set(results) - {"equal"}:
        sys.exit(f"expected only equal tables, found {set(results)}")
    return len(results)


def measure(tidegate: Tidegate, server: Any, is_enabled: bool, seconds: int) -> list[object]:
    with subprocess.Popen(run_command(tidegate, server, is_enabled), stdout=subprocess.DEVNULL) as process:
        try:
            time.sleep(WARM_UP_SECONDS)
            wait = tidegate.command("pipeline", "versions", "shop", "--wait", "--timeout", "1h")
            subprocess.run(wait, check=True, stdout=subprocess.DEVNULL)
            time.sleep(WARM_UP_SECONDS)
            before = cpu_seconds(server.process.pid)
            time.sleep(seconds)
            share = 100 * (cpu_seconds(server.process.pid) - before) / seconds
            if process.poll() is not None:
                sys.exit("the mirror has stopped")
        finally:
            process.terminate()
    verified = equal_tables(tidegate)
    if is_enabled and not verified:
        sys.exit("no table was verified")
    return ["default" if is_enabled else "off", share, verified]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--tables", type=int, default=10_000)
    parser.add_argument("--seconds", type=int, default=180, help="length of each measurement")
    add_record_option(parser)
    options = parser.parse_args()
    Path(os.environ.setdefault("TIDEGATE_TEST_TOOLS", f"{os.environ['CARGO_TARGET_DIR']}/tools")).mkdir(exist_ok=True)
    sys.path[:0] = [str(TESTS), str(TESTS / "postgres")]
    with tempfile.TemporaryDirectory() as scratch:
        tidegate = Tidegate(options.bin, Path(scratch))
        # Autovacuum's visits would add noise of the same size as the result.
        server = import_module("postgres_server").Server(Path(scratch), shared_buffers="512MB", autovacuum="off")
        with closing(server):
            Mirror(server, options.tables)
            subprocess.run([*run_command(tidegate, server, False), "--once"], check=True, stdout=subprocess.DEVNULL)
            rows = [[options.tables, *measure(tidegate, server, enabled, options.seconds)] for enabled in (False, True)]
    header = ["Tables", "Verification", "All of PostgreSQL (% of a core)", "Tables verified in the run"]
    publish("verification", table(header, rows), options.bin, options.record)


if __name__ == "__main__":
    main()
