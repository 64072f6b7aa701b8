"""A table with many commits and large checkpoints stays readable for other engines while its log is thinned."""

import json
import random
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from readers import deltalake_rows, duckdb_rows, open_duckdb

START = 1_800_000_000
HOUR = 3_600
# More than one row group of a checkpoint.
PADDING = 70_000
LAST = 14


def pad(checkpoint):
    """Adds `remove` actions of files that do not exist; returns their paths."""
    state, dice = pq.read_table(checkpoint), random.Random(1)
    paths = [f"{dice.getrandbits(64):x}.parquet" for _ in range(PADDING)]
    removes = [{"path": path, "deletionTimestamp": START * 1000, "dataChange": False} for path in paths]
    columns = {field.name: pa.nulls(PADDING, field.type) for field in state.schema}
    columns["remove"] = pa.array(removes, state.schema.field("remove").type)
    pq.write_table(pa.concat_tables([pa.table(columns, schema=state.schema), state]), checkpoint, row_group_size=30_000)
    hint = {"version": int(checkpoint.name[:20]), "size": len(state) + PADDING}
    (checkpoint.parent / "_last_checkpoint").write_text(json.dumps(hint))
    return paths


def identity(remove):
    vector = remove.get("deletionVector") or {}
    return remove["path"], vector.get("pathOrInlineDv", ""), vector.get("offset", 0)


@pytest.mark.core
def test_checkpoints_keep_every_removed_file_and_vacuum_thins_them(cli):
    cli.env["TIDEGATE_CLOCK"] = str(START)
    spec = {"name": "t", "keys": ["id"], "sequence_by": "seq", "checkpoint": {"commits": 3}, "maintenance": "manual"}
    cli.create(spec)
    table = Path(cli.location("t"))
    log, expected = table / "_delta_log", {0: {}}
    for version in range(1, LAST + 1):
        changes = dict.fromkeys(range(50) if version == 1 else [version, version + 1], version)
        cli.apply("t", [{"id": key, "seq": seq} for key, seq in changes.items()])
        expected[version] = expected[version - 1] | changes
        if version == 3:
            padding = pad(log / f"{3:020}.checkpoint.parquet")

    actions = [json.loads(line) for version in range(13) for line in (log / f"{version:020}.json").open()]
    removed = [identity(action["remove"]) for action in actions if "remove" in action]
    state = pq.read_table(log / f"{12:020}.checkpoint.parquet")
    written, live = ({identity(file) for file in state[kind].drop_null().to_pylist()} for kind in ("remove", "add"))
    assert written < {*removed, *((path, "", 0) for path in padding)}
    protected = {name for file in written | live for name in file[:2]}
    assert protected >= {*padding, *(name for file in removed for name in file[:2])}
    # Once runs have been merged, a small commit stores its index run in the log.
    assert len(list(table.glob("_tidegate/index/*.run"))) < LAST

    def checkpoints_after_vacuum(hours):
        cli.env["TIDEGATE_CLOCK"] = str(START + hours * HOUR)
        cli.run("vacuum", "t")
        return sorted(int(path.name[:20]) for path in log.glob("*.checkpoint.parquet"))

    assert checkpoints_after_vacuum(0) == [3, 6, 9, 12]
    assert checkpoints_after_vacuum(2) == [3, 12]
    connection = open_duckdb()
    for version in (2, 7, 11, LAST):
        found = [
            cli.rows("t", "--version", version),
            deltalake_rows(str(table), version).to_pylist(),
            duckdb_rows(connection, str(table), version).to_pylist(),
        ]
        for rows in found:
            assert sorted((row["id"], row["seq"]) for row in rows) == sorted(expected[version].items())
    cli.run("verify", "t", "--index")

    assert checkpoints_after_vacuum(8 * 24) == [3, 12]
    assert {row["id"]: row["seq"] for row in cli.rows("t")} == expected[LAST]
    cli.run("verify", "t", "--index")
