"""Real nodes start from the image's, the Compose file's and the systemd unit's configuration."""

import configparser
import json
import re
import subprocess

import pytest
import yaml
from rehearsal import Machine, Rehearsal, documented_credentials


def container(repo, host, mounts, environment):
    dockerfile = (repo / "deploy/docker/Dockerfile").read_text()
    source, target = re.search(r"^COPY .*(deploy/\S+) (\S+)", dockerfile, re.MULTILINE).groups()
    arguments = json.loads(re.search(r"^CMD (.*)", dockerfile, re.MULTILINE)[1])
    probe = re.search(r'https://127.0.0.1:7480(\S+)"', dockerfile)[1]
    return Machine(host, arguments, {target: repo / source, **mounts}, environment, (probe,))


@pytest.mark.core
def test_the_image(repo, tmp_path, cli, free_port, eventually):
    credentials = documented_credentials(repo, "Docker", tmp_path / "credentials")
    mounts = {"/var/lib/tidegate": tmp_path / "volume", "/etc/tidegate/credentials": credentials / "node"}
    Rehearsal([container(repo, "localhost", mounts, {})], credentials, cli, free_port, eventually).check()


def test_the_compose_file(repo, tmp_path, cli, free_port, eventually):
    credentials = documented_credentials(repo, "Compose", tmp_path / "credentials")
    machines = []
    for name, service in yaml.safe_load((repo / "deploy/docker/compose.yaml").read_text())["services"].items():
        pairs = [v.split(":") if isinstance(v, str) else (v["source"], v["target"]) for v in service["volumes"]]
        mounts = {target: tmp_path / source for source, target in pairs}
        for directory in mounts.values():
            directory.mkdir(exist_ok=True)
        machines.append(container(repo, name, mounts, service["environment"]))
    assert sum(machine.is_compute_node() for machine in machines) == 2
    Rehearsal(machines, credentials, cli, free_port, eventually).check()


@pytest.mark.core
def test_the_systemd_unit(repo, tmp_path, cli, free_port, eventually):
    subprocess.run([repo / "deploy/credentials", credentials := tmp_path / "credentials", "node.test"], check=True)
    unit = configparser.ConfigParser()
    unit.read(repo / "deploy/systemd/tidegate.service")
    mounts = {
        "/etc/tidegate/tidegate.yaml": repo / "deploy/tidegate.yaml",
        "/etc/tidegate/credentials": credentials / "node",
        f"/var/lib/{unit['Service']['StateDirectory']}": tmp_path / "state",
    }
    machine = Machine("node.test", unit["Service"]["ExecStart"].split()[1:], mounts)
    Rehearsal([machine], credentials, cli, free_port, eventually).check()


def test_renewing_credentials_changes_only_the_certificate(repo, tmp_path):
    directory = tmp_path / "credentials"

    def issue(*hosts, code=0):
        assert subprocess.run([repo / "deploy/credentials", directory, *hosts]).returncode == code
        return {path.name: path.read_bytes() for path in directory.rglob("*") if path.is_file()}

    first, second = issue("a.test"), issue("*.b.test", "::1")
    assert [name for name in second if first[name] != second[name]] == ["tls.crt"]
    assert directory.stat().st_mode & 0o077 == 0
    assert issue("a.test:7420", code=2) == second
    (directory / "ca.key").unlink()
    assert issue("a.test", code=2)["tls.crt"] == second["tls.crt"]


@pytest.mark.core
def test_templates_and_the_python_package_have_the_version_of_the_binary(repo, cli):
    version = cli.run("--version").stdout.split()[1]
    toolchain = re.search(r'channel = "(.*)"', (repo / "rust-toolchain.toml").read_text())[1]
    for path, text in {
        "deploy/helm/tidegate/Chart.yaml": f"appVersion: {version}\n",
        "deploy/docker/compose.yaml": f"image: tidegate:{version}\n",
        "deploy/docker/Dockerfile": f"FROM rust:{toolchain}-",
        "crates/client/python/pyproject.toml": f'version = "{version}"',
    }.items():
        assert text in (repo / path).read_text(), path
