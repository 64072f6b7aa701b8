"""Trino before 476 parses a timestamp bound only if it has an offset, which one of `timestamp_ntz` has not."""

from typing import Any

import pyarrow
import pytest
from deltalake import DeltaTable

SCHEMA = [{"name": "id", "type": "long"}, {"name": "seen", "type": "timestamp_ntz"}]
KEYED = {"mode": "insert_only", "keys": ["seen", "id"]}
CLUSTERED = {"mode": "append", "properties": {"clusteringColumns": "seen,id"}}


def bounded(location: str) -> set[str]:
    files = pyarrow.table(DeltaTable(location).get_add_actions(flatten=True)).to_pylist()
    return {name for file in files for name in ("id", "seen") if file.get(f"min.{name}") or file.get(f"max.{name}")}


@pytest.mark.parametrize("fields", [pytest.param(KEYED, marks=pytest.mark.core), CLUSTERED], ids=["key", "clustering"])
def test_the_property_that_connect_names_removes_the_bounds(cli: Any, other_readers: Any, fields: dict) -> None:
    cli.create({"name": "t", "schema": SCHEMA} | fields)
    cli.apply("t", [{"id": day, "seen": f"2026-03-0{day}T10:00:00"} for day in (1, 2, 3)])
    location = cli.location("t")
    assert bounded(location) == {"id", "seen"}
    assert "statistics.timestamp_ntz" in cli.run("table", "connect", "t", "--engine", "trino").stdout
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('statistics.timestamp_ntz' = 'false')")
    cli.run("optimize", "t", "--full")
    assert bounded(location) == {"id"}
    assert cli.json("sql", "SELECT id FROM t WHERE seen > '2026-03-03'") == [{"id": 3}]
    assert all(len(rows) == 3 for rows in other_readers(location).values())
