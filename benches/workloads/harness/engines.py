"""The engines that run the workloads of `payments`. Each keeps one table in a directory of its own."""

import json
import os
import subprocess
from abc import ABC, abstractmethod
from pathlib import Path

import deltalake
import duckdb
import pandas  # noqa: F401 (PyArrow would import it during the first measurement)
import pyarrow
import pyarrow.csv
import pyarrow.dataset
import pyarrow.parquet

from harness.orders import Tidegate, cpu_seconds
from harness.payments import COLUMNS, TYPES, Workload

ROOT = Path(__file__).resolve().parents[3]
ON_KEY, IS_NEWER = "t.id = s.id", "s.seq > t.seq"
# Each change of an SCD type 2 table is staged twice: with its key to close the current version, and without it to
# insert the next one.
STAGED = "(SELECT *, id AS closes FROM {0} UNION ALL SELECT *, CAST(NULL AS STRING) AS closes FROM {0})"
ON_CURRENT = "t.id = s.closes AND t.ended IS NULL"
INSERTED = {name: f"s.{name}" for name in COLUMNS}


def updated(workload: Workload) -> dict[str, str]:
    form = "coalesce(s.{0}, t.{0})" if workload.is_partial else "s.{0}"
    return {name: form.format(name) for name in COLUMNS if name != "id"}


def merge_statement(workload: Workload, source: str) -> str:
    insert = f"WHEN NOT MATCHED THEN INSERT ({', '.join(INSERTED)}) VALUES ({', '.join(INSERTED.values())})"
    if workload.has_history:
        close = "WHEN MATCHED THEN UPDATE SET ended = s.seq"
        return f"MERGE INTO payments t USING {STAGED.format(source)} s ON {ON_CURRENT} {close} {insert}"
    values = ", ".join(f"{name} = {value}" for name, value in updated(workload).items())
    update = f"WHEN MATCHED AND {IS_NEWER} THEN UPDATE SET {values}"
    return f"MERGE INTO payments t USING {source} s ON {ON_KEY} {update} {insert}"


def duckdb_source(path: Path) -> str:
    """The rows of an input file, as a relation of DuckDB."""
    types = {name: kind for name, (_, kind) in TYPES.items()}
    if path.suffix == ".csv":
        return f"read_csv('{path}', header = true, auto_detect = false, columns = {types})"
    if path.suffix == ".jsonl":
        row = ", ".join(f"{name} {kind}" for name, kind in (types | {"created": "BIGINT"}).items())
        events = f"read_ndjson('{path}', columns = {{after: 'STRUCT({row})'}})"
        return f"(SELECT * REPLACE (make_timestamp(created) AS created) FROM (SELECT after.* FROM {events}))"
    return f"read_parquet('{path}')"


class Engine(ABC):
    """`load` and `apply` return their CPU seconds."""

    def __init__(self, workload: Workload, directory: Path) -> None:
        self.workload, self.directory, self.table = workload, directory, directory / "payments"
        directory.mkdir()

    @staticmethod
    def supports(workload: Workload) -> bool:
        return True

    @abstractmethod
    def load(self, source: Path) -> float: ...

    @abstractmethod
    def apply(self, source: Path) -> float: ...

    def finish(self, reader: duckdb.DuckDBPyConnection) -> str:
        """Stops the engine, and returns the table as a relation of `reader`."""
        return f"delta_scan('{self.table}')"

    def feed(self) -> str:
        """The change feed of the batches, as a relation."""
        lines = (line for commit in self.table.glob("_delta_log/*.json") for line in commit.open())
        files = [str(self.table / action["cdc"]["path"]) for action in map(json.loads, lines) if "cdc" in action]
        return f"read_parquet({files})"


