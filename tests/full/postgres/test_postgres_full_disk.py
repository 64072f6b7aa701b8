"""The runbook for a full disk."""

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from postgres_server import Database, Server
from support.mirror_recovery import create_tables


@pytest.fixture
def small_disk(tmp_path, cli):
    """Runs `cli` in a user namespace with a tmpfs at `disk`. Yields the path at which the test reaches that."""
    disk = tmp_path / "disk"
    disk.mkdir()
    script = 'mount -t tmpfs -o size=64m tidegate-test "$0" && echo mounted && cat'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, disk]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"mounted\n"
        root = f"/proc/{holder.pid}/root"
        enter = f"nsenter --target {holder.pid} --user --mount --preserve-credentials --wd={root}{tmp_path}"
        wrapper = tmp_path / "tidegate"
        wrapper.write_text(f'#!/bin/sh\nexec {enter} "{cli.binary}" "$@"\n')
        wrapper.chmod(0o755)
        cli.binary = wrapper
        yield Path(f"{root}{disk}")


@pytest.mark.parametrize("variable", ["TIDEGATE_LOCAL", "TIDEGATE_LAKE"])
def test_a_mirror_continues_once_space_is_freed(tmp_path, cli, small_disk, variable):
    cli.env[variable] = str(tmp_path / "disk/data")
    with contextlib.closing(Server(tmp_path)) as server:
        db = Database(server, "shop", cli)
        create_tables(db, "t")
        db.sync()
        ballast = small_disk / "ballast"
        ballast.write_bytes(bytes(shutil.disk_usage(small_disk).free))
        db.sql("UPDATE t SET v = 5")
        assert "STORAGE_FULL" in db.sync(code=None)
        ballast.unlink()
        assert "copying" not in db.sync()
        db.assert_mirrored("t")
        cli.run("vacuum", "shop.t")


@pytest.fixture
def mirror(tmp_path, cli, small_disk):
    """A mirror with the default trigger, whose lake is on the small disk."""
    cli.env["TIDEGATE_LAKE"] = str(tmp_path / "disk/lake")
    with contextlib.closing(Server(tmp_path)) as server:
        db = Database(server, "shop", cli)
        create_tables(db, "t")
        db.pipeline(trigger="{}")
        yield db


def table_directory(cli, tmp_path, small_disk):
    return small_disk / Path(cli.location("shop.t")).relative_to(tmp_path / "disk")


def test_a_mirror_stops_before_the_disk_is_full_and_continues_by_itself(mirror, small_disk, eventually):
    mirror.sync()
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(shutil.disk_usage(small_disk).free - (2 << 20)))
    with mirror.running() as diagnostics:
        mirror.sql("UPDATE t SET v = 5")
        eventually(lambda: "STORAGE_FULL" in diagnostics())
        assert mirror.differences("t")
        ballast.unlink()
        eventually(lambda: not mirror.differences("t"))
    assert mirror.recopies() == {}


def test_a_mirror_vacuums_a_full_disk(tmp_path, mirror, cli, small_disk):
    mirror.pipeline("[{match: public.t, name: shop.t, deleted_file_retention: 0s}]")
    mirror.sync()
    mirror.sql("ALTER TABLE t ADD body text")
    mirror.sql("""INSERT INTO t (id, v, body)
        SELECT n, 0, (SELECT string_agg(md5(n || '-' || m), '') FROM generate_series(1, 30) m)
        FROM generate_series(100, 6000) n""")
    mirror.sync()
    mirror.sql("TRUNCATE t")
    mirror.sync()
    (small_disk / "ballast").write_bytes(bytes(shutil.disk_usage(small_disk).free - (2 << 20)))
    mirror.sql("INSERT INTO t (id, v) VALUES (1, 1)")
    mirror.sync()
    mirror.assert_mirrored("t")
    assert shutil.disk_usage(small_disk).free > 4 << 20


@pytest.mark.parametrize(("trigger", "is_paced"), [("{}", True), ("{interval: 1s}", False)])
def test_a_filling_disk_paces_a_mirror_without_an_interval(
    tmp_path, mirror, cli, small_disk, eventually, trigger, is_paced
):
    mirror.pipeline(trigger=trigger)
    mirror.sync()
    # These files stand for five minutes of a stream that would fill the disk within a day.
    for age in range(0, 300, 5):
        replaced = table_directory(cli, tmp_path, small_disk) / f"replaced-{age}.parquet"
        replaced.write_bytes(bytes(10_000))
        os.utime(replaced, (time.time() - age,) * 2)
    mirror.sql("UPDATE t SET v = 4")
    mirror.sync()
    eventually(lambda: "DISK_FILLING" in mirror.warnings("shop.t"))
    with mirror.running() as diagnostics:
        mirror.sql("UPDATE t SET v = 5")
        eventually(lambda: not mirror.differences("t"))
        assert ("disk is filling" in diagnostics()) == is_paced
        eventually(lambda: bool(cli.json("pipeline", "status", "shop").get("paced_interval_seconds")) == is_paced)
