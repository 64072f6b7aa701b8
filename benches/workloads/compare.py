"""The same batches on Tidegate and on other engines, Spark and Hudi among them, with every column compared.

Changes are 70% updates, 20% inserts and 10% deletes. `tidegate` starts a process for each batch; `tidegate-node` and
all other engines stay running. Engines on Java need about six batches to warm up.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path
from statistics import median

import duckdb
from harness.report import table

BENCHES = Path(__file__).resolve().parents[1]
TESTS = BENCHES.parent / "tests"
sys.path.append(str(TESTS / "interop"))
from readers import open_duckdb  # noqa: E402

FIGURES = {"cpu_s": "CPU s", "wall_s": "Wall s", "peak_mib": "Peak MiB", "written_mib": "Written MiB"}
READERS = [TESTS / "interop" / "requirements.txt"]
SPARK = [*READERS, TESTS / "spark" / "requirements.txt"]
OWN = {"is_node": False, "form": "parquet"}

# Program, name of the Python environment, its requirements, settings of its own.
ENGINES = {
    "tidegate": ("tidegate", "python", READERS, OWN),
    "tidegate-debezium": ("tidegate", "python", READERS, OWN | {"form": "debezium"}),
    "tidegate-node": ("tidegate", "python", READERS, OWN | {"is_node": True}),
    "tidegate-node-debezium": ("tidegate", "python", READERS, OWN | {"is_node": True, "form": "debezium"}),
    "delta-rs": ("delta_rs", "python", READERS, {}),
    "duckdb-parquet": ("duckdb_parquet", "peers/duckdb", None, {}),
    "duckdb-native": ("duckdb_native", "peers/duckdb", None, {}),
    "sail": ("sail", "peers/sail", None, {}),
    "spark-overwrite": ("spark_overwrite", "spark-python", SPARK, {}),
    "spark-delta": ("spark_delta", "spark-python", SPARK, {}),
    "hudi": ("hudi", "peers/hudi", None, {}),
    "floor": ("floor", "python", READERS, {}),
}
ON_JAVA = {"spark_overwrite", "spark_delta", "hudi"}

# Delta's types as DuckDB calls them.
DUCKDB_TYPES = {"long": "bigint", "string": "varchar", "timestamp": "timestamptz"}


def numbers(text):
    return [int(number) for number in text.split(",")]


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", required=True, type=Path, help="the tidegate binary, with make-load next to it")
    parser.add_argument("--distribution", default="uniform", choices=["uniform", "zipf", "recent"])
    parser.add_argument("--keys", default="int", choices=["int", "string", "composite"])
    parser.add_argument("--partition-by", default="", help="columns by which the Delta tables are partitioned")
    parser.add_argument("--feed", default="inferred", choices=["inferred", "true"], help="the change feed setting")
    parser.add_argument("--data", type=Path, default=Path("target/bench-data"), help="made once and kept")
    parser.add_argument("--work", type=Path, default=Path("target/bench-work"), help="emptied first")
    parser.add_argument("--engines", default="tidegate,tidegate-debezium,delta-rs", help=", ".join([*ENGINES, "all"]))
    parser.add_argument("--rows", type=numbers, default=[10_000_000], help="rows of the table before the first batch")
    parser.add_argument("--events", type=numbers, default=[1_000_000], help="events of a batch")
    parser.add_argument("--batches", type=int, default=4, help="batches of each size")
    parser.add_argument("--warm-up", type=int, default=1, help="how many of them are not counted")
    parser.add_argument("--threads", type=int, default=os.cpu_count(), help="for DuckDB and Spark")
    parser.add_argument("--memory", default="8g", help="most memory of Java")
    parser.add_argument("--patience", type=int, default=600, help="seconds that a batch may take")
    options = parser.parse_args()
    all_engines = [name for name in ENGINES if name != "floor"]
    options.engines = all_engines if options.engines == "all" else options.engines.split(",")
    unknown = [name for name in options.engines if name not in ENGINES]
    if unknown:
        parser.error(f"no engine is called {', '.join(unknown)}; there are {', '.join(ENGINES)}")
    if options.warm_up >= options.batches:
        parser.error("no batch would be counted")
    return options


class Load:
    """A base and its batches, made where they are not there yet."""

    def __init__(self, options, rows):
        self.options, self.rows = options, rows
        self.directory = options.data.resolve() / f"{options.keys}-{rows}"
        self.directory.mkdir(parents=True, exist_ok=True)
        self.base = self.made("base", "base")
        numbered = enumerate((events for events in options.events for _ in range(options.batches)), 1)
        self.batches = [(events, self.batch(number, events)) for number, events in numbered]

    def made(self, name, what, *more):
        path = self.directory / name
        if not path.exists():
            unfinished = path.with_name(f"{name}.unfinished")
            make = [self.options.bin.with_name("make-load"), what, "--rows", self.rows, "--keys", self.options.keys]
            subprocess.run([*map(str, make), *map(str, more), "--out", unfinished], check=True)
            unfinished.rename(path)
        return path

    def batch(self, number, events):
        stem = f"{self.options.distribution}-{events}-{number}"
        described = ["--events", events, "--batch", number, "--distribution", self.options.distribution]
        if any("debezium" in name for name in self.options.engines):
            self.made(f"{stem}.debezium.jsonl", "changes", *described, "--format", "debezium")
        return self.made(f"{stem}.parquet", "changes", *described)


def spec(options, form):
    """The table's spec as Tidegate takes it."""
    command = [options.bin.with_name("make-load"), "spec", "--keys", options.keys, "--format", form]
    described = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    described["change_data_feed"] = options.feed
    if options.partition_by:
        described["partition_by"] = options.partition_by.split(",")
    return described


