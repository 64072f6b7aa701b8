"""One batch through a local cluster whose processes may each use 1 GiB. The default size needs 30 GB of disk."""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

CLUSTER = Path(__file__).resolve().parents[2] / "deploy/local/run"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="the tidegate binary, with large-batch next to it")
    parser.add_argument("--events", default="20000000", help="events in the batch")
    parser.add_argument("--format", choices=["debezium", "parquet"], default="debezium")
    parser.add_argument("--workers", default="3")
    parser.add_argument("--port", default="7620", help="the first port of the cluster")
    return parser.parse_args()


def main() -> None:
    options = arguments()
    os.environ.setdefault("TIDEGATE_MEMORY", "256MiB")
    with tempfile.TemporaryDirectory() as scratch:
        start = [str(CLUSTER), "--workers", options.workers, "--port", options.port, "--binary", options.bin]
        start += ["--data", f"{scratch}/cluster", "--sources", scratch]
        with subprocess.Popen(start, stdout=subprocess.PIPE, text=True) as cluster:
            try:
                ready = next((line for line in cluster.stdout or [] if line.startswith("endpoints:")), None)
                if not ready:
                    sys.exit("the cluster failed to start")
                pids = subprocess.check_output(["pgrep", "-P", str(cluster.pid), "-x", options.bin.name], text=True)
                batch = [options.bin.with_name("large-batch"), "--endpoint", ready.split()[1]]
                batch += ["--events", options.events, "--format", options.format, "--work", f"{scratch}/events"]
                sys.exit(subprocess.call([*batch, *(f"--pid={pid}" for pid in pids.split())]))
            finally:
                cluster.terminate()


if __name__ == "__main__":
    main()
