"""A stream of the change feed receives every change once."""

import re

import pytest
import readers
from open_tables_rig import events, spec
from pyspark.errors import StreamingQueryException
from session import start_spark
from support.aged_table import AgedTable


@pytest.fixture(scope="module")
def spark():
    with start_spark() as session:
        yield session


class Consumer:
    """Collects `(version, change type, id, note)`, whatever the last column is called."""

    def __init__(self, spark, cli, **fields):
        self.spark, self.cli, self.received, self.expected = spark, cli, [], []
        settings = {"iceberg": False, "change_data_feed": True, "maintenance": "manual"}
        cli.create(
            spec(
                columns={"id": "long", "seq": "long", "op": "string", "old": "long", "note": "string"},
                **settings | fields,
            )
        )
        self.notes = {}

    def apply(self, ids, seq, op="u", name="note"):
        changes = events(ids, seq, op)
        version = self.cli.apply("t", [{name if k == "note" else k: v for k, v in e.items()} for e in changes])[
            "version"
        ]
        for change in changes:
            key, before = change["id"], self.notes.pop(change["id"], None)
            if before:
                self.expected.append((version, "delete" if op == "d" else "update_preimage", key, before))
            if op != "d":
                self.notes[key] = change["note"]
                self.expected.append((version, "update_postimage" if before else "insert", key, change["note"]))

    def keep(self, row):
        note = row["remark" if "remark" in row else "note"]
        return row["_commit_version"], row["_change_type"], row["id"], note

    def stream(self, checkpoint="checkpoint", **options):
        """Reads what is available."""
        reader = self.spark.readStream.format("delta").options(
            readChangeFeed="true", **{"startingVersion": 0} | options
        )
        writer = reader.load(self.cli.location("t")).writeStream.trigger(availableNow=True)
        writer = writer.foreachBatch(lambda rows, _: self.received.extend(map(self.keep, rows.collect())))
        writer.option("checkpointLocation", str(self.cli.cwd / checkpoint)).start().awaitTermination()

    def assert_complete(self):
        assert sorted(self.received) == sorted(self.expected)


def test_column_mapping_lets_a_stream_continue(spark, cli):
    consumer = Consumer(spark, cli, column_mapping="name")
    options = {"schemaTrackingLocation": str(cli.cwd / "checkpoint/schema"), "allowSourceColumnRename": "always"}
    options["allowSourceColumnDrop"] = "always"

    def catch_up():
        """Spark stops at each schema change, and continues when it is restarted."""
        for _ in range(4):
            try:
                return consumer.stream(**options)
            except StreamingQueryException as error:
                assert "DELTA_STREAMING_METADATA_EVOLUTION" in str(error)
        pytest.fail("the stream does not advance")

    consumer.apply(range(20), 1)
    catch_up()
    consumer.apply(range(0, 30, 3), 2)
    cli.run("optimize", "t", "--full")
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    consumer.apply(range(0, 30, 4), 3, name="remark")
    cli.run("table", "alter", "t", "--drop-column", "old")
    consumer.apply(range(0, 30, 5), 4, "d", name="remark")
    catch_up()
    cli.run("optimize", "t", "--full")
    earlier = spark.read.format("delta").options(readChangeFeed="true", startingVersion=1, endingVersion=2)
    assert sorted(map(consumer.keep, earlier.load(cli.location("t")).collect())) == sorted(
        change for change in consumer.expected if change[0] <= 2
    )
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.deleted_file_retention' = '0s')")
    catch_up()
    cli.run("vacuum", "t")
    consumer.apply(range(25, 35), 5, name="remark")
    catch_up()
    consumer.assert_complete()
    assert cli.json("table", "describe", "t")["warnings"] == []


def test_without_column_mapping_the_warning_names_the_way_out(spark, cli):
    consumer = Consumer(spark, cli)
    consumer.apply(range(20), 1)
    consumer.stream()
    consumer.apply(range(0, 30, 3), 2)
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    consumer.apply(range(0, 30, 4), 3, name="remark")
    with pytest.raises(StreamingQueryException, match="DELTA_SCHEMA_CHANGED"):
        consumer.stream()
    [warning] = cli.json("table", "describe", "t")["warnings"]
    first = int(re.search(r"startingVersion (\d+)", warning["message"])[1])
    last_read = max(change[0] for change in consumer.received)
    consumer.received += map(consumer.keep, cli.json("changes", "t", "--from", last_read + 1, "--to", first - 1))
    consumer.stream("new-checkpoint", startingVersion=first)
    consumer.assert_complete()


def test_spark_reads_the_remaining_rows_and_later_changes_after_an_erasure(spark, cli):
    consumer = Consumer(spark, cli)
    consumer.apply(range(20), 1)
    consumer.apply(range(5), 2)
    oldest = cli.json("erase", "t", "--key", 0, "--key", 7)["oldest_version"]
    rows = spark.read.format("delta").load(cli.location("t")).collect()
    assert {row["id"]: row["note"] for row in rows} == {k: v for k, v in consumer.notes.items() if k not in (0, 7)}
    consumer.expected.clear()
    consumer.apply(range(1, 4), 3)
    consumer.stream(startingVersion=oldest + 1)
    consumer.assert_complete()


def test_spark_reads_a_table_whose_inferred_long_became_a_double(spark, cli):
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    cli.apply("t", [{"id": 1, "seq": 1, "price": 5}])
    version = cli.apply("t", [{"id": 2, "seq": 1, "price": 4.99}])["version"]
    rows = spark.read.format("delta").load(cli.location("t")).collect()
    assert {row["id"]: row["price"] for row in rows} == {1: 5.0, 2: 4.99}
    feed = spark.read.format("delta").options(readChangeFeed="true", startingVersion=version)
    assert [row["price"] for row in feed.load(cli.location("t")).collect()] == [4.99]


def test_a_stream_receives_the_deletes_that_empty_a_file(spark, cli):
    consumer = Consumer(spark, cli)
    consumer.apply(range(3), 1)
    for key in range(3):
        consumer.apply([key], 2, "d")
    consumer.stream()
    consumer.assert_complete()


def test_sparks_vacuum_spares_every_version_and_the_feed(spark, cli):
    table = AgedTable(cli)

    def feed():
        reader = spark.read.format("delta").options(readChangeFeed="true", startingVersion=1)
        return sorted(reader.load(table.location).select("_commit_version", "_change_type", "id", "seq").collect())

    before = feed()
    spark.sql(f"VACUUM delta.`{table.location}`").collect()
    table.assert_only_the_orphan_is_gone()
    assert feed() == before
    duckdb = readers.open_duckdb()
    for version, expected in table.versions.items():
        rows = spark.read.format("delta").option("versionAsOf", version).load(table.location)
        assert sorted(map(tuple, rows.select("id", "seq").collect())) == expected
        rows = readers.duckdb_rows(duckdb, table.location, version).to_pylist()
        assert sorted((row["id"], row["seq"]) for row in rows) == expected
