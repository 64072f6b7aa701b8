"""Loads, partial updates, history and backfills on a table with UUID keys, against delta-rs, DuckDB and Sail.

Every result is compared with the expected rows. With several sizes, the report shows how Tidegate's time grows.
"""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

import duckdb
from harness.engines import DeltaRs, DuckDb, Engine, Sail, TidegateCommand
from harness.payments import (
    SMALL_BATCH,
    SMALL_BATCHES,
    WORKLOADS,
    Checksum,
    Workload,
    batches,
    checksum,
    payments,
    write,
)
from harness.report import add_record_option, publish, record_chart, shown, table

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from readers import open_duckdb

PEERS: dict[str, type[Engine]] = {"delta-rs": DeltaRs, "duckdb": DuckDb, "sail": Sail}
NAMES = {"tidegate": "Tidegate", "delta-rs": "delta-rs", "duckdb": "DuckDB", "sail": "Sail"}
# The defaults of docs/memory.md: one batch, the caches and the process itself.
BUDGET_MIB = 1024 + 512 + 192


@dataclass
class Result:
    # The CPU seconds of each batch, by engine.
    seconds: dict[str, list[float]] = field(default_factory=dict)
    peak_mib: float = 0.0
    failures: list[str] = field(default_factory=list)

    def add(self, name: str, engine: Engine, seconds: float) -> None:
        self.seconds.setdefault(name, []).append(seconds)
        if isinstance(engine, TidegateCommand):
            self.peak_mib = max(self.peak_mib, engine.peak_mib)

    def of(self, engine: str) -> float | None:
        return median(self.seconds[engine]) if engine in self.seconds else None


@dataclass
class Expected:
    rows: Checksum
    feed: dict[str, Checksum]


def ratio(numerator: float | None, denominator: float | None) -> float | None:
    return numerator / denominator if numerator and denominator else None


def expect(workload: Workload, rows: int, base: Checksum) -> Expected:
    database, before, after, closed = duckdb.connect(), Checksum(), Checksum(), Checksum()
    for batch in [] if workload.is_load else batches(workload, rows):
        before += checksum(database, batch.before())
        after += checksum(database, batch.after())
        if workload.has_history:
            closed += checksum(database, batch.before(), str(batch.seq))
    feed = {"update_preimage": before, "update_postimage": after} if workload.has_feed else {}
    return Expected(base - before + after + closed, feed)


def check(engine: Engine, expected: Expected) -> list[str]:
    """Returns what is wrong with an engine's table."""
    failures = []
    with open_duckdb() as reader:
        found = checksum(reader, engine.finish(reader), "ended" if engine.workload.has_history else "NULL")
        if found != expected.rows:
            failures.append(f"expected the rows {expected.rows}, found {found}")
        for kind, rows in expected.feed.items():
            found = checksum(reader, f"{engine.feed()} WHERE _change_type = '{kind}'")
            if found != rows:
                failures.append(f"expected the {kind} rows {rows}, found {found}")
    if isinstance(engine, TidegateCommand) and engine.workload.is_load and not engine.is_clustered():
        failures.append("the files are not clustered by key")
    return failures


def start(options: argparse.Namespace, workload: Workload, directory: Path) -> dict[str, Engine]:
    engines: dict[str, Engine] = {}
    for name in options.engines:
        if name == "tidegate":
            engines[name] = TidegateCommand(workload, directory / name, options.bin)
        elif PEERS[name].supports(workload):
            engines[name] = PEERS[name](workload, directory / name)
    return engines


