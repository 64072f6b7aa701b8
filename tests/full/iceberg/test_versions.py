"""Each engine returns the Delta table's values at 30 versions, across an upgrade to v3, a compaction and a restore."""

import chdb.session
import iceberg_readers
import polars
import pytest
from iceberg_history import build
from spark_session import start_spark

COLUMNS = ["id", "seq", "note"]


def values(table):
    return sorted(zip(*(table[name].to_pylist() for name in COLUMNS), strict=True))


@pytest.mark.parametrize("fields", [{}, {"partition_by": ["note"]}], ids=["plain", "partitioned"])
def test_engines_agree_at_every_version(cli, monkeypatch, fields):
    expected, location = build(cli, **fields), cli.location("t")
    snapshots, table = iceberg_readers.snapshots(location), iceberg_readers.load(location)
    # ClickHouse reads local files only below its working directory.
    monkeypatch.chdir(cli.cwd)

    with start_spark() as spark, chdb.session.Session() as clickhouse:

        def in_spark(snapshot, *columns):
            return (
                spark.read.format("iceberg").option("versionAsOf", snapshot).load(location).select(*columns).collect()
            )

        def in_clickhouse(snapshot):
            query = f"SELECT * FROM icebergLocal('{location}') SETTINGS iceberg_snapshot_id = {snapshot}"
            return clickhouse.query(query, "ArrowTable")

        for version, rows in expected.items():
            snapshot = snapshots[version]
            found = {name: values(read(location, snapshot)) for name, read in iceberg_readers.READERS.items()}
            found["Polars"] = values(polars.scan_iceberg(table, snapshot_id=snapshot).collect().to_arrow())
            found["ClickHouse"] = values(in_clickhouse(snapshot))
            found["Spark"] = sorted(map(tuple, in_spark(snapshot, *COLUMNS)))
            assert [name for name, own in found.items() if own != values(rows)] == [], f"version {version}"

        # Iceberg's library gives each row its own id, which the row keeps until it is updated.
        before, after = (in_spark(snapshots[version], "id", "seq", "_row_id") for version in (29, 30))
        ids = [row["_row_id"] for row in after]
        assert len(set(ids)) == len(ids)
        assert 0 <= min(ids) <= max(ids) < table.metadata.next_row_id
        assert {row for row in after if row["seq"] < 30} <= set(before)
        assert min(row["_row_id"] for row in after if row["seq"] == 30) > max(row["_row_id"] for row in before)
