"""The tiers, the seed of the samples, and the accounting of CPU time."""

import json
import os
import shutil
import subprocess
import sys

import pytest
import tiers


@pytest.mark.core
def test_the_default_tier_and_three_thirds_run_every_test_once():
    tests = [(f"module_{number}", is_core) for number in range(30) for is_core in (False, True)]
    runs = [
        [(group, is_core) for group, is_core in tests if tiers.includes(tier, group, seed, is_core=is_core)]
        for tier, seed in [("default", 7), ("third", 7), ("third", 8), ("third", 9)]
    ]
    assert all(runs)
    assert sorted(test for run in runs for test in run) == sorted(tests)


def seed(tree, code=0, **variables):
    env = {"PATH": os.environ["PATH"]} | variables
    done = subprocess.run([tree / "tests/seed"], env=env, capture_output=True, text=True)
    assert done.returncode == code, done.stderr
    return done.stderr if code else int(done.stdout)


@pytest.mark.core
def test_the_seed_follows_the_variable_then_the_commit_then_the_sources(cli, repo):
    tree = cli.write("crates/lib.rs", "one").parents[1]
    (tree / "tests").mkdir()
    shutil.copy(repo / "tests/seed", tree / "tests")
    seeds = [seed(tree)]
    cli.write("crates/lib.rs", "two")
    seeds.append(seed(tree))
    git = ["git", "-C", tree, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    env = {"PATH": os.environ["PATH"]}
    subprocess.run([*git, "init", "--quiet"], env=env, check=True)
    assert seed(tree) == seeds[-1]
    for message in ("one", "two"):
        subprocess.run([*git, "commit", "--quiet", "--allow-empty", "-m", message], env=env, check=True)
        seeds.append(seed(tree))
    assert len(set(seeds)) == 4
    assert (seed(tree), seed(tree, TIDEGATE_TEST_SEED="7")) == (seeds[-1], 7)
    assert "expected a number" in seed(tree, code=2, TIDEGATE_TEST_SEED="x")


# A test program whose child works until its CPU clock reads 0.3 s, and is then left running.
PROGRAM = """
import os, signal, sys, time
if "--list" in sys.argv:
    print("" if "--ignored" in sys.argv else "leaves_a_child: test")
    sys.exit()
reader, writer = os.pipe()
if os.fork() == 0:
    while time.process_time() < 0.3:
        pass
    os.write(writer, b"done")
    signal.pause()
os.read(reader, 1)
"""


def run_rust_tests(cli, repo, *filters):
    program = cli.write("crate/program", f"#!{sys.executable}{PROGRAM}")
    program.chmod(0o755)
    artifact = {"executable": str(program), "manifest_path": str(program), "profile": {"test": True}}
    artifacts = cli.write("artifacts.jsonl", json.dumps(artifact | {"target": {"kind": ["lib"]}}))
    env = os.environ | {"TIDEGATE_TEST_ARTIFACTS": str(artifacts), "TIDEGATE_TEST_LOGS": str(cli.cwd / "test-logs")}
    command = [sys.executable, repo / "tests/runner.py", *filters]
    return subprocess.run(command, env=env | {"TIDEGATE_TEST_TIER": "default"}, stdout=subprocess.PIPE, text=True)


def test_a_prefix_without_a_test_fails_a_whole_run(cli, repo):
    done = run_rust_tests(cli, repo)
    assert done.returncode == 1
    assert "1 passed, 0 failed" in done.stdout
    assert f"tests/tiers.py: no test starts with {tiers.RUST_OUTSIDE_CORE[0]!r}" in done.stdout


@pytest.mark.core
def test_the_runner_charges_a_test_for_a_child_that_it_leaves_running(cli, repo):
    assert run_rust_tests(cli, repo, "leaves_a_child").returncode == 0
    _, row = (cli.cwd / "test-logs/rust-cpu.tsv").read_text().splitlines()
    _, child_cpu, _, _, test = row.split("\t")
    assert (float(child_cpu) >= 0.25, test) == (True, "crate/lib leaves_a_child")
