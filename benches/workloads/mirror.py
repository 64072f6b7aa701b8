"""The CPU time, freshness and memory of a database mirror, beside the database's own tools and apitap."""

import argparse
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime
from importlib import import_module
from pathlib import Path
from typing import Any

from harness.mirror_tools import PEER_COPY, prepare
from harness.report import add_record_option, publish, shown, table

TABLES = ["accounts", "tellers", "branches", "history"]
SCHEMA = """
CREATE TABLE accounts (id int PRIMARY KEY, branch int, balance int, filler char(84));
CREATE TABLE tellers (id int PRIMARY KEY, balance int);
CREATE TABLE branches (id int PRIMARY KEY, balance int);
CREATE TABLE history (id int PRIMARY KEY, account int, delta int, at timestamp(6) NULL);
INSERT INTO history VALUES (0, 0, 0, NULL);
"""
# pgbench's transaction, with a key in the history table.
TRANSACTION = """
UPDATE accounts SET balance = balance + n WHERE id = 1 + n * 7919 % {rows};
UPDATE tellers SET balance = balance + 1 WHERE id = 1 + n % 100;
UPDATE branches SET balance = balance + 1 WHERE id = 1 + n % 10;
INSERT INTO history VALUES (n, 1 + n * 7919 % {rows}, n % 5000, now());
COMMIT;
"""
# Twenty columns of about 300 bytes in total, whose random key is the order of neither database's inserts.
WIDE_TEXTS, WIDE_NUMBERS = [f"text_{n}" for n in range(7)], [f"number_{n}" for n in range(10)]
WIDE_COLUMNS = ", ".join([*(f"{name} varchar(40)" for name in WIDE_TEXTS), *(f"{name} int" for name in WIDE_NUMBERS)])
WIDE_VALUES = ", ".join(
    [*(f"left(md5(concat(id, '{name}')), 4 + id % 28)" for name in WIDE_TEXTS), *(f"id % {3**n}" for n in range(10))]
)
WIDE = f"""
CREATE TABLE {{name}} (id {{key_type}} PRIMARY KEY, {WIDE_COLUMNS}, amount decimal(12, 2), created timestamp(6) NULL);
INSERT INTO {{name}} SELECT {{key}}, {WIDE_VALUES}, id % 99991 / 7.0, now()
  FROM accounts WHERE id <= {{rows}} ORDER BY 1;
"""
PEER_LOG = f"import sys, apitap; apitap.transfer(sys.argv[1], sys.argv[2], tables={TABLES}, mode='log_based')"


@dataclass
class Cost:
    cpu: float
    server_cpu: float
    peak_mib: int | None


def phase_row(database: str, phase: str, own: Cost, peer: Cost, tool: Cost | None = None) -> list[object]:
    cells = [f"{shown(cost.cpu)} ({shown(cost.server_cpu)})" if cost else None for cost in (own, peer, tool)]
    return [f"{database}, {phase}", *cells, own.peak_mib, peer.peak_mib]


class Source:
    """A server on loopback with the database `shop`."""

    name: str
    server: Any
    url: str
    uuid_type: str
    uuid: str

    def sql(self, text: str) -> str:
        return str(self.server.sql(text, "shop"))

    def cpu(self) -> float:
        """Includes the server's child processes that have ended."""
        time.sleep(0.2)
        fields = Path(f"/proc/{self.server.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def measure(self, command: Sequence[object]) -> Cost:
        before = self.cpu()
        process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL)
        _, process.returncode, usage = os.wait4(process.pid, 0)
        if process.returncode:
            sys.exit(f"failed: {command}")
        # A child starts with this process's peak, so a lower one is unknown.
        is_known = usage.ru_maxrss > resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return Cost(usage.ru_utime + usage.ru_stime, self.cpu() - before, usage.ru_maxrss >> 10 if is_known else None)

    def export(self) -> list[str]:
        """The command of a plain export."""
        raise NotImplementedError

    def mark_log(self) -> None:
        raise NotImplementedError

    def read_log(self, directory: Path) -> list[str]:
        """The command of a tool that reads the log since `mark_log`."""
        raise NotImplementedError


