"""delta-rs reads the change feed in both modes. Release 1.6 needs the setting that `table connect` names."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from deltalake import DeltaTable

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}
SPEC |= {"apply_as_deletes": "op = 'd'", "apply_as_truncates": "op = 't'"}
REMOVALS = ["delete", "truncate", "sql", "restore"]
DELETES = [(n, "delete") for n in (1, 2, 3)]
PRINT_FEED = """
import json, sys, deltalake
feed = deltalake.DeltaTable(sys.argv[1]).load_cdf(starting_version=int(sys.argv[2])).read_all()
print(json.dumps([deltalake.__version__, feed["id"].to_pylist(), feed["_change_type"].to_pylist()]))
"""


def empty_a_file_with_a_deletion_vector(cli: Any, mode: bool | str, removal: str) -> int:
    """Returns the version of the first delete."""
    cli.create(SPEC | {"change_data_feed": mode})
    empty = cli.apply("t", [{"id": 9, "seq": 1, "op": "d"}])["version"]
    cli.apply("t", [{"id": key, "seq": 2, "op": "c"} for key in (1, 2, 3)])
    first = cli.apply("t", [{"id": 1, "seq": 3, "op": "d"}])["version"]
    if removal == "restore":
        cli.run("restore", "t", "--version", empty)
    elif removal == "sql":
        cli.run("sql", "DELETE FROM t")
    else:
        cli.apply("t", [{"id": key, "seq": 4, "op": removal[0]} for key in (2, 3)])
    return int(first)


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("mode", [pytest.param(True, marks=pytest.mark.core), "inferred"])
def test_a_file_with_a_deletion_vector_loses_its_last_rows(cli: Any, mode: bool | str, removal: str) -> None:
    first = empty_a_file_with_a_deletion_vector(cli, mode, removal)
    feed = pyarrow.table(DeltaTable(cli.location("t")).load_cdf(starting_version=first).read_all())
    assert sorted((row["id"], row["_change_type"]) for row in feed.to_pylist()) == DELETES


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("mode", [True, "inferred"])
def test_release_1_6_needs_change_files(cli: Any, repo: Path, mode: bool | str, removal: str) -> None:
    environment = Path(os.environ["TIDEGATE_TEST_TOOLS"], "delta-rs-1.6")
    install = ["bash", "tests/interop/environment", environment, "tests/interop/delta-rs-1.6-requirements.txt"]
    subprocess.run(["flock", f"{environment}.lock", *install], cwd=repo, check=True)
    first = empty_a_file_with_a_deletion_vector(cli, mode, removal)
    command = [environment / "bin/python", "-c", PRINT_FEED, cli.location("t"), str(first)]
    version, keys, changes = json.loads(subprocess.check_output(command))
    assert version.startswith("1.6.")
    assert (sorted(zip(keys, changes, strict=True)) == DELETES) == (mode is True)


def test_connect_names_the_setting(cli: Any) -> None:
    cli.create(SPEC)
    assert "change_data_feed: true" in cli.run("table", "connect", "t", "--engine", "pandas").stdout