def settings(options):
    """What every engine is told."""
    specs = {form: spec(options, form) for form in ("parquet", "debezium")}
    columns = {column["name"]: column["type"] for column in specs["parquet"]["schema"] if column["name"] != "op"}
    return {
        "keys": specs["parquet"]["keys"],
        "columns": columns,
        "feed": options.feed,
        "partition_by": specs["parquet"].get("partition_by", []),
        "threads": options.threads,
        "memory": options.memory,
        "scratch": str(options.work.resolve() / "scratch"),
        "binary": str(options.bin.resolve()),
        "specs": specs,
    }


class Failed(Exception):
    """An engine that did not do it, with what it said."""


class Engine:
    """An engine's program, in a Python environment that is made when it is first needed."""

    def __init__(self, options, name, common):
        self.options, self.name = options, name
        self.program, environment, requirements, own = ENGINES[name]
        requirements = requirements or [BENCHES / "peers" / "requirements" / f"{Path(environment).name}.txt"]
        directory = Path(os.environ["CARGO_TARGET_DIR"], environment)
        subprocess.run(["bash", TESTS / "interop" / "environment", directory, *requirements], check=True)
        self.python = directory / "bin" / "python"
        self.environment = dict(os.environ)
        if self.program in ON_JAVA:
            found = subprocess.run(["bash", TESTS / "spark" / "java"], check=True, stdout=subprocess.PIPE, text=True)
            self.environment["JAVA_HOME"] = found.stdout.strip()
        self.home = options.work.resolve() / name
        self.home.mkdir(parents=True)
        self.settings = self.home / "settings.json"
        self.settings.write_text(json.dumps(common | own))

    def run(self, step, *paths, patience=None):
        """Runs a step; a dictionary for each line that it prints."""
        program = BENCHES / "peers" / f"{self.program}.py"
        command = [self.python, program, step, self.settings, self.home / "table", *paths]
        log = self.home / f"{step}.log"
        with log.open("w") as errors:
            process = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=errors, text=True, env=self.environment, start_new_session=True
            )
        try:
            while line := self.next_line(process, patience or 3600):
                if line.startswith("{"):
                    yield json.loads(line)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)  # it is in a session of its own and would go on
            raise
        if process.wait():
            said = [text for text in log.read_text().splitlines() if text.strip()]
            cause = "it took too long" if process.returncode == -signal.SIGKILL else "; ".join(said[-3:])
            raise Failed(f"{step}: {cause}"[:600])

    @staticmethod
    def next_line(process, patience):
        """What the program prints next; it is ended when that takes too long."""
        clock = threading.Timer(patience, os.killpg, (process.pid, signal.SIGKILL))
        clock.start()
        try:
            return process.stdout.readline()
        finally:
            clock.cancel()


def fingerprint(relation, columns):
    """Number and content of a table's rows, as DuckDB reads it."""
    typed = ", ".join(f'"{name}"::{DUCKDB_TYPES.get(kind, kind)}' for name, kind in columns.items())
    query = f"select count(*), sum(hash({typed})::hugeint), sum(_seq), sum(totalprice) from {relation}"
    with open_duckdb() as connection:
        rows, content, sequences, prices = connection.execute(query).fetchone()
    return {"rows": rows, "content": str(content), "sum_seq": int(sequences), "sum_price": str(prices)}


def measure(options, name, load, common):
    """Everything of one engine on one table."""
    found = {"engine": name, "rows": load.rows, "batches": [], "load": None, "contents": None, "failure": None}
    engine = Engine(options, name, common)
    try:
        (found["load"],) = engine.run("prepare", load.base)
        paths = [path for _, path in load.batches]
        costs = engine.run("apply", *paths, patience=options.patience)
        for (events, _), cost in zip(load.batches, costs, strict=True):
            found["batches"].append({"events": events, **cost})
        (checked,) = engine.run("check")
        found["contents"] = fingerprint(checked["relation"], common["columns"])
    except (Failed, duckdb.Error) as failure:
        found["failure"] = str(failure)
    print(f"{name}, {load.rows:,} rows: {found['failure'] or json.dumps(found['contents'])}", flush=True)
    shutil.rmtree(engine.home)
    return found


def report(options, events, found):
    """The medians of each engine for one size of batch."""
    lines = []
    for one in found:
        costs = [cost for cost in one["batches"] if cost["events"] == events][options.warm_up :]
        if costs:
            medians = [median(cost[name] for cost in costs) for name in FIGURES]
            lines.append([one["engine"], *medians, one["load"]["cpu_s"], one["load"]["peak_mib"]])
    title = f"{events:,} changes on {found[0]['rows']:,} rows"
    return table([title, *FIGURES.values(), "Load, CPU s", "Load, peak MiB"], lines)


def main():
    options = arguments()
    common, failures = settings(options), []
    for rows in options.rows:
        load = Load(options, rows)
        shutil.rmtree(options.work, ignore_errors=True)
        options.work.mkdir(parents=True)
        found = [measure(options, name, load, common) for name in options.engines]
        for events in options.events:
            print(f"\n{report(options, events, found)}\n", flush=True)
        failures += [f"{one['engine']} failed: {one['failure']}" for one in found if one["failure"]]
        if len({json.dumps(one["contents"]) for one in found if one["contents"]}) > 1:
            failures.append(f"the tables of {rows:,} rows differ")
    if failures:
        sys.exit("\n".join(failures))
    print("All tables hold the same rows.")


if __name__ == "__main__":
    main()
