"""delta-rs reads the change feed with the setting that the manual and `table connect` name."""

from typing import Any

import pyarrow
import pytest
from deltalake import DeltaTable

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}
SPEC |= {"apply_as_deletes": "op = 'd'", "apply_as_truncates": "op = 't'"}


@pytest.mark.parametrize("removal", ["delete", "truncate", "sql", "restore"])
@pytest.mark.core
def test_a_file_with_a_deletion_vector_loses_its_last_rows(cli: Any, removal: str) -> None:
    cli.create(SPEC | {"change_data_feed": True})
    empty = cli.apply("t", [{"id": 9, "seq": 1, "op": "d"}])["version"]
    cli.apply("t", [{"id": key, "seq": 2, "op": "c"} for key in (1, 2, 3)])
    first = cli.apply("t", [{"id": 1, "seq": 3, "op": "d"}])["version"]
    if removal == "restore":
        cli.run("restore", "t", "--version", empty)
    elif removal == "sql":
        cli.run("sql", "DELETE FROM t")
    else:
        cli.apply("t", [{"id": key, "seq": 4, "op": removal[0]} for key in (2, 3)])
    feed = pyarrow.table(DeltaTable(cli.location("t")).load_cdf(starting_version=first).read_all())
    assert sorted((row["id"], row["_change_type"]) for row in feed.to_pylist()) == [(n, "delete") for n in (1, 2, 3)]


def test_connect_names_the_setting(cli: Any) -> None:
    cli.create(SPEC)
    assert "change_data_feed: true" in cli.run("table", "connect", "t", "--engine", "pandas").stdout
