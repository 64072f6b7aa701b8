"""Loads that the baseline has begun continue with this binary, and apply no file twice."""

import json
import os
import random
import sys
import time

import pytest
from conftest import ROOT
from upgrade_rig import META, WORKERS, Nodes

sys.path.append(str(ROOT / "tests/e2e/lifecycles"))
from lifecycle import Lifecycle
from load_paths import EMBEDDED_PATHS

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]


@pytest.mark.parametrize(("path", "is_keyed"), EMBEDDED_PATHS)
def test_a_lifecycle_continues_in_a_directory_of_the_baseline(cli, binary, path, is_keyed):
    cli.binary, lifecycle = BASELINE, Lifecycle(path(cli, is_keyed), random.Random(1))
    lifecycle.path.start()
    # The baseline gets some ties wrong, so these files have none.
    for day in next(lifecycle.producer.days), next(lifecycle.producer.days):
        for _ in range(2):
            lifecycle.late(day, shares_keys=False).is_removable = False
            lifecycle.load(day)

    cli.binary = binary
    lifecycle.load(*lifecycle.days())
    for name in ["late_file", *lifecycle.dice.sample(lifecycle.possible(), len(lifecycle.possible()))]:
        lifecycle.steps.append(name)
        getattr(lifecycle, name)()


def test_loads_continue_through_a_rolling_upgrade(binary, cli, free_port, serve, eventually):
    nodes, landing = Nodes(cli, free_port, serve, eventually), cli.cwd / "landing"
    client, landed = nodes.client, []
    (landing / "t").mkdir(parents=True)
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()

    tables = ["uploaded", "by_url", "whole", "copied", "piped", "transformed"]
    client.run("sql", ";".join(f"CREATE TABLE {table} (n BIGINT)" for table in tables[:4]))
    for table, more in ("piped", {}), ("transformed", {"transform": "SELECT n + 0 AS n FROM source"}):
        entry = {"match": "t", "name": table, "mode": "append"} | more
        pipeline = {"name": table, "source": {"path": str(landing)}, "trigger": {"interval": "1s"}, "tables": [entry]}
        client.run("pipeline", "create", "-f", cli.write("p.json", json.dumps(pipeline)))

    def has_all(table):
        rows = json.loads(client.run("read", table, "-o", "json", code=None).stdout or "[]")
        found = sorted(row["n"] for row in rows)
        assert len(set(found)) == len(found), table
        return found == landed

    def land_and_load():
        landed.append(len(landed))
        os.utime(cli.write(f"landing/t/{landed[-1]}.json", [{"n": landed[-1]}]), (time.time() - 60,) * 2)
        for _ in range(2):
            client.apply("uploaded", landing / "t", "--batch-id", "day", "--new-files")
            client.apply("by_url", f"{landing.as_uri()}/t/", "--batch-id", "day", "--new-files")
            client.apply("whole", landing / "t")
            client.run("sql", f"COPY INTO copied FROM '{landing}/t' FILEFORMAT = JSON")
        eventually(lambda: all(map(has_all, tables)))

    land_and_load()
    for name in WORKERS + META:
        nodes.replace(name, binary)
        land_and_load()
    client.run("cluster", "upgrade")
    land_and_load()

    assert sorted(row["name"] for row in client.json("pipeline", "list")) == ["piped", "transformed"]
    [warning] = client.json("table", "describe", "copied")["warnings"]
    client.run("sql", warning["message"].partition("keep loading with: ")[2])
    landed.append(len(landed))
    cli.write("landing/t/last.json", [{"n": landed[-1]}])
    eventually(lambda: has_all("copied"))
