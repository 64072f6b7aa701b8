"""Delta for Spark: `MERGE` with deletion vectors."""

from peer import main
from spark_session import SparkPeer


class SparkDelta(SparkPeer):
    packages = "io.delta:delta-spark_4.3_2.13:4.5.0"
    extension = "io.delta.sql.DeltaSparkSessionExtension"
    catalog = "org.apache.spark.sql.delta.catalog.DeltaCatalog"
    # Its default is for clusters and has small batches wait for 50 tasks.
    more = {"spark.databricks.delta.snapshotPartitions": "2"}

    def prepare(self, base):
        writer = self.spark.read.parquet(base.as_uri()).write.format("delta")
        writer = writer.option("delta.enableDeletionVectors", "true")
        writer = writer.option("delta.enableChangeDataFeed", str(self.settings["feed"] == "true").lower())
        if self.settings["partition_by"]:
            writer = writer.partitionBy(*self.settings["partition_by"])
        writer.save(self.table.as_uri())

    def apply(self, changes):
        self.spark.read.parquet(changes.as_uri()).createOrReplaceTempView("changes")
        self.spark.sql(self.newest("changes")).createOrReplaceTempView("newest")
        self.spark.sql(self.merge(f"delta.`{self.table.as_uri()}`", "newest")).collect()


if __name__ == "__main__":
    main(SparkDelta)
