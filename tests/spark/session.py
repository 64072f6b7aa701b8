"""Spark with Delta, the reference reader. Run by itself, it fetches Delta's jars, which takes minutes."""

from pyspark.sql import SparkSession

DELTA = "io.delta:delta-spark_4.3_2.13:4.5.0"


def start_spark():
    settings = {
        "spark.jars.packages": DELTA,
        "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
        "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.shuffle.partitions": "2",
        "spark.databricks.delta.snapshotPartitions": "2",
        "spark.databricks.delta.retentionDurationCheck.enabled": "false",
        "spark.driver.memory": "2g",
        # Hundreds of queries of a few rows each: the best machine code for them takes longer than they do.
        "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
        # VACUUM lists directories in as many tasks, 10,000 if nobody says otherwise.
        "spark.sql.sources.parallelPartitionDiscovery.parallelism": "2",
        # All in this machine, also where its name leads elsewhere.
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
    }
    builder = SparkSession.builder.master("local[2]").appName("tidegate")
    for name, value in settings.items():
        builder = builder.config(name, value)
    spark = builder.getOrCreate()
    spark.sparkContext.setLogLevel("ERROR")
    return spark


if __name__ == "__main__":
    start_spark().stop()