class Postgres(Source):
    name, uuid_type, uuid = "PostgreSQL", "uuid", "md5(id::text)::uuid"

    def __init__(self, directory: Path, rows: int) -> None:
        self.server = import_module("postgres_server").Server(directory, shared_buffers="256MB")
        self.server.sql("CREATE DATABASE shop")
        self.url = self.server.url("shop")
        self.sql(f"""{SCHEMA}
            INSERT INTO accounts SELECT n, n / 100000, 0, '' FROM generate_series(1, {rows}) n;
            INSERT INTO tellers SELECT n, 0 FROM generate_series(1, 100) n;
            INSERT INTO branches SELECT n, 0 FROM generate_series(1, 10) n;
            CREATE PROCEDURE work(n bigint, last bigint, pause float) LANGUAGE plpgsql AS $$ BEGIN
              WHILE n <= last LOOP {TRANSACTION.format(rows=rows)} PERFORM pg_sleep(pause); n = n + 1; END LOOP;
            END $$;
            VACUUM ANALYZE""")

    def export(self) -> list[str]:
        return list(self.server.command("psql", "-Xc", "COPY accounts TO STDOUT (FORMAT binary)", self.url))

    def mark_log(self) -> None:
        self.sql("CREATE PUBLICATION own FOR ALL TABLES; SELECT pg_create_logical_replication_slot('own', 'pgoutput')")

    def read_log(self, directory: Path) -> list[str]:
        options = ["-o", "proto_version=1", "-o", "publication_names=own", "-F", "0", "-f", directory / "log"]
        end = self.sql("CHECKPOINT; SELECT pg_current_wal_lsn()")
        return list(self.server.command("pg_recvlogical", "-d", self.url, "-S", "own", "--start", "-E", end, *options))


class Mysql(Source):
    name, uuid_type, uuid = "MySQL", "char(36)", "bin_to_uuid(unhex(md5(id)))"

    def __init__(self, directory: Path, rows: int) -> None:
        self.server = import_module("mysql_server").Server(directory, innodb_buffer_pool_size="256M")
        self.server.sql("CREATE DATABASE shop")
        self.url = self.server.url("shop")
        numbers = f"WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {rows})"
        self.sql(f"""{SCHEMA} SET cte_max_recursion_depth = {rows}, sql_log_bin = 0;
            INSERT INTO accounts {numbers} SELECT n, n DIV 100000, 0, '' FROM s;
            INSERT INTO tellers SELECT id, 0 FROM accounts WHERE id <= 100;
            INSERT INTO branches SELECT id, 0 FROM accounts WHERE id <= 10;
            DELIMITER //
            CREATE PROCEDURE work(n bigint, last bigint, pause float) WHILE n <= last DO
              START TRANSACTION; {TRANSACTION.format(rows=rows)} DO SLEEP(pause); SET n = n + 1;
            END WHILE //""")

    def client(self, program: str, *arguments: object) -> list[str]:
        address = ["--no-defaults", "-h127.0.0.1", f"-P{self.server.port}", "-uroot", "--ssl-mode=DISABLED"]
        return [str(self.server.client.with_name(program)), *address, *map(str, arguments)]

    def export(self) -> list[str]:
        return self.client("mysql", "--quick", "-e", "SELECT * FROM accounts", "shop")

    def mark_log(self) -> None:
        self.sql("FLUSH BINARY LOGS")

    def read_log(self, directory: Path) -> list[str]:
        file = self.sql("SHOW BINARY LOG STATUS").split()[0]
        return self.client("mysqlbinlog", "-R", "--raw", f"--result-file={directory}/", file)


