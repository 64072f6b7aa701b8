"""The script of the Helm chart's hook. tests/full/deploy runs the rendered hook with curl against real nodes."""

import os
import subprocess

import pytest
import yaml

# The exit codes of curl, from its manual.
CURL_STATUS = {"ready": 0, "absent": 6, "crashed": 7, "unready": 22, "silent": 28}


def run_hook(repo, cli, pods, replicas, headers=""):
    hosts = {f"t-meta-{number}.t-nodes.invalid": state for number, state in enumerate(pods.split())}
    config = cli.write("config.yaml", yaml.dump({"cluster": {"peers": [f"https://{host}:7420" for host in hosts]}}))
    cases = "".join(f"*https://{host}:7480/readyz) exit {CURL_STATUS[state]};;\n" for host, state in hosts.items())
    cli.write("curl", f'#!/bin/sh\nprintf "{headers}"\ncase "$*" in\n{cases}*) exit 3;;\nesac\n').chmod(0o755)
    command = ["sh", repo / "deploy/helm/tidegate/files/check-quorum.sh", config, str(replicas)]
    return subprocess.run(command, env={"PATH": f"{cli.cwd}:{os.environ['PATH']}"}, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("pods", "replicas", "is_allowed"),
    [
        ("ready ready ready", 3, True),
        ("unready ready ready", 3, False),
        ("ready crashed ready", 3, False),
        ("absent ready ready", 3, False),
        ("ready ready crashed", 3, True),
        ("unready crashed absent", 3, True),
        ("silent silent silent", 3, False),
        ("crashed ready ready ready ready", 5, True),
        ("crashed silent ready ready ready", 5, False),
        ("ready", 3, True),
        ("ready ready ready", 5, True),
        ("ready ready ready unready unready", 3, True),
        ("ready crashed ready ready ready", 3, False),
        ("", 3, False),
    ],
)
@pytest.mark.core
def test_a_rollout_starts_only_if_it_keeps_the_quorum(pods, replicas, is_allowed, repo, cli):
    done = run_hook(repo, cli, pods, replicas)
    assert (done.returncode, done.stderr) == (0 if is_allowed else 1, ""), done.stdout


@pytest.mark.core
@pytest.mark.parametrize(("pods", "voters", "code"), [(3, 3, 0), (3, 4, 1), (5, 6, 0)])
def test_a_voter_without_a_pod_counts(pods, voters, code, repo, cli):
    done = run_hook(repo, cli, "ready " * pods, pods, rf"HTTP/1.1 200 OK\r\ntidegate-voters: {voters}\r\n\r\n")
    assert (done.returncode, done.stderr) == (code, ""), done.stdout


def test_a_first_installation_passes(repo, tmp_path):
    subprocess.run(["sh", repo / "deploy/helm/tidegate/files/check-quorum.sh", tmp_path / "absent", "3"], check=True)
