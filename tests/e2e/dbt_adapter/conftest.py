"""dbt in an environment of its own, without telemetry. Only `dbt --version` looks for newer releases."""

import json
import os
import subprocess
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def dbt_variables():
    root = Path(__file__).parents[3]
    name, requirements = "dbt", "tests/interop/dbt-requirements.txt"
    if version := os.environ.get("TIDEGATE_TEST_DBT"):
        name, requirements = f"dbt-{version}", f"tests/full/dbt-versions/{version}.txt"
    environment = Path(os.environ["TIDEGATE_TEST_TOOLS"]) / name
    install = ["bash", "tests/interop/environment", environment, requirements]
    subprocess.run(["flock", f"{environment}.lock", *install], cwd=root, check=True)
    return {
        "PATH": f"{environment / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": os.pathsep.join(str(root / "crates/client" / name / "src") for name in ("python", "dbt")),
        "DO_NOT_TRACK": "1",
        "DBT_SEND_ANONYMOUS_USAGE_STATS": "false",
        "DBT_VERSION_CHECK": "false",
        "DBT_USE_COLORS": "false",
    }


@pytest.fixture(scope="module")
def dbt_worker(dbt_variables):
    command = ["python", Path(__file__).with_name("command_loop.py")]
    env = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")} | dbt_variables
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        yield worker


class Project:
    def __init__(self, directory, worker):
        self.directory, self.worker = directory, worker
        self.write("dbt_project.yml", "{name: shop, profile: shop}")

    def write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))

    def model(self, name, query, materialized, **config):
        settings = "".join(f", {key}={value!r}" for key, value in config.items())
        self.write(f"models/{name}.sql", f"{{{{ config(materialized='{materialized}'{settings}) }}}}\n{query}")

    def profile(self, **settings):
        output = {"type": "tidegate", "schema": "gold", "threads": 4, **settings}
        self.write("profiles.yml", {"shop": {"target": "test", "outputs": {"test": output}}})

    def run(self, *arguments, succeeds=True):
        """Returns what dbt prints."""
        directories = ["--project-dir", str(self.directory), "--profiles-dir", str(self.directory)]
        print(json.dumps([*arguments, *directories]), file=self.worker.stdin, flush=True)
        succeeded, printed = json.loads(self.worker.stdout.readline())
        assert succeeded == succeeds, printed
        return printed


@pytest.fixture
def dbt(tmp_path, dbt_worker):
    return Project(tmp_path / "project", dbt_worker)
