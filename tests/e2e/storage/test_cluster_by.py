"""`cluster_by` divides a table's files by one column, so that readers skip them whatever the key is."""

import json
import random
import uuid
from datetime import date, timedelta
from pathlib import Path

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

ROWS = 30_000
FIRST_DAY = date(2026, 1, 1)
COLUMNS = {"id": "string", "seq": "long", "day": "date", "shop": "long", "note": "string", "is_open": "boolean"}
SPEC = {
    "name": "t",
    "keys": ["id"],
    "sequence_by": "seq",
    "schema": [{"name": name, "type": kind} for name, kind in COLUMNS.items()],
}


def facts(seq, numbers):
    """Rows of about 300 stored bytes. Each sequence moves a row to another day, and some rows have no day."""
    dice = random.Random(seq)
    return [
        {
            "id": str(uuid.uuid5(uuid.NAMESPACE_OID, str(number))),
            "seq": seq,
            "day": FIRST_DAY + timedelta(dice.randrange(100)) if number % 50 else None,
            "shop": dice.randrange(1000),
            "note": dice.randbytes(300).hex(),
            "is_open": True,
        }
        for number in numbers
    ]


def apply(cli, rows):
    path = cli.cwd / f"{uuid.uuid4()}.parquet"
    pq.write_table(pa.Table.from_pylist(rows), path)
    cli.apply("t", path)


def unskipped(cli, column, value):
    """The part of the table's bytes that delta-rs's statistics cannot exclude for one value."""
    files = pa.table(deltalake.DeltaTable(cli.location("t")).get_add_actions(flatten=True)).to_pylist()
    bounds = [(file.get(f"min.{column}"), file.get(f"max.{column}"), file["size_bytes"]) for file in files]
    kept = sum(size for least, greatest, size in bounds if least is None or least <= value <= greatest)
    return kept / sum(size for *_, size in bounds)


def clustering_columns(cli):
    lines = [line for path in sorted(Path(cli.location("t"), "_delta_log").glob("*.json")) for line in path.open()]
    domains = [action["domainMetadata"] for action in map(json.loads, lines) if "domainMetadata" in action]
    latest = [domain for domain in domains if domain["domain"] == "delta.clustering"][-1]
    return json.loads(latest["configuration"])["clusteringColumns"]


def cluster_by(cli):
    return cli.json("table", "describe", "t")["spec"]["spec"].get("cluster_by", [])


@pytest.mark.core
def test_readers_skip_days_and_find_rows_that_moved(cli, other_readers):
    cli.create(SPEC | {"cluster_by": ["day"]})
    expected = {}
    for rows in [facts(1, range(ROWS)), facts(2, range(0, ROWS, 20))]:
        apply(cli, rows)
        expected |= {row["id"]: row for row in rows}

    assert unskipped(cli, "day", date(2026, 2, 1)) < 0.4
    assert clustering_columns(cli) == [["day"]]
    for reader, rows in other_readers(cli.location("t")).items():
        assert {row["id"]: row for row in rows} == expected and len(rows) == ROWS, reader
    for path in deltalake.DeltaTable(cli.location("t")).file_uris():
        keys = pq.read_table(path, columns=["id"])["id"].to_pylist()
        assert keys == sorted(keys)
    cli.run("verify", "t", "--index")


@pytest.mark.background_work
def test_the_property_lays_out_an_existing_table_and_can_change(serve, eventually):
    node = serve()
    node.create(SPEC)
    apply(node, facts(1, range(ROWS)))
    assert unskipped(node, "shop", 500) == 1

    for column, value in [("shop", 500), ("day", date(2026, 2, 1))]:
        node.run("sql", f"ALTER TABLE t SET TBLPROPERTIES ('tidegate.cluster_by' = '{column}')")
        eventually(lambda column=column, value=value: unskipped(node, column, value) < 0.4)
        assert clustering_columns(node) == [[column]]

    node.run("optimize", "t")
    version = node.json("table", "describe", "t")["version"]
    node.run("optimize", "t")
    assert node.json("table", "describe", "t")["version"] == version
    node.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.cluster_by' = '')")
    assert clustering_columns(node) == [["id"]]
    node.run("verify", "t", "--index")


def test_sql_cluster_by_keeps_a_table_with_keys_in_key_order(cli):
    cli.create(SPEC)
    cli.run("sql", "ALTER TABLE t CLUSTER BY (day)")
    assert cluster_by(cli) == []
    assert clustering_columns(cli) == [["id"]]


def test_the_setting_follows_a_rename_and_ends_with_a_drop(cli):
    cli.create(SPEC | {"cluster_by": ["day"], "column_mapping": "name"})
    apply(cli, facts(1, range(10)))
    cli.run("sql", "ALTER TABLE t RENAME COLUMN day TO sold_on")
    assert cluster_by(cli) == ["sold_on"]
    cli.run("sql", "ALTER TABLE t DROP COLUMN sold_on")
    assert cluster_by(cli) == []


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"cluster_by": ["dya"]}, "UNKNOWN_COLUMN"),
        ({"cluster_by": ["is_open"]}, "expected a date, timestamp, number or string"),
        ({"cluster_by": ["day", "shop"]}, "expected one column"),
        ({"cluster_by": ["day"], "partition_by": ["shop"]}, "cannot be used with partition_by"),
    ],
)
def test_an_unusable_setting_is_refused(cli, fields, reason):
    assert reason in cli.fails("table", "create", "-f", "-", stdin=json.dumps(SPEC | fields), code=None)
    assert cli.json("table", "list") == []
