"""Spark with Iceberg's runtime."""

import os
import sys

from pyspark.sql import SparkSession

ICEBERG_RUNTIME = "org.apache.iceberg:iceberg-spark-runtime-3.5_2.12:1.12.0"


def start_spark():
    os.environ["PYSPARK_PYTHON"] = sys.executable
    settings = {"spark.jars.packages": ICEBERG_RUNTIME, "spark.ui.enabled": "false"}
    settings |= {"spark.driver.host": "127.0.0.1", "spark.driver.bindAddress": "127.0.0.1"}
    settings |= {"spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}
    return SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
