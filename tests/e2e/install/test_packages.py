"""The tarball and the wheels work outside the checkout."""

import json
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def packaged(binary, tmp_path_factory):
    """Compressing a debug build takes minutes, so the default tier packages a small program that starts it."""
    if os.environ.get("TIDEGATE_TEST_TIER") == "full":
        return binary
    source = f"#include <unistd.h>\nint main(int argc, char **argv) {{ return execv({json.dumps(binary)}, argv); }}"
    launcher = tmp_path_factory.mktemp("program") / "launcher"
    subprocess.run(["cc", "-xc", "-", "-o", launcher], input=source, text=True, check=True)
    return launcher


@pytest.fixture(scope="module")
def tarball(repo, packaged, tmp_path_factory):
    """The wheels are in the same directory."""
    command = [repo / "deploy/package", "--binary", packaged, "--output", tmp_path_factory.mktemp("dist")]
    return Path(subprocess.check_output(command, text=True).strip())


def install(wheel, directory):
    """Returns the interpreter of a new environment with only this wheel."""
    python = directory / "bin/python"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
    pip = [sys.executable, "-m", "pip", "--python", python]
    subprocess.run([*pip, "install", "-q", "--no-deps", "--no-compile", wheel], check=True)
    return python


@pytest.mark.core
def test_the_packaged_binary_runs_the_demo_and_serves_the_python_client(cli, repo, tmp_path, packaged, tarball):
    with tarfile.open(tarball) as archive:
        archive.extractall(tmp_path / "installed")
    (root,) = (tmp_path / "installed").iterdir()
    assert (root / "LICENSE").is_file()
    pages = [page for page in root.glob("docs/**/*.md") if "internals" not in page.parts]
    links = [page.parent / link for page in pages for link in re.findall(r"\]\((\.\./[^)#]*)", page.read_text())]
    assert links
    assert [link for link in links if not link.exists()] == []
    assert "apply" in (root / "completions/tidegate.bash").read_text()

    cli.binary = root / "bin/tidegate"
    assert "customer" in cli.run("demo").stdout
    captures = repo / "tests/captures"
    cli.run("table", "create", "-f", captures / "specs/small-pg/orders.yaml")
    result = cli.apply("orders", captures / "small-pg/pg_default/events.sch.jsonl.zst")
    assert len(cli.rows("orders")) == result["inserted"] > 0

    (wheel,) = tarball.parent.glob("tidegate-*.whl")
    version = wheel.name.split("-")[1]
    with zipfile.ZipFile(tarball.parent / f"dbt_tidegate-{version}-py3-none-any.whl") as adapter:
        assert "dbt/adapters/tidegate/include/macros/create.sql" in adapter.namelist()
        assert f'"{version}"' in adapter.read("dbt/adapters/tidegate/__version__.py").decode()
    headers = subprocess.check_output(["objdump", "--private-headers", packaged], text=True)
    glibc = max(map(int, re.findall(r"GLIBC_2\.(\d+)", headers)))
    if "libssl" in headers:
        assert "-linux_" in wheel.name
    elif glibc >= 34:
        assert f"-manylinux_2_{glibc}_" in wheel.name
    else:
        # Only some of the earlier versions have a tag.
        assert glibc <= int(re.search(r"-manylinux_2_(\d+)_", wheel.name)[1]) <= 34
    python = install(wheel, tmp_path / "environment")
    assert subprocess.check_output([python.with_name("tidegate"), "--version"]).startswith(b"tidegate ")
    # The environment is not activated, and borrows the client's dependencies from that of the tests.
    script = "import tidegate\nwith tidegate.connect(local='data') as lake: print(lake.read('orders').num_rows)"
    env = {"PATH": "/usr/bin:/bin", "PYTHONPATH": sysconfig.get_path("purelib")}
    assert int(subprocess.check_output([python, "-c", script], cwd=tmp_path, env=env)) == result["inserted"]


def test_the_pure_wheel_uses_a_server_and_explains_that_local_needs_the_program(cli, serve, tmp_path, tarball):
    (wheel,) = tarball.parent.glob("client/tidegate-*-py3-none-any.whl")
    python = install(wheel, tmp_path / "environment")
    assert not python.with_name("tidegate").exists()
    env = {"PATH": str(python.parent), "PYTHONPATH": sysconfig.get_path("purelib")}

    script = "import tidegate; tidegate.connect(local='data')"
    error = subprocess.run([python, "-c", script], cwd=tmp_path, env=env, capture_output=True, text=True).stderr
    assert "FileNotFoundError: tidegate was not found: local= needs the tidegate program" in error

    cli.write("events/1.jsonl", [{"id": 2, "seq": 1}])
    command = [python, Path(__file__).with_name("without_posix.py"), serve().endpoint, "events"]
    printed = json.loads(subprocess.check_output(command, cwd=tmp_path, env=env))
    assert printed["ids"] == [1, 2]
    assert printed["local"]["code"] == "UNSUPPORTED"
    assert "local= needs the tidegate program" in printed["local"]["error"]
