"""TPC-H in PostgreSQL: a mirror's initial copy, and a backlog of changes."""

import resource
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

from duckdb import DuckDBPyConnection

from harness.mirror_tools import PEER_COPY, prepare
from harness.orders import Tidegate
from harness.tpch.data import ALL_KEYS, CHANGED_COLUMNS

# A transaction of the backlog covers this many order keys, of which TPC-H uses a quarter.
TRANSACTION_KEYS = 1000


@dataclass
class Run:
    rows: int
    cpu_seconds: float
    elapsed_seconds: float

    @property
    def rate(self) -> float:
        return self.rows / self.elapsed_seconds


@dataclass
class MirrorRuns:
    copy: Run
    peer_copy: Run
    backlog: Run


def run(command: Sequence[str], rows: int) -> Run:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    start = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    elapsed = time.monotonic() - start
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Run(rows, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, elapsed)


def fill(server: Any, database: DuckDBPyConnection, file: Path) -> int:
    """Copies DuckDB's tables to PostgreSQL, and returns the number of rows."""
    rows = 0
    for name, keys in ALL_KEYS.items():
        columns = ", ".join(f"{column} {kind}" for column, kind, *_ in database.execute(f"DESCRIBE {name}").fetchall())
        rows += database.execute(f"COPY (FROM {name} ORDER BY {keys}) TO '{file}' (HEADER false)").fetchall()[0][0]
        server.sql(f"CREATE TABLE {name} ({columns});\n\\copy {name} FROM '{file}' CSV")
        server.sql(f"ALTER TABLE {name} ADD PRIMARY KEY ({keys}); VACUUM ANALYZE {name}")
    file.unlink()
    return rows


def write_backlog(server: Any, database: DuckDBPyConnection) -> int:
    """Makes the same changes in both databases, and returns the number of changed rows."""
    [(last_key,)] = database.execute("SELECT max(o_orderkey) FROM orders").fetchall()
    statements = []
    for name, (key, price) in CHANGED_COLUMNS.items():
        columns = database.table(name).columns
        copied = ", ".join(f"{key} + {last_key}" if column == key else column for column in columns)
        selected = f"WHERE {key} BETWEEN {{first}} AND {{last}} AND {key} % 101"
        statements += [
            f"UPDATE {name} SET {price} = {price} + 1 {selected} < 8;",
            f"DELETE FROM {name} {selected} = 8;",
            f"INSERT INTO {name} SELECT {copied} FROM {name} {selected} = 9;",
        ]
    transaction = "\n".join(["BEGIN;", *statements, "COMMIT;\n"])
    firsts = range(1, last_key + 1, TRANSACTION_KEYS)
    ranges = [(first, min(first + TRANSACTION_KEYS - 1, last_key)) for first in firsts]
    server.sql("".join(transaction.format(first=first, last=last) for first, last in ranges))
    counts = [database.execute(statement.format(first=1, last=last_key)).fetchall() for statement in statements]
    return sum(int(count) for [(count,)] in counts)


def require_mirrored(database: DuckDBPyConnection, prefix: str) -> None:
    """Compares each of DuckDB's tables with the Delta table whose path is the prefix and its name."""
    for name in ALL_KEYS:
        columns = ", ".join(f"{column}::TEXT" for column in database.table(name).columns)
        checksum = f"SELECT count(*), sum(hash({columns})) FROM"
        expected = database.execute(f"{checksum} {name}").fetchall()
        found = database.execute(f"{checksum} delta_scan('{prefix}{name}')").fetchall()
        if found != expected:
            sys.exit(f"{prefix}{name}: expected the count and checksum {expected}, found {found}")


def measure_mirror(tidegate: Tidegate, database: DuckDBPyConnection) -> MirrorRuns:
    """The backlog also changes the tables of `database`."""
    prepare()
    directory = tidegate.directory
    settings = {"shared_buffers": "128MB", "autovacuum": "off", "max_wal_size": "4GB"}
    with closing(import_module("postgres_server").Server(directory, **settings)) as server:
        rows = fill(server, database, directory / "rows.csv")
        url = f"{server.url('postgres')}?sslmode=disable"
        mirror = tidegate.command("mirror", url, "--name", "tpch", "--once")
        mirrored = f"{directory}/data/lake/tpch."
        copy = run(mirror, rows)
        require_mirrored(database, mirrored)
        peer_copy = run([sys.executable, "-c", PEER_COPY, url, f"{directory}/apitap", *ALL_KEYS], rows)
        require_mirrored(database, f"{directory}/apitap/")
        backlog = run(mirror, write_backlog(server, database))
        require_mirrored(database, mirrored)
    return MirrorRuns(copy, peer_copy, backlog)