class TidegateCommand(Engine):
    """One process for each batch, start-up included."""

    def __init__(self, workload: Workload, directory: Path, binary: Path) -> None:
        super().__init__(workload, directory)
        self.tidegate, self.table = Tidegate(binary, directory), directory / "data/lake/payments"
        # The peak memory of the last load or batch.
        self.peak_mib = 0.0

    def run(self, *words: object) -> float:
        seconds, self.peak_mib = self.tidegate.measure(*words)
        return seconds

    def create(self) -> None:
        workload = self.workload
        schema = {name: {"name": name, "type": kind} for name, (kind, _) in TYPES.items()}
        schema["created"]["encoding"] = "epoch_us"
        fields: dict[str, object] = {"schema": list(schema.values()), "sequence_by": "seq", "maintenance": "auto"}
        fields |= {"ignore_null_updates": workload.is_partial, "change_data_feed": workload.has_feed or "inferred"}
        if workload.has_history:
            fields |= {"stored_as_scd_type": 2, "history_columns": {"start": "started", "end": "ended"}}
        self.tidegate.create("payments", **fields)

    def load(self, source: Path) -> float:
        if not self.workload.has_key:
            return self.run("sql", f"CREATE TABLE payments AS SELECT * FROM read_files('{source}')")
        self.create()
        seconds = self.run("apply", "payments", source)
        if self.workload.suffix == "jsonl":
            self.tidegate.alter("payments", source={"format": "debezium"})
        return seconds

    def apply(self, source: Path) -> float:
        if self.workload.has_key:
            return self.run("apply", "payments", source)
        return self.run("sql", merge_statement(self.workload, f"read_files('{source}')"))

    def is_clustered(self) -> bool:
        """Whether the key ranges of at most two files overlap anywhere."""
        files = pyarrow.table(deltalake.DeltaTable(self.table).get_add_actions(flatten=True)).to_pylist()
        return all(sum(other["min.id"] <= file["min.id"] <= other["max.id"] for other in files) <= 2 for file in files)


class DeltaRs(Engine):
    """In this process. Its load does not sort, and DuckDB reads JSON for it."""

    def load(self, source: Path) -> float:
        return cpu_seconds(lambda: self.write(source))

    def write(self, source: Path) -> None:
        if source.suffix == ".csv":
            schema = duckdb.sql(f"FROM {duckdb_source(source)} LIMIT 0").to_arrow_table().schema
            rows = pyarrow.csv.read_csv(source, convert_options=pyarrow.csv.ConvertOptions(column_types=schema))
        else:
            rows = pyarrow.parquet.read_table(source)
        if self.workload.has_history:
            rows = rows.append_column("ended", pyarrow.nulls(len(rows), pyarrow.int64()))
        feed = {"delta.enableChangeDataFeed": str(self.workload.has_feed).lower()}
        deltalake.write_deltalake(self.table, rows, configuration=feed)

    def apply(self, source: Path) -> float:
        return cpu_seconds(lambda: self.merge(source))

    def merge(self, source: Path) -> None:
        table, changes = deltalake.DeltaTable(self.table), duckdb_source(source)
        if self.workload.has_history:
            staged = duckdb.sql(f"FROM {STAGED.format(changes)}").to_arrow_table()
            merger = table.merge(staged, ON_CURRENT, "s", "t").when_matched_update({"ended": "s.seq"})
        else:
            merger = table.merge(duckdb.sql(f"FROM {changes}").to_arrow_table(), ON_KEY, "s", "t")
            merger = merger.when_matched_update(updated(self.workload), IS_NEWER)
        merger.when_not_matched_insert(INSERTED).execute()