def measure(options: argparse.Namespace, rows: int, directory: Path) -> dict[str, Result]:
    """Runs the workloads on one size. Each file is deleted as soon as nothing needs it."""
    base = write(payments(range(rows), 1), directory / "base.parquet")
    loaded = checksum(duckdb.connect(), f"'{base}'")
    results = {key: Result() for key in options.only}
    for key, result in results.items():
        workload = WORKLOADS[key]
        engines = start(options, workload, directory)
        source = write(f"'{base}'", directory / "base.csv") if workload.suffix == "csv" else base
        for name, engine in engines.items():
            seconds = engine.load(source)
            if workload.is_load:
                result.add(name, engine, seconds)
        if source != base or key == options.only[-1]:
            source.unlink()
        for batch in [] if workload.is_load else batches(workload, rows):
            source = batch.write(directory)
            for name, engine in engines.items():
                result.add(name, engine, engine.apply(source))
            source.unlink()
        expected = expect(workload, rows, loaded)
        for name, engine in engines.items():
            result.failures += [f"{key}, {name}: {failure}" for failure in check(engine, expected)]
            shutil.rmtree(engine.directory)
        if result.peak_mib > BUDGET_MIB:
            result.failures.append(f"{key}: a peak of {result.peak_mib:.0f} MiB exceeds the budget of {BUDGET_MIB} MiB")
        times = ", ".join(f"{name} {shown(result.of(name))} s" for name in engines)
        print(f"{key} on {rows:,} rows: {times}", *result.failures, sep="\n", flush=True)
    return results


def comparison(rows: int, results: dict[str, Result]) -> str:
    lines: list[list[object]] = []
    for key, result in results.items():
        own, reference = result.of("tidegate"), result.of("delta-rs")
        others = [(seconds, NAMES[name]) for name in ("duckdb", "sail") if (seconds := result.of(name))]
        faster = "{} ({})".format(*map(shown, min(others))) if others else None
        peak = round(result.peak_mib) or None
        lines.append([WORKLOADS[key].title, own, reference, faster, peak])
    header = ["Tidegate", "delta-rs", "Faster of DuckDB and Sail", "Tidegate's peak MiB"]
    return table([f"CPU seconds on {rows:,} rows", *header], lines)


def growth(sizes: dict[int, dict[str, Result]]) -> str:
    small, large = min(sizes), max(sizes)
    lines = []
    for key, result in sizes[large].items():
        own, first = result.of("tidegate"), sizes[small][key].of("tidegate")
        lines.append([WORKLOADS[key].title, own, ratio(own, first), round(result.peak_mib)])
    return table([f"Tidegate on {large:,} rows", "CPU seconds", f"Relative to {small:,} rows", "Peak MiB"], lines)


def subset_of(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"expected some of {','.join(known)}, found {','.join(unknown)}")
        return [name for name in known if name in text.split(",")]

    return parse


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--rows", type=int, nargs="+", default=[4_000_000], help="rows in the table")
    parser.add_argument("--only", type=subset_of(WORKLOADS), default=list(WORKLOADS), help=", ".join(WORKLOADS))
    parser.add_argument("--engines", type=subset_of(NAMES), default=list(NAMES), help=", ".join(NAMES))
    add_record_option(parser)
    options = parser.parse_args()
    if min(options.rows) < SMALL_BATCH * SMALL_BATCHES:
        parser.error(f"--rows must be at least {SMALL_BATCH * SMALL_BATCHES}")
    return options


def main() -> None:
    options, sizes = arguments(), {}
    for rows in options.rows:
        with tempfile.TemporaryDirectory() as scratch:
            sizes[rows] = measure(options, rows, Path(scratch))
    failures = [failure for results in sizes.values() for result in results.values() for failure in result.failures]
    record = options.record and not failures
    if len(sizes) > 1:
        publish("scaling", growth(sizes), options.bin, record)
    else:
        ((rows, results),) = sizes.items()
        publish("shapes", comparison(rows, results), options.bin, record)
        charted = ("tidegate", "delta-rs")
        if record and set(charted) <= set(options.engines):
            bars = {
                WORKLOADS[key].title: {NAMES[name]: median(result.seconds[name]) for name in charted}
                for key, result in results.items()
            }
            record_chart(f"CPU seconds on {rows:,} rows with UUID keys (lower is better)", bars)
    if failures:
        sys.exit("\n".join(failures))
    print("All tables hold the expected rows.")


if __name__ == "__main__":
    main()
