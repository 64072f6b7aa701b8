"""The CPU time and memory of a PostgreSQL mirror as its number of tables grows."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from pathlib import Path
from typing import Any

import deltalake
from harness.node import Node, node
from harness.orders import Tidegate
from harness.report import add_record_option, publish, table

TESTS = Path(__file__).resolve().parents[2] / "tests/e2e"
MEMORY_LIMIT_MIB = 1024
ROWS = 10
CHECKED_TABLES = 300
TYPES = {"bigint": "n", "text": "md5(n::text)", "numeric(12, 2)": "n / 4.0", "timestamptz": "now()"}
# With the key and `counter`, there are 20.
COLUMNS = [(f"column_{number}", *list(TYPES.items())[number % len(TYPES)]) for number in range(18)]


class Mirror:
    """A database `shop` with the tables t1, t2 and so on."""

    def __init__(self, server: Any, count: int) -> None:
        self.server, self.count = server, count
        server.sql("CREATE DATABASE shop")
        columns = ", ".join(f"{name} {kind}" for name, kind, _ in COLUMNS)
        values = ", ".join(value for *_, value in COLUMNS)
        self.for_each_table(
            f"CREATE TABLE t%1$s (id int PRIMARY KEY, counter int, {columns}); "
            f"INSERT INTO t%1$s SELECT n, 0, {values} FROM generate_series(1, {ROWS}) n"
        )
        server.sql("VACUUM ANALYZE", "shop")

    def for_each_table(self, statement: str) -> None:
        body = f"EXECUTE format($s${statement}$s$, t); IF t % 100 = 0 THEN COMMIT; END IF;"
        self.server.sql(f"DO $$ BEGIN FOR t IN 1..{self.count} LOOP {body} END LOOP; END $$", "shop")

    def change_one_table(self, seconds: int) -> None:
        body = "UPDATE t1 SET column_0 = n WHERE id = 1; COMMIT; PERFORM pg_sleep(0.2);"
        self.server.sql(f"DO $$ BEGIN FOR n IN 1..{5 * seconds} LOOP {body} END LOOP; END $$", "shop")

    def session_cpu_seconds(self) -> dict[str, float]:
        """The CPU time of each open session of the mirror, by its process id."""
        pids = self.server.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'tidegate'").split()
        fields = {pid: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids}
        return {pid: (int(own[11]) + int(own[12])) / os.sysconf("SC_CLK_TCK") for pid, own in fields.items()}

    def check(self, versions: list[dict[str, Any]]) -> None:
        """Exits unless every table is listed, and a sample has all rows and the change."""
        if len(versions) != self.count:
            sys.exit(f"expected {self.count} tables, found {len(versions)}")
        for own in versions[:: max(1, self.count // CHECKED_TABLES)]:
            rows = deltalake.DeltaTable(own["location"], version=own["version"])
            found = deltalake.QueryBuilder().register("t", rows).execute("SELECT counter FROM t").read_all()
            if sorted(found["counter"].to_pylist()) != [0] * (ROWS - 1) + [1]:
                sys.exit(f"table {own['table']} differs from its source")


def wait(running: Node) -> list[dict[str, Any]]:
    command = [*running.command, "pipeline", "versions", "shop", "--wait", "--timeout", "1h", "-o", "json"]
    return list(json.loads(subprocess.check_output(command)))


def measure(running: Node, mirror: Mirror, directory: Path, seconds: int) -> list[float]:
    def cpu(*steps: Callable[[], object]) -> float:
        before = running.cpu_seconds()
        for step in steps:
            step()
        return running.cpu_seconds() - before

    file, url = directory / "shop.yaml", f"{mirror.server.url('shop')}?sslmode=disable"
    rules = [{"match": "public.*", "name": "shop.{table}"}]
    file.write_text(json.dumps({"name": "shop", "source": {"postgres": {"url": url}}, "tables": rules}))
    copy = cpu(lambda: running.run("pipeline", "create", "-f", file), lambda: wait(running))
    change = cpu(lambda: mirror.for_each_table("UPDATE t%s SET counter = 1 WHERE id = 1"), lambda: wait(running))
    mirror.check(wait(running))
    busy = cpu(lambda: mirror.change_one_table(seconds))
    sessions = mirror.session_cpu_seconds()
    idle = cpu(lambda: time.sleep(seconds))
    # A session that has ended meanwhile must not subtract the time of the earlier phases.
    source = sum(used - sessions.get(pid, 0) for pid, used in mirror.session_cpu_seconds().items())
    shares = [100 * own / seconds for own in (busy, idle, source)]
    return [1000 * copy / mirror.count, 1000 * change / mirror.count, *shares, running.memory_mib("VmHWM")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--tables", type=int, nargs="+", default=[300, 10_000])
    parser.add_argument("--seconds", type=int, default=60, help="length of the busy and the idle phase")
    add_record_option(parser)
    options = parser.parse_args()
    Path(os.environ.setdefault("TIDEGATE_TEST_TOOLS", f"{os.environ['CARGO_TARGET_DIR']}/tools")).mkdir(exist_ok=True)
    os.environ["TIDEGATE_MEMORY_LIMIT"] = f"{MEMORY_LIMIT_MIB}MiB"
    sys.path[:0] = [str(TESTS), str(TESTS / "postgres")]
    results = []
    for count in options.tables:
        with tempfile.TemporaryDirectory() as scratch:
            directory = Path(scratch)
            with closing(import_module("postgres_server").Server(directory, shared_buffers="512MB")) as server:
                mirror = Mirror(server, count)
                with node(Tidegate(options.bin, directory)) as running:
                    results.append([count, *measure(running, mirror, directory, options.seconds)])
    header = ["Tables", "Copy (CPU ms per table)", "Change (CPU ms per table)", "One busy table (% of a core)"]
    header += ["Idle (% of a core)", "Idle, in PostgreSQL (% of a core)", "Peak (MiB)"]
    publish("tables", table(header, results), options.bin, options.record)


if __name__ == "__main__":
    main()
