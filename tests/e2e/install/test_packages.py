"""The tarball and the wheel work outside the checkout."""

import json
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import zipfile

import pytest

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def packaged(binary, tmp_path):
    """Compressing a debug build takes minutes, so the default tier packages a small program that starts it."""
    if os.environ.get("TIDEGATE_TEST_TIER") == "full":
        return binary
    source = f"#include <unistd.h>\nint main(int argc, char **argv) {{ return execv({json.dumps(binary)}, argv); }}"
    subprocess.run(["cc", "-xc", "-", "-o", tmp_path / "launcher"], input=source, text=True, check=True)
    return tmp_path / "launcher"


@pytest.mark.core
def test_the_packaged_binary_runs_the_demo_and_serves_the_python_client(cli, repo, tmp_path, packaged):
    command = [repo / "deploy/package", "--binary", packaged, "--output", tmp_path]
    with tarfile.open(subprocess.check_output(command, text=True).strip()) as archive:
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

    (wheel,) = tmp_path.glob("tidegate-*.whl")
    version = wheel.name.split("-")[1]
    with zipfile.ZipFile(tmp_path / f"dbt_tidegate-{version}-py3-none-any.whl") as adapter:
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
    python = tmp_path / "environment/bin/python"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", python.parents[1]], check=True)
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "install", "-q", "--no-deps", wheel], check=True)
    assert subprocess.check_output([python.with_name("tidegate"), "--version"]).startswith(b"tidegate ")
    # The environment is not activated, and borrows the client's dependencies from that of the tests.
    script = "import tidegate\nwith tidegate.connect(local='data') as lake: print(lake.read('orders').num_rows)"
    env = {"PATH": "/usr/bin:/bin", "PYTHONPATH": sysconfig.get_path("purelib")}
    assert int(subprocess.check_output([python, "-c", script], cwd=tmp_path, env=env)) == result["inserted"]
