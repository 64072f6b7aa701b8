"""Which statistics and encodings data files, the log and Iceberg manifests have, and what our SQL skips by them."""

import json
import struct
import tarfile
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.table import StaticTable

LISTED = "delta.dataSkippingStatsColumns"
COUNTED = "delta.dataSkippingNumIndexedCols"
TYPES = {"seq": "long", "note": "string", "id": "long", "flag": "boolean", "born": "date", "seen": "timestamp"}
ROW = {"seq": 1, "note": "a", "id": 1, "flag": True, "born": "1970-01-03", "seen": "1970-01-01T00:00:00.001500Z"}
GROUP_ROWS = 131_072


def create(cli: Any, types: dict[str, str] = TYPES, **fields: Any) -> Path:
    schema = [{"name": name, "type": kind} for name, kind in types.items()]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": schema} | fields)
    return Path(cli.location("t"))


def latest(table: Path, kind: str) -> Any:
    lines = (line for path in sorted(table.glob("_delta_log/*.json")) for line in path.read_text().splitlines())
    return [action[kind] for action in map(json.loads, lines) if kind in action][-1]


def listed(table: Path) -> str:
    return latest(table, "metaData")["configuration"][LISTED]


def bounded(table: Path) -> set[str]:
    return set(json.loads(latest(table, "add")["stats"])["maxValues"])


def chunks(table: Path) -> dict[str, pq.ColumnChunkMetaData]:
    """The first row group of the latest file."""
    group = pq.read_metadata(table / latest(table, "add")["path"]).row_group(0)
    return {chunk.path_in_schema: chunk for chunk in map(group.column, range(group.num_columns))}


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        ({}, "id,born,seen"),
        ({COUNTED: "0"}, "id"),
        ({COUNTED: "2"}, "seq,note,id"),
        ({COUNTED: "-1"}, "seq,note,id,born,seen"),
        ({COUNTED: "-1", LISTED: "`Note`, flag, missing"}, "note,id"),
    ],
)
@pytest.mark.core
def test_properties_select_the_columns_in_the_log(cli: Any, properties: dict[str, str], expected: str) -> None:
    table = create(cli, properties=properties)
    cli.apply("t", [ROW])
    assert listed(table) == expected
    assert bounded(table) == set(expected.split(","))
    assert {name for name, chunk in chunks(table).items() if chunk.is_stats_set} == set(TYPES)


def test_a_timestamp_without_a_zone_has_bounds_only_in_the_footer(cli: Any) -> None:
    """Trino's JSON_STATISTICS_TIMESTAMP_FORMATTER requires an offset."""
    table = create(cli, TYPES | {"local": "timestamp_ntz"})
    cli.apply("t", [ROW | {"local": "2026-03-01T10:00:00"}])
    assert bounded(table) == {"id", "born", "seen"}
    assert chunks(table)["local"].statistics.has_min_max


def test_the_list_follows_alters(cli: Any) -> None:
    table = create(cli, column_mapping="name")
    for change, expected in [
        ("RENAME COLUMN born TO birthday", "id,birthday,seen"),
        (f"SET TBLPROPERTIES ('{LISTED}' = 'note,seen')", "note,id,seen"),
        ("RENAME COLUMN note TO remark", "remark,id,seen"),
        ("DROP COLUMN seen", "remark,id"),
        (f"SET TBLPROPERTIES ('{LISTED}' = '')", "id"),
    ]:
        assert "without effect" not in cli.run("sql", f"ALTER TABLE t {change}").stderr
        assert listed(table) == expected


@pytest.mark.parametrize("properties", [{LISTED: "id,seq,note"}, {COUNTED: "2"}])
def test_another_writer_selects_the_columns(cli: Any, properties: dict[str, str]) -> None:
    table = create(cli)
    metadata = latest(table, "metaData")
    metadata["configuration"] |= properties
    time = latest(table, "commitInfo")["inCommitTimestamp"] + 1
    info = {"operation": "SET TBLPROPERTIES", "timestamp": time, "inCommitTimestamp": time}
    cli.write(table / f"_delta_log/{1:020}.json", [{"commitInfo": info}, {"metaData": metadata}])
    cli.apply("t", [ROW])
    assert bounded(table) == {"id", "seq", "note"}
    cli.run("sql", "ALTER TABLE t RENAME COLUMN note TO remark")
    assert set(listed(table).split(",")) == {"id", "seq", "remark"}


