"""A data directory of storage format 2 opens and continues. Never regenerate it.

Each table received 1.csv and 2.csv as the batches b1 and b2. `latest` was then restored, and received b2 again.
"""

import tarfile
from pathlib import Path

import pytest

LATE = [{"id": 1, "seq": 20, "v": "x"}, {"id": 2, "seq": 20, "v": "y"}]


@pytest.fixture(autouse=True)
def _stored(cli):
    with tarfile.open(Path(__file__).parent / "format-2/data.tar.xz") as archive:
        archive.extractall(cli.cwd)


@pytest.mark.parametrize(
    ("table", "version", "before", "after"),
    [
        ("latest", 4, "c", "c"),
        ("history", 2, "a c b", "a x c b y"),
        ("log", 2, "a b c gone", "a b c gone x y"),
        ("dump", 2, "c gone", "x y"),
    ],
)
def test_table_opens_and_continues(upgrade, table, version, before, after):
    def snapshot(number):
        return ["--snapshot", "--snapshot-version", number] if table == "dump" else []

    cli = upgrade()
    assert [row["v"] for row in cli.rows(table)] == before.split()
    assert cli.apply(table, "2.csv", "--batch-id", "b2", *snapshot(2))["version"] == version
    cli.apply(table, LATE, *snapshot(3))
    assert [row["v"] for row in cli.rows(table)] == after.split()
    cli.run("verify", table, "--index")


@pytest.mark.core
def test_a_batch_rewrites_the_files_that_it_deletes_from(upgrade):
    """The rewrite removes their column indexes, and changes nothing in the table's definition."""
    cli = upgrade()
    cli.apply("history", [{"id": 1, "seq": 100, "v": "x"}])
    assert "REWRITE FILES" in [commit["operation"] for commit in cli.json("table", "history", "history")]
    assert [row["v"] for row in cli.rows("history")] == ["a", "c", "x", "b"]
    cli.run("verify", "history", "--index")
