"""The image's build context has what the build reads, and no credentials or build output."""

import os
import re
import subprocess
import tomllib
from pathlib import PurePosixPath

import pytest
from docker.utils.build import exclude_paths

pytestmark = pytest.mark.core
DOCKERFILE = "deploy/docker/Dockerfile"


def context(repo, root):
    """The paths below `root` that Docker sends.

    The SDK's `PatternMatcher.matches` misses a file below a directory that `**/NAME` excludes. Its walk does not.
    """
    lines = [line.strip() for line in (repo / f"{DOCKERFILE}.dockerignore").read_text().splitlines()]
    return exclude_paths(str(root), [line for line in lines if line and not line.startswith("#")], DOCKERFILE)


def build_inputs(repo):
    listed = subprocess.check_output(["git", "ls-files", "-z"], cwd=repo, text=True).split("\0")
    tracked = [path for path in listed if path and os.path.lexists(repo / path)]
    members = tomllib.loads((repo / "Cargo.toml").read_text())["workspace"]["members"]
    inputs = {"Cargo.toml", "Cargo.lock", *(f"{member}/Cargo.toml" for member in members)}
    inputs |= {path for path in tracked if path.startswith((".cargo/", "crates/", "proto/"))}
    # Cargo looks for the targets of every member, including those that it does not build.
    inputs |= {path for path in tracked if path.endswith(".rs") and path.startswith(tuple(members))}
    for path in tracked:
        if re.fullmatch(r"crates/[^/]+/src/.*(?<!_test)\.rs", path):
            included = re.findall(r'include_(?:str|bytes)!\(\s*"([^"]+)"', (repo / path).read_text())
            inputs |= {os.path.normpath(PurePosixPath(path).parent / name) for name in included}
    for arguments in re.findall(r"^COPY (?!.*--from=)(.*) \S+$", (repo / DOCKERFILE).read_text(), re.MULTILINE):
        inputs |= {word for word in arguments.split() if word != "." and not word.startswith("--")}
    return inputs


def test_the_context_has_every_input_of_the_build(repo):
    inputs = build_inputs(repo)
    assert {"crates/cli/src/main.rs", "deploy/tidegate.yaml"} <= inputs
    assert sorted(inputs - context(repo, repo)) == []


def test_the_context_has_no_credentials_data_or_build_output(repo, tmp_path):
    source = "crates/any/src/target/mod.rs"
    unwanted = [
        ".cargo/credentials.toml",
        ".git/config",
        "credentials/ca.key",
        "deploy/docker/credentials/ca.key",
        "tidegate-data/lake/orders/part.parquet",
        "target/debug/tidegate",
        "crates/decode/fuzz/target/debug/json",
        "tests/captures/events.jsonl",
        "tests/full/kafka/target/classes/KafkaConnector.class",
    ]
    for path in [source, *unwanted]:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).touch()
    assert [path for path in context(repo, tmp_path) if (tmp_path / path).is_file()] == [source]
