"""The tables of `production`. Each knows its right contents without asking Tidegate."""

import itertools
import json
import random
import subprocess
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import duckdb
import pyarrow

# By SCD type: the columns to compare, and the rows that the table `events` must give.
ORACLES = {
    1: (
        "id, v, day",
        "SELECT id, v, day FROM events WHERE seq >= {snapshot}"
        " QUALIFY row_number() OVER (PARTITION BY id ORDER BY seq DESC) = 1 AND op <> 'D'",
    ),
    2: (
        "id, v, day, __START_AT, __END_AT",
        "SELECT id, v, day, seq, lead(seq) OVER (PARTITION BY id ORDER BY seq) FROM events QUALIFY op <> 'D'",
    ),
}
# By rule for ties: the order whose first event wins among those with one key and sequence.
TIE_WINNERS = {"later_batch": "line DESC", "greatest_value": "op = 'D', v DESC"}
# The share of a file's events that repeat one of its keys.
TIED_SHARE = 0.1
# Each event has a random day, so most updates move their row to another one.
DAYS = [f"2026-01-{day:02}" for day in range(1, 21)]
LAYOUTS = {"plain": {}, "partitioned": {"partition_by": ["day"]}, "clustered": {"cluster_by": ["day"]}}


def count_differences(reader: duckdb.DuckDBPyConnection, expected: str, found: str) -> tuple[int, int, int]:
    """The expected rows, those of them that are missing, and those that are extra."""
    reader.execute(f"CREATE OR REPLACE TEMP TABLE expected AS {expected}")
    reader.execute(f"CREATE OR REPLACE TEMP TABLE found AS {found}")
    queries = ["FROM expected", "FROM expected EXCEPT ALL FROM found", "FROM found EXCEPT ALL FROM expected"]
    rows, missing, extra = (reader.execute(f"SELECT count(*) FROM ({query})").fetchall()[0][0] for query in queries)
    return rows, missing, extra


class EventTable:
    """A table of change events. Every file has a sequence of its own, so only events of one file tie."""

    def __init__(self, name: str, scd_type: int, keys: int, directory: Path, ties: str) -> None:
        self.name = name
        self.ties = ties
        self.scd_type = scd_type
        self.keys = keys
        self.directory = directory / name
        self.directory.mkdir()
        self.sequences = itertools.count(1)
        self.snapshot_position = 0
        self.erased: set[int] = set()

    def spec(self, layout: str) -> dict[str, object]:
        columns = {"id": "long", "seq": "long", "op": "string", "v": "string", "day": "date", "line": "long"}
        has_feed = layout != "plain" and self.scd_type == 1
        return {
            "name": self.name,
            "schema": [{"name": name, "type": kind} for name, kind in columns.items()],
            "keys": ["id"],
            "sequence_by": "seq",
            "apply_as_deletes": "op = 'D'",
            "except_column_list": ["op", "line"],
            "ties": self.ties,
            "stored_as_scd_type": self.scd_type,
            "change_data_feed": has_feed or "inferred",
            **LAYOUTS[layout],
        }

    def write(self, dice: random.Random, count: int, delete_share: float) -> tuple[int, Path]:
        """Writes events into a directory of their own, and returns their sequence and file. They must be applied.

        A file without deletes has no ties either, so that it can be a snapshot.
        """
        seq = next(self.sequences)
        path = self.directory / f"{self.name}-{seq}" / "events.jsonl"
        path.parent.mkdir()
        keys = dice.sample(range(self.keys), count)
        if delete_share:
            tied = int(count * TIED_SHARE)
            keys[count - tied :] = dice.choices(keys[: max(1, tied)], k=tied)
        with path.open("w") as file:
            for line, key in enumerate(keys):
                upsert = {"op": "U", "v": f"{dice.getrandbits(128):x}", "day": dice.choice(DAYS)}
                event = {"op": "D", "v": None, "day": None} if dice.random() < delete_share else upsert
                print(json.dumps({"id": key, "seq": seq, "line": line} | event), file=file)
        return seq, path

    def differences(self, reader: duckdb.DuckDBPyConnection, lake: str) -> tuple[int, int, int]:
        erased = ", ".join(map(str, [-1, *self.erased]))
        files = f"read_json('{self.directory}/*/events.jsonl')"
        wins = f"row_number() OVER (PARTITION BY id, seq ORDER BY {TIE_WINNERS[self.ties]}) = 1"
        reader.execute(f"CREATE OR REPLACE TEMP VIEW events AS FROM {files} WHERE id NOT IN ({erased}) QUALIFY {wins}")
        columns, oracle = ORACLES[self.scd_type]
        found = f"SELECT {columns} FROM delta_scan('{lake}/{self.name}')"
        return count_differences(reader, oracle.format(snapshot=self.snapshot_position), found)

    def feed_differences(
        self, reader: duckdb.DuckDBPyConnection, lake: str, version: int, changes: list[dict[str, Any]]
    ) -> tuple[int, int, int]:
        """Compares the feed of one commit with the difference between the versions before and after it."""
        rows = "SELECT id, v, day::text AS day FROM delta_scan('{}/{}', version => {})"
        before, after = (rows.format(lake, self.name, own) for own in (version - 1, version))
        removed, added = f"({before} EXCEPT {after})", f"({after} EXCEPT {before})"
        expected = f"SELECT *, false FROM {removed} UNION ALL SELECT *, true FROM {added}"
        reader.register("changes", pyarrow.Table.from_pylist(changes))
        found = "SELECT id, v, day, _change_type IN ('insert', 'update_postimage') FROM changes"
        return count_differences(reader, expected, found)


