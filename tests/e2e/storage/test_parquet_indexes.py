"""Files have the offset index that point reads use, but no column index, with which Trino returns deleted rows."""

from pathlib import Path

import pyarrow.parquet as pq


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
