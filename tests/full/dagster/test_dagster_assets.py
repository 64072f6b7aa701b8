"""The manual's assets can be materialized again and retried."""

import os
import subprocess
from datetime import date

import pytest
import tidegate
from docs.transcript import BLOCK

# The first MERGE commits, but its step fails before Dagster learns of that.
LOSES_A_RESPONSE = """
import pathlib

execute = tidegate.Cursor.execute

def execute_and_fail_once(*args, **kwargs):
    cursor = execute(*args, **kwargs)
    if not pathlib.Path("failed").exists():
        pathlib.Path("failed").touch()
        raise ConnectionError("the response was lost")
    return cursor

tidegate.Cursor.execute = execute_and_fail_once
"""


@pytest.fixture
def blocks(repo):
    """The page's code blocks, as language, title and text."""
    return BLOCK.findall((repo / "docs/schedulers.md").read_text())


@pytest.fixture
def lake(serve, blocks, cli, tmp_path):
    files = {title: text for _, title, text in blocks}
    cli.write("sales_assets.py", files["sales_assets.py"].replace("s3://example-landing", tmp_path.as_uri()))
    cli.write("home/dagster.yaml", "telemetry: {enabled: false}")

    with tidegate.connect(serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)}).endpoint) as connection:
        connection.sql(files["model.sql"])
        yield connection


@pytest.fixture
def materialize(lake, blocks, tmp_path):
    [command] = [text for _, _, text in blocks if text.startswith("dagster ")]
    env = os.environ | {"TIDEGATE_ENDPOINT": lake.endpoint, "DAGSTER_HOME": str(tmp_path / "home")}

    def run(day):
        subprocess.run(["bash", "-c", command.replace("2026-03-01", day)], cwd=tmp_path, env=env, check=True)
        return {row["day"]: row["total"] for row in lake.read("daily_sales").to_pylist()}

    return run


def sale(key, day, amount):
    return {"id": key, "seq": 1, "day": day, "amount": amount}


@pytest.mark.timeout(900)
def test_a_day_is_materialized_twice_and_then_with_a_late_file(materialize, lake, cli):
    cli.write("2026-03-01/a.jsonl", [sale(1, "2026-03-01", 30), sale(2, "2026-03-01", 1)])
    assert materialize("2026-03-01") == {date(2026, 3, 1): 31}
    assert materialize("2026-03-01") == {date(2026, 3, 1): 31}
    assert lake.describe("sales").version == 1

    # The second day wins a tie, which it would lose if the first day's file were applied again.
    cli.write("2026-03-02/a.jsonl", [sale(2, "2026-03-02", 8)])
    assert materialize("2026-03-02") == {date(2026, 3, 1): 31, date(2026, 3, 2): 8}
    cli.write("2026-03-01/b.jsonl", [sale(3, "2026-03-01", 12)])
    assert materialize("2026-03-01") == {date(2026, 3, 1): 42, date(2026, 3, 2): 8}


@pytest.mark.timeout(900)
def test_a_retried_step_writes_once(materialize, lake, cli, tmp_path):
    cli.write("sales_assets.py", (tmp_path / "sales_assets.py").read_text() + LOSES_A_RESPONSE)
    cli.write("2026-03-01/a.jsonl", [sale(1, "2026-03-01", 30)])

    assert materialize("2026-03-01") == {date(2026, 3, 1): 30}
    assert (tmp_path / "failed").exists()
    assert lake.describe("daily_sales").version == 1