def test_iceberg_manifests_have_exact_bounds(cli: Any) -> None:
    location = create(cli, iceberg=True)
    cli.apply("t", [ROW])
    table = StaticTable.from_metadata(str(location))
    (task,) = table.scan().plan_files()
    for name, bound in [("born", struct.pack("<i", 2)), ("seen", struct.pack("<q", 1500))]:
        field = table.schema().find_field(name).field_id
        assert task.file.lower_bounds[field] == task.file.upper_bounds[field] == bound


def test_a_large_file_has_dictionaries_and_its_row_groups_are_skipped(cli: Any) -> None:
    ids = np.arange(GROUP_ROWS + 2_000)
    few = ids * ids % 47 * 1_000
    # The dictionary of `later` overflows after two pages.
    later = pa.array(np.where(ids < 40_000, few, ids * 1_000), mask=ids % 11 == 0)
    rows = pa.table({"id": ids, "seq": ids // GROUP_ROWS, "few": pa.array(few, mask=ids % 7 == 0), "later": later})
    table = create(cli, dict.fromkeys(rows.column_names, "long"))
    pq.write_table(rows, cli.cwd / "rows.parquet")
    cli.apply("t", "rows.parquet")
    cli.run("optimize", "t", "--full")
    path = table / latest(table, "add")["path"]
    first = chunks(table)
    assert set(first["few"].encodings) == {"PLAIN", "RLE", "RLE_DICTIONARY"}
    assert set(first["later"].encodings) == {"RLE", "DELTA_BINARY_PACKED"}
    assert pq.read_table(path, columns=rows.column_names, page_checksum_verification=True).columns == rows.columns
    points = (7, 16_383, 16_384, 50_000, GROUP_ROWS)
    assert cli.rows("t", "--where", f"id IN {points}") == rows.take(list(points)).to_pylist()

    cli.run("sql", f"DELETE FROM t WHERE id = {GROUP_ROWS + 5}")
    content = bytearray(path.read_bytes())
    content[first["id"].data_page_offset + 100] ^= 1
    path.write_bytes(content)
    total = int(ids[GROUP_ROWS:].sum()) - (GROUP_ROWS + 5)
    assert cli.json("sql", "SELECT sum(id) AS total FROM t WHERE seq > 0") == [{"total": total}]
    assert "CORRUPT" in cli.fails("sql", "SELECT sum(id) FROM t WHERE seq = 0", code=None)


def test_a_full_optimize_adds_statistics_to_files_of_an_earlier_release(cli: Any, repo: Path) -> None:
    with tarfile.open(repo / "tests/e2e/released/format-2/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    table = Path(cli.location("history"))
    before = cli.rows("history", "--where", "v > ''")
    assert before and not chunks(table)["v"].is_stats_set
    cli.run("optimize", "history", "--full")
    assert chunks(table)["v"].statistics.has_min_max
    assert cli.rows("history", "--where", "v > ''") == before


def test_a_full_optimize_extends_a_list_of_only_keys(cli: Any) -> None:
    table = create(cli)
    cli.apply("t", [ROW])
    first = table / f"_delta_log/{0:020}.json"
    first.write_text(first.read_text().replace("id,born,seen", "id"))
    assert listed(table) == "id"
    cli.run("optimize", "t", "--full")
    assert listed(table) == "id,born,seen"


def test_a_small_table_has_a_checkpoint_after_ten_commits(cli: Any) -> None:
    table = create(cli, maintenance="manual")
    for key in range(10):
        cli.apply("t", [ROW | {"id": key}])
    assert [int(path.name[:20]) for path in table.glob("_delta_log/*.checkpoint.parquet")] == [10]
