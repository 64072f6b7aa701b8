"""Object store requests, objects and bytes for each small commit, maintenance included, on an S3 server on loopback."""

import argparse
import os
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import boto3
from harness.node import node
from harness.orders import Tidegate
from harness.small import SPEC, SmallTable

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "interop"))
from recorded_s3 import RecordedS3, recorded_s3

# Enough for the first vacuum and checkpoint, and for the list of recent batch ids to fill.
WARM_COMMITS = 260
# Lets background maintenance keep up, as it does at the default trigger interval.
PAUSE_SECONDS = 0.1


def stored(store: RecordedS3) -> tuple[Counter[str], Counter[str]]:
    """The number and the bytes of the objects of each kind."""
    objects: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    pages = boto3.client("s3", endpoint_url=store.url).get_paginator("list_objects_v2").paginate(Bucket="lake")
    for item in (item for page in pages for item in page["Contents"]):
        kind = "checkpoint" if "checkpoint" in item["Key"] else Path(item["Key"]).suffix
        objects[kind] += 1
        sizes[kind] += item["Size"]
    store.take()
    return objects, sizes


def commit(table: SmallTable, count: int) -> None:
    for _ in range(count):
        table.commit()
        time.sleep(PAUSE_SECONDS)
    time.sleep(20 * PAUSE_SECONDS)


def show(title: str, totals: Counter[str], commits: int) -> None:
    parts = ", ".join(f"{name} {total / commits:.2f}" for name, total in sorted(totals.items()))
    print(f"{title} per commit: {totals.total() / commits:.2f} ({parts})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary")
    parser.add_argument("--commits", type=int, default=200, help="commits that are measured")
    options = parser.parse_args()
    for name in [name for name in os.environ if name.startswith(("AWS_", "TIDEGATE_"))]:
        del os.environ[name]
    with tempfile.TemporaryDirectory() as scratch, recorded_s3(Path(scratch)) as store:
        os.environ.update(store.env, AWS_EC2_METADATA_DISABLED="true", TIDEGATE_LAKE="s3://lake/sizing")
        table = SmallTable()
        with node(Tidegate(options.bin, Path(scratch))) as running, table.connect(running):
            table.lake.create_table(SPEC)
            commit(table, WARM_COMMITS)
            objects_before, sizes_before = stored(store)
            commit(table, options.commits)
            requests = Counter(request.method for request in store.take())
            objects, sizes = stored(store)
        show("requests", requests, options.commits)
        show("objects", objects - objects_before, options.commits)
        show("bytes", sizes - sizes_before, options.commits)


if __name__ == "__main__":
    main()
