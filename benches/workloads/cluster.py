"""How loads, updates and maintenance scale from one embedded process to a coordinator with several workers.

All processes share this machine, so the speed-up is computed from CPU time. DuckDB checks the rows of every result.
The variables TIDEGATE_CLUSTER_* and TIDEGATE_MEMORY* are passed on; other settings in the environment are ignored.
"""

import argparse
import os
import signal
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path

from harness.cluster.curve import WORKLOADS, run_curve
from harness.cluster.inputs import Inputs
from harness.cluster.large import run_large
from harness.cluster.report import CURVE_NOTE, IO_NOTE
from harness.cluster.stores import LocalStore, find_weed, seaweedfs
from harness.report import add_record_option, publish
from shapes import subset_of

STORES = ["local", "s3"]
ROWS, LARGE_ROWS, ROWS_MIN = 2_000_000, 100_000_000, 10_000
WORKERS, LARGE_WORKERS = [1, 2, 4, 8], [8]
PASSED_ON = ("TIDEGATE_CLUSTER_", "TIDEGATE_MEMORY")


def worker_counts(text: str) -> list[int]:
    if not all(count.isdecimal() and int(count) > 0 for count in text.split(",")):
        raise argparse.ArgumentTypeError(f"expected positive integers separated by commas, found {text}")
    return sorted({int(count) for count in text.split(",")})


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--rows", type=int, help=f"rows in the table (default: {ROWS:,}; with --large, {LARGE_ROWS:,})")
    parser.add_argument("--workers", type=worker_counts, help="cluster sizes (default: 1,2,4,8; with --large, 8)")
    parser.add_argument("--stores", type=subset_of(STORES), help="local, s3 (SeaweedFS on loopback)")
    parser.add_argument("--only", type=subset_of(WORKLOADS), help=", ".join(WORKLOADS))
    parser.add_argument(
        "--large",
        action="store_true",
        help="load, update and compact a large table on SeaweedFS, with 1 GiB per worker and a kill in each step",
    )
    add_record_option(parser)
    options = parser.parse_args()
    if options.rows is None:
        options.rows = LARGE_ROWS if options.large else ROWS
    options.workers = options.workers or (LARGE_WORKERS if options.large else WORKERS)
    if not options.bin.is_file():
        parser.error(f"--bin: {options.bin} is not a file")
    if options.rows < ROWS_MIN:
        parser.error(f"--rows must be at least {ROWS_MIN}")
    if options.large and (options.stores or options.only or options.record):
        parser.error("--large cannot be used with --stores, --only or --record")
    if options.large and (len(options.workers) > 1 or options.workers[0] < 2):
        parser.error("--large needs one value for --workers, of at least 2")
    options.bin = options.bin.absolute()
    options.stores, options.only = options.stores or STORES, options.only or list(WORKLOADS)
    return options


def isolate_environment() -> None:
    """Keeps the user's settings, credentials and proxies away from the nodes and the S3 clients."""
    for name in list(os.environ):
        is_setting = name.startswith(("AWS_", "TIDEGATE_", "WEED_")) and not name.startswith(PASSED_ON)
        if is_setting or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(
        AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull
    )


def summaries(options: argparse.Namespace, weed: Path | None, directory: Path) -> list[str]:
    if weed and options.large:
        with seaweedfs(weed, directory / "seaweedfs") as bucket:
            return [run_large(options.bin, bucket, options.rows, options.workers[0], directory)]
    inputs, tables = Inputs(options.rows, directory / "inputs"), []
    for name in options.stores:
        local = nullcontext(LocalStore(directory / "lakes", inputs.directory))
        with seaweedfs(weed, directory / "seaweedfs") if weed and name == "s3" else local as store:
            tables.append(run_curve(options.bin, store, inputs, options.only, options.workers, directory))
    return [*tables, CURVE_NOTE]


def main() -> None:
    options = arguments()
    # The installation may need the user's proxy.
    weed = find_weed() if "s3" in options.stores else None
    isolate_environment()
    # Stops the child processes and deletes the files, as an interrupt does.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    print(IO_NOTE, end="\n\n", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        summary = "\n\n".join(summaries(options, weed, Path(scratch).resolve()))
    print("## Summary")
    publish("cluster", summary, options.bin, options.record)
    print("All tables hold the expected rows.")


if __name__ == "__main__":
    main()