class DuckDb(Engine):
    """A table in DuckDB's own format, sorted by key and without an index. A batch ends in its write-ahead log."""

    def run(self, *statements: str) -> float:
        return cpu_seconds(lambda: self.database.execute("; ".join(statements)))

    def load(self, source: Path) -> float:
        self.database = duckdb.connect(self.table, config={"checkpoint_threshold": "1TB"})
        columns = "*, NULL::BIGINT AS ended" if self.workload.has_history else "*"
        return self.run(
            f"CREATE TABLE payments AS SELECT {columns} FROM {duckdb_source(source)} ORDER BY id",
            "CREATE TABLE feed AS SELECT *, '' AS _change_type FROM payments LIMIT 0",
            "CHECKPOINT",
        )

    def apply(self, source: Path) -> float:
        """Deletes and inserts rows, because DuckDB updates scattered rows much more slowly."""
        workload, changes = self.workload, duckdb_source(source)
        if workload.has_history:
            return self.run(merge_statement(workload, changes))
        if workload.is_partial:
            values = ", ".join(f"{value} AS {name}" for name, value in updated(workload).items())
            changes = f"(SELECT s.id, {values} FROM {changes} s LEFT JOIN payments t ON {ON_KEY})"
        feed = f"""INSERT INTO feed SELECT t.*, 'update_preimage' FROM payments t SEMI JOIN s ON {ON_KEY}
            UNION ALL SELECT *, 'update_postimage' FROM s"""
        return self.run(
            f"BEGIN; CREATE TEMP TABLE s AS FROM {changes}",
            *[feed] * workload.has_feed,
            f"DELETE FROM payments t USING s WHERE {ON_KEY} AND {IS_NEWER}",
            f"INSERT INTO payments FROM s ANTI JOIN payments t ON {ON_KEY}",
            "DROP TABLE s; COMMIT",
        )

    def finish(self, reader: duckdb.DuckDBPyConnection) -> str:
        self.database.execute("PRAGMA disable_checkpoint_on_shutdown").close()
        reader.execute(f"ATTACH '{self.table}' AS native (READ_ONLY)")
        return "native.payments"

    def feed(self) -> str:
        return "native.feed"


class Sail(Engine):
    """`MERGE` into a Delta table with deletion vectors, on a server that stays running."""

    @staticmethod
    def supports(workload: Workload) -> bool:
        return not workload.has_feed

    def start(self) -> None:
        environment, peers = Path(os.environ["CARGO_TARGET_DIR"], "peers/sail"), ROOT / "benches/peers"
        install = ROOT / "tests/interop/environment"
        subprocess.run(["bash", install, environment, peers / "requirements/sail.txt"], check=True)
        command = [environment / "bin/python", peers / "sail_statements.py"]
        self.server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, source: Path, statement: str) -> float:
        """Runs a statement that reads the file as the view `input`."""
        types = {name: kind for name, (_, kind) in TYPES.items()}
        types["created"] = "BIGINT" if source.suffix == ".jsonl" else "TIMESTAMP_NTZ"
        row = ", ".join(f"{name} {kind}" for name, kind in types.items())
        schema = f"after STRUCT<{row}>" if source.suffix == ".jsonl" else row
        assert self.server.stdin and self.server.stdout
        print(json.dumps([str(source), schema, statement]), file=self.server.stdin, flush=True)
        if not (seconds := self.server.stdout.readline()):
            raise SystemExit(f"Sail failed to run {statement}")
        return float(seconds)

    def load(self, source: Path) -> float:
        self.start()
        columns = "*, CAST(NULL AS BIGINT) AS ended" if self.workload.has_history else "*"
        table = f"USING delta LOCATION '{self.table.as_uri()}' TBLPROPERTIES ('delta.enableDeletionVectors' = 'true')"
        return self.run(source, f"CREATE TABLE payments {table} AS SELECT {columns} FROM input ORDER BY id")

    def apply(self, source: Path) -> float:
        changes = "input"
        if source.suffix == ".jsonl":
            row = {name: f"after.{name}" for name in COLUMNS}
            row["created"] = "CAST(timestamp_micros(after.created) AS TIMESTAMP_NTZ)"
            changes = f"(SELECT {', '.join(f'{value} AS {name}' for name, value in row.items())} FROM input)"
        return self.run(source, merge_statement(self.workload, changes))

    def finish(self, reader: duckdb.DuckDBPyConnection) -> str:
        self.server.communicate()
        return super().finish(reader)
