"""The runbook for a full disk."""

import contextlib
import shutil
import subprocess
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