class Session:
    """One psql process for all clients, because a process and a connection per statement take too much CPU time."""

    END = "end-of-output"

    def __init__(self, server: Any, database: str) -> None:
        command = server.command("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", server.url(database))
        self.psql = subprocess.Popen(command, env=server.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lock = threading.Lock()

    def sql(self, text: str) -> str:
        assert self.psql.stdin and self.psql.stdout
        lines: list[str] = []
        with self.lock:
            print(f"{text}; SELECT '{self.END}';", file=self.psql.stdin, flush=True)
            for line in self.psql.stdout:
                if line.strip() == self.END:
                    return "".join(lines).strip()
                lines.append(line)
        raise RuntimeError(f"psql failed to run: {text}")


class MirroredTable:
    """A PostgreSQL table under writes and migrations. `clock` has one row, whose age in the mirror is the lag."""

    name = "shop.people"

    def __init__(self, server: Any, keys: int) -> None:
        self.server = server
        self.keys = keys
        self.erased: set[int] = set()
        self.added_columns: list[str] = []
        self.migrations = itertools.count()
        self.lock = threading.Lock()
        self.divisor = 2
        self.log_retention_days = 30
        self.excludes_notes = False
        server.sql("CREATE DATABASE shop")
        self.sql = Session(server, "shop").sql
        self.sql(f"""
            CREATE TABLE people (id bigint PRIMARY KEY, v text);
            INSERT INTO people SELECT n, md5(n::text) FROM generate_series(0, {keys - 1}) n;
            CREATE TABLE notes (id bigint PRIMARY KEY);
            CREATE TABLE clock (id int PRIMARY KEY, seconds float8);
            INSERT INTO clock VALUES (1, extract(epoch FROM now()));
        """)

    def pipeline(self) -> dict[str, object]:
        return {
            "name": "shop",
            "source": {"postgres": {"url": self.server.url("shop")}},
            "trigger": {"interval": "500ms", "max_interval": "2s"},
            "defaults": {"log_retention": f"{self.log_retention_days}d"},
            "tables": [
                {"match": "public.*", "name": "shop.{table}"},
                {"match": "public.notes", "name": "shop.notes", "filter": f"id % {self.divisor} = 0"},
            ],
            "exclude": ["public.notes"] if self.excludes_notes else [],
        }

    def edit_file(self, dice: random.Random) -> str:
        """Changes a setting of every table, and which rows of `notes` are mirrored."""
        self.log_retention_days += 1
        self.divisor = dice.randrange(1, 4)
        self.excludes_notes = dice.random() < 0.3
        return "exclude notes" if self.excludes_notes else f"filter notes by {self.divisor}"

    def note_differences(self, reader: duckdb.DuckDBPyConnection, location: str) -> tuple[int, int, int]:
        keys = self.sql(f"SELECT id FROM notes WHERE id % {self.divisor} = 0").split()
        reader.register("source", pyarrow.table({"id": pyarrow.array(map(int, keys), pyarrow.int64())}))
        return count_differences(reader, "FROM source", f"SELECT id FROM delta_scan('{location}')")

    def change_rows(self, dice: random.Random) -> None:
        first, *others = dice.sample(range(self.keys), 10)
        rows = ", ".join(f"({key}, '{dice.getrandbits(64):x}')" for key in others)
        with self.lock:
            assignments = ", ".join(f"{column} = excluded.v" for column in ["v", *self.added_columns])
            self.sql(f"""
                BEGIN;
                DELETE FROM people WHERE id = {first};
                INSERT INTO notes VALUES ({first}) ON CONFLICT DO NOTHING;
                INSERT INTO people (id, v) VALUES {rows} ON CONFLICT (id) DO UPDATE SET {assignments};
                UPDATE clock SET seconds = extract(epoch FROM now());
                COMMIT;
            """)

    def migrate(self) -> str:
        """Adds a column, and renames it the next time."""
        number = next(self.migrations)
        column = f"c{number}"
        with self.lock:
            if number % 2:
                statement = f"RENAME {self.added_columns.pop()} TO {column}"
            else:
                statement = f"ADD {column} text DEFAULT 'default'"
            self.sql(f"ALTER TABLE people {statement}")
            self.added_columns.append(column)
        return f"ALTER TABLE people {statement}"

    def differences(self, reader: duckdb.DuckDBPyConnection, location: str) -> tuple[int, int, int]:
        columns = ["id", "v", *self.added_columns]
        lines = self.sql(f"SELECT {', '.join(columns)} FROM people").splitlines()
        rows: Iterable[list[str]] = (line.split("|") for line in lines)
        source = [dict(zip(columns, row, strict=True)) for row in rows if int(row[0]) not in self.erased]
        reader.register("source", pyarrow.Table.from_pylist(source))
        found = f"SELECT {', '.join(f'{column}::text' for column in columns)} FROM delta_scan('{location}')"
        return count_differences(reader, "FROM source", found)
