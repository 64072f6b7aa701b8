"""Tables show the space that they take, and a local lake warns before it fills its disk."""

import os
import shutil
import time
from pathlib import Path

import pytest
from support.live_files import files_in

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}


def storage(cli):
    return cli.json("table", "describe", "t")["storage"]


@pytest.mark.core
def test_live_and_retained_bytes_add_up_to_the_directory(any_cli, eventually):
    cli = any_cli
    cli.create(SPEC | {"deleted_file_retention": "0s"})
    for seq in range(3):
        cli.apply("t", [{"id": key, "seq": seq} for key in range(1000)])
    directory = Path(cli.location("t"))

    def is_measured():
        usage = storage(cli)
        return usage["live_bytes"] + usage["retained_bytes"] == sum(file.stat().st_size for file in files_in(directory))

    eventually(is_measured)
    before = storage(cli)
    assert before["live_bytes"] >= cli.json("table", "describe", "t")["bytes"]
    cli.run("vacuum", "t")
    assert is_measured() and storage(cli)["retained_bytes"] < before["retained_bytes"]
    assert "storage" in cli.run("table", "describe", "t", "-o", "csv").stdout.splitlines()[0]


def test_a_stream_that_will_fill_the_disk_warns(cli, eventually):
    cli.create(SPEC)
    cli.apply("t", [{"id": 1, "seq": 1}])
    directory = Path(cli.location("t"))
    assert cli.json("table", "describe", "t")["warnings"] == []

    # Sparse files stand for five minutes of a stream that would write the free space in a day.
    bytes_per_day = shutil.disk_usage(directory).free
    for age in range(0, 300, 5):
        replaced = directory / f"replaced-{age}.parquet"
        replaced.touch()
        os.truncate(replaced, bytes_per_day * 5 // 86_400)
        os.utime(replaced, (time.time() - age,) * 2)
    cli.apply("t", [{"id": 1, "seq": 2}])

    [warning] = eventually(lambda: cli.json("table", "describe", "t")["warnings"])
    assert warning["code"] == "DISK_FILLING"
    assert "deleted_file_retention" in warning["message"] and "trigger.interval" in warning["message"]
    assert storage(cli)["growth_bytes_per_day"] == pytest.approx(bytes_per_day, rel=0.15)
