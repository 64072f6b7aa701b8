"""What the benchmarks of mirrors share: the tests' database servers, and apitap as the peer."""

import os
import subprocess
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[3] / "tests/e2e"
APITAP = "apitap==0.63.0"
# Arguments: the database's URL, the directory for the Delta tables, and the names of the tables.
PEER_COPY = """
import sys, apitap, deltalake, pyarrow
for name in sys.argv[3:]:
    rows = pyarrow.RecordBatchReader.from_stream(apitap.read(sys.argv[1], table=name))
    deltalake.write_deltalake(f"{sys.argv[2]}/{name}", rows)
"""


def install(requirement: str, *options: str) -> Path:
    """Installs a package in a directory of its own, so that the tests' environment stays small."""
    directory = Path(os.environ["CARGO_TARGET_DIR"], requirement.replace("==", "-"))
    if not directory.exists():
        pip = [sys.executable, "-m", "pip", "install", "-q", *options]
        subprocess.run([*pip, "--target", directory, requirement], check=True)
    return directory


def prepare() -> None:
    """Makes the servers importable here, and apitap in child processes, with telemetry off."""
    tools = Path(os.environ["CARGO_TARGET_DIR"], "tools")
    Path(os.environ.setdefault("TIDEGATE_TEST_TOOLS", str(tools))).mkdir(exist_ok=True)
    sys.path[:0] = [str(TESTS / name) for name in ("", "postgres", "mysql")]
    os.environ.update(PYTHONPATH=str(install(APITAP)), DO_NOT_TRACK="1")
