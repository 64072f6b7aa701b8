"""The dbt project of 0.7.0's own tests continues when its node is upgraded, and again when its adapter is."""

import json
import os
import shutil
import subprocess
from pathlib import Path

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
RELEASED = Path(os.environ["TIDEGATE_TEST_BASELINE_SOURCE"])
ENVIRONMENT = Path(os.environ["TIDEGATE_TEST_TOOLS"]) / "dbt"
ORDERS = """CREATE TABLE shop.orders (id INT PRIMARY KEY, region VARCHAR(9), amount INT);
    INSERT INTO shop.orders VALUES (1, 'north', 30), (2, 'south', 20)"""


def build(project, source, node):
    output = {"type": "tidegate", "schema": "gold", "endpoint": node.endpoint}
    (project / "profiles.yml").write_text(json.dumps({"shop": {"target": "test", "outputs": {"test": output}}}))
    env = {
        "PYTHONPATH": os.pathsep.join(str(source / "crates/client" / name / "src") for name in ("python", "dbt")),
        "DO_NOT_TRACK": "1",
        "DBT_SEND_ANONYMOUS_USAGE_STATS": "false",
        "DBT_VERSION_CHECK": "false",
    }
    done = subprocess.run([ENVIRONMENT / "bin/dbt", "build"], cwd=project, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def amounts(node, relation):
    return [row["amount"] for row in node.json("sql", f"SELECT amount FROM gold.{relation} ORDER BY amount")]


def test_models_and_snapshots_continue(cli, binary, repo, serve):
    install = ["bash", "tests/interop/environment", ENVIRONMENT, "tests/interop/dbt-requirements.txt"]
    subprocess.run(["flock", f"{ENVIRONMENT}.lock", *install], cwd=repo, check=True)
    project = shutil.copytree(RELEASED / "tests/e2e/dbt_adapter/project", cli.cwd / "project")
    cli.binary = BASELINE
    old = serve()
    old.run("sql", ORDERS)
    build(project, RELEASED, old)
    old.process.terminate()
    old.process.wait()

    cli.binary = binary
    new = serve()
    for adapter, amount in (RELEASED, 21), (repo, 22):
        new.run("sql", f"UPDATE shop.orders SET amount = {amount} WHERE id = 2")
        build(project, adapter, new)
        assert amounts(new, "ledger") == [amount, 30]
    assert amounts(new, "history") == [20, 21, 22, 30]