class Bench:
    def __init__(self, binary: str, source: Source, directory: Path) -> None:
        self.source, self.directory = source, directory
        self.tidegate = [binary, "--local", str(directory / "lake"), "--quiet"]
        # TLS would add the same cost to every tool.
        self.url = f"{source.url}?sslmode=disable"

    def pipeline(self, **settings: object) -> list[str]:
        kind = "postgres" if isinstance(self.source, Postgres) else "mysql"
        tables = [{"match": name} | (settings if name == "history" else {}) for name in TABLES]
        file = self.directory / "shop.yaml"
        file.write_text(json.dumps({"name": "shop", "source": {kind: {"url": self.url}}, "tables": tables}))
        return [*self.tidegate, "pipeline", "run", "-f", str(file)]

    def check(self) -> None:
        """Exits unless the mirror equals the database."""
        subprocess.run([*self.tidegate, "pipeline", "verify", "shop"], check=True, stdout=subprocess.DEVNULL)

    def throughput(self, transactions: int, peer_target: str) -> list[list[object]]:
        source, once = self.source, [*self.pipeline(), "--once"]
        peer_log = [sys.executable, "-c", PEER_LOG, source.url, peer_target]
        export, copy = source.measure(source.export()), source.measure(once)
        peer_copy = source.measure([sys.executable, "-c", PEER_COPY, source.url, self.directory / "peer", "accounts"])
        source.measure(peer_log)
        source.mark_log()
        source.sql(f"CALL work(1, {transactions}, 0)")
        log, backlog = source.measure(source.read_log(self.directory)), source.measure(once)
        peer_backlog = source.measure(peer_log)
        self.check()
        return [
            phase_row(source.name, "copy", copy, peer_copy, export),
            phase_row(source.name, "backlog", backlog, peer_backlog, log),
        ]

    def wide_copy(self, rows: int) -> list[list[object]]:
        """Copies a new wide table with UUID keys."""
        source, name = self.source, f"wide_{rows}"
        source.sql(WIDE.format(name=name, key_type=source.uuid_type, key=source.uuid, rows=rows))
        own = source.measure([*self.tidegate, "mirror", self.url, "--name", name, "--tables", name, "--once"])
        peer = source.measure([sys.executable, "-c", PEER_COPY, source.url, self.directory / name, name])
        if self.json("table", "describe", f"{name}.{name}")[0]["rows"] != rows:
            sys.exit(f"expected {rows} rows in {name}")
        return [phase_row(source.name, "wide copy", own, peer)]

    def freshness(self, first: int, count: int) -> list[object]:
        """Seconds from each commit in the database to the commit of its row in the table."""
        command = self.pipeline(source={"metadata_columns": {"commit_time": "committed"}})
        subprocess.run([*command, "--once"], check=True, stdout=subprocess.DEVNULL)
        version = self.json("table", "describe", "history")[0]["version"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                time.sleep(2)
                self.source.sql(f"CALL work({first}, {first + count - 1}, 0.002)")
                self.check()
            finally:
                process.terminate()
        changes = self.json("sql", f"SELECT committed, _commit_timestamp FROM table_changes('history', {version + 1})")
        times = [[datetime.fromisoformat(value) for value in row.values()] for row in changes]
        if len(times) != count:
            sys.exit(f"expected {count} changes, found {len(times)}")
        cuts = statistics.quantiles([(end - start).total_seconds() for start, end in times], n=100)
        return [self.source.name, cuts[49], cuts[98]]

    def json(self, *arguments: str) -> list[Any]:
        output = subprocess.check_output([*self.tidegate, *arguments, "-o", "jsonl"])
        return [json.loads(line) for line in output.splitlines()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", required=True)
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows to copy; a tenth as many transactions follow")
    parser.add_argument("--databases", nargs="+", choices=["postgres", "mysql"], default=["postgres", "mysql"])
    add_record_option(parser)
    options = parser.parse_args()
    prepare()
    costs, delays, transactions = [], [], options.rows // 10
    for kind in options.databases:
        with tempfile.TemporaryDirectory() as scratch, ExitStack() as servers:
            directory = Path(scratch)
            source = {"postgres": Postgres, "mysql": Mysql}[kind](directory, options.rows)
            servers.callback(source.server.close)
            # apitap has no local lake to apply changes to, so it writes them to another server.
            (directory / "target").mkdir()
            target = import_module("postgres_server").Server(directory / "target")
            servers.callback(target.close)
            bench = Bench(options.bin, source, directory)
            costs += bench.throughput(transactions, target.url("postgres"))
            delays.append(bench.freshness(transactions + 1, 5_000))
            costs += bench.wide_copy(options.rows)
    size = f"{options.rows:,} rows are copied, and the backlog has {4 * transactions:,} changes."
    header = ["CPU seconds (and the source's)", "Tidegate", "apitap", "The database's tool"]
    cost_table = table([*header, "Tidegate's peak MiB", "apitap's"], costs)
    delay_table = table(["Database", "Commit to commit, p50 (s)", "p99 (s)"], delays)
    publish("mirror", f"{size}\n\n{cost_table}\n\n{delay_table}", Path(options.bin), options.record)


if __name__ == "__main__":
    main()
