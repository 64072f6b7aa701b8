"""Files have the offset index that point reads use, but no column index, with which Trino returns deleted rows."""

import tarfile
from pathlib import Path

import deltalake
import pyarrow.parquet as pq
import pytest


@pytest.mark.core
def test_files_have_an_offset_index_and_key_statistics_but_no_column_index(cli):
    schema = [{"name": name, "type": "long"} for name in ("id", "n")]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": ["n"], "schema": schema, "change_data_feed": True})
    cli.apply("t", [{"id": key, "n": 1} for key in range(20_000)])
    cli.apply("t", [{"id": key, "n": 2} for key in range(0, 20_000, 100)])
    cli.run("optimize", "t", "--full")
    location = Path(cli.location("t"))
    changes = list(location.glob("_change_data/**/*.parquet"))
    data = list(location.glob("[!_]*.parquet"))
    assert changes and len(data) >= 3
    for path in data + changes:
        metadata = pq.read_metadata(path)
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            columns = {column.path_in_schema: column for column in map(group.column, range(group.num_columns))}
            assert all(column.has_offset_index and not column.has_column_index for column in columns.values())
            assert columns["id"].statistics.has_min_max
    assert not cli.json("table", "describe", "t")["warnings"]


def indexed_files(cli, version=None):
    """The files of `history` that have a column index."""
    uris = deltalake.DeltaTable(cli.location("history"), version=version).file_uris()
    paths = [uri.removeprefix("file://") for uri in uris]
    return [path for path in paths if pq.read_metadata(path).row_group(0).column(0).has_column_index]


@pytest.fixture
def earlier_release(cli, repo):
    with tarfile.open(repo / "tests/e2e/released/format-2/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    assert indexed_files(cli)


def test_a_batch_rewrites_files_with_a_column_index_before_it_deletes_from_one(cli, earlier_release):
    others = [row for row in cli.rows("history") if row["id"] != 1]
    version = cli.apply("history", [{"id": 1, "seq": 100, "v": "x"}])["version"]
    assert indexed_files(cli, version) == []
    assert [row for row in cli.rows("history") if row["id"] != 1] == others
    cli.run("verify", "history", "--index")


def test_compaction_rewrites_files_with_a_column_index(cli, earlier_release):
    rows = cli.rows("history")
    cli.apply("history", [{"id": 1000, "seq": 100, "v": "x"}])
    assert indexed_files(cli) == []
    assert cli.rows("history")[:-1] == rows
    cli.run("verify", "history", "--index")
