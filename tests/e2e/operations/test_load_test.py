"""`benches/run steady`, at the smallest size."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

STEADY = Path(__file__).resolve().parents[3] / "benches/workloads/steady.py"


@pytest.mark.parametrize(
    "cluster", [pytest.param("existing", marks=pytest.mark.core), pytest.param("local", marks=pytest.mark.slow)]
)
def test_a_stream_is_measured_and_matches_the_model(cli, serve, free_port, cluster):
    options = "--rows 200 --events 40 --batches 2 --width 8 --settle 0 --lookups --restore-at 1".split()
    if cluster == "existing":
        http = f"127.0.0.1:{free_port()}"
        node = serve("--http", http)
        options += ["--key", "uuid", "--endpoint", node.endpoint, "--metrics", f"http://{http}/metrics"]
    else:
        options += "--key composite --workers 1 --add-worker-at 1 --kill-coordinator-at 2 --scan".split()

    subprocess.run([sys.executable, STEADY, "--bin", cli.binary, *options], cwd=cli.cwd, env=cli.env, check=True)

    report = json.loads((cli.cwd / "steady-report/steady.json").read_text())
    assert report["is_verified"]
    assert len(report["latencies"]) == 2
    costs = report["samples"][-1]["costs"]
    assert costs["written_bytes"]["data"] > 0
    assert costs["requests"]["put"] > 0
    assert costs["cpu_seconds"]
    assert "<polyline" in (cli.cwd / "steady-report/steady.svg").read_text()
    if cluster == "existing":
        assert node.json("table", "list") == []
    else:
        assert 0 < costs["peak_heap_mib"]["coordinator"] < costs["peak_mib"]["coordinator"]


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["partitioned", "clustered"])
def test_a_fact_table_matches_the_model(cli, layout):
    options = f"--facts {layout} --rows 400 --events 40 --batches 2 --workers 1 --settle 0".split()
    subprocess.run([sys.executable, STEADY, "--bin", cli.binary, *options], cwd=cli.cwd, env=cli.env, check=True)
    assert json.loads((cli.cwd / "steady-report/steady.json").read_text())["is_verified"]
