"""A user's Spark job: job.py ENDPOINT STAGING STEP…, run in the test's directory."""

import shutil
import sys
from pathlib import Path

import pytest
import tidegate
from pyspark.sql import SparkSession
from pyspark.sql import functions as F
from tidegate.spark._staging import Staging

ENDPOINT, STAGING, *STEPS = sys.argv[1:]
OPTIONS = {"endpoint": ENDPOINT, "staging": STAGING, "token": "env:ETL_TOKEN"}
SMALL_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
SETTINGS = {
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.driver.extraJavaOptions": SMALL_JVM,
    "spark.executor.extraJavaOptions": SMALL_JVM,
    "spark.scheduler.minRegisteredResourcesRatio": "1",
    "spark.cores.max": "2",
    "spark.local.dir": str(Path("spark-local").absolute()),
    "spark.eventLog.enabled": "true",
    "spark.eventLog.compress": "false",
    "spark.eventLog.dir": str(Path("events").absolute()),
    "spark.sql.shuffle.partitions": "3",
    "spark.sql.autoBroadcastJoinThreshold": "-1",
    "spark.sql.session.timeZone": "Asia/Kolkata",
}
TYPES = """SELECT 1L AS id, 1 AS seq, true AS flag, 7Y AS tiny, 1.5F AS ratio, 12345678901234567890.12BD AS amount,
    X'00FF' AS raw, DATE '1999-12-31' AS day, TIMESTAMP '2026-03-01 05:30:00.000001' AS at,
    TIMESTAMP_NTZ '2026-03-01 05:30:00' AS wall, array(1, NULL) AS items, map('a', array('é')) AS tags,
    named_struct('at', TIMESTAMP '2026-03-01 05:30:00', 'lines', array(named_struct('n', 2))) AS detail,
    CAST(NULL AS STRING) AS note"""
VARIANTS = """SELECT id, v, array(v, NULL) AS items, map('k', v) AS tags, if(id = 1, struct(v), NULL) AS detail
    FROM (SELECT id, parse_json(text) AS v FROM VALUES (1L, '{"a":[1,"é"]}'), (2L, NULL) AS t(id, text))"""

builder = SparkSession.builder.master("local-cluster[2,1,1024]").config(map=SETTINGS)
spark = builder.getOrCreate()
has_data_sources = not spark.version.startswith("3.")
if has_data_sources:
    spark.dataSource.register(tidegate.spark.TidegateDataSource)


def run_query(frame, table, checkpoint, **options):
    writer = frame.writeStream.option("checkpointLocation", checkpoint).trigger(availableNow=True)
    if has_data_sources:
        writer = writer.format("tidegate").options(table=table, **OPTIONS, **options)
    else:
        writer = writer.foreachBatch(tidegate.spark.foreach_batch(table, **OPTIONS, **options))
    query = writer.start()
    query.awaitTermination()
    query.explain(extended=True)


def stream(directory="input"):
    orders = spark.readStream.schema("id long, city_id long").option("maxFilesPerTrigger", 1).json(directory)
    cities = spark.range(5).select(F.col("id").alias("city_id"), F.concat(F.lit("city-"), "id").alias("city"))
    # The noise makes a replayed micro-batch differ from the first attempt.
    joined = orders.join(cities, "city_id").select("id", "city", F.expr("uuid()").alias("noise"))
    run_query(joined, "orders", "checkpoint")


def new_checkpoint():
    shutil.rmtree("checkpoint")
    stream("later")


def types():
    spark.sql(TYPES).write.parquet("typed")
    frame = spark.read.parquet("typed")
    run_query(spark.readStream.schema(frame.schema).parquet("typed"), "typed", "typed-checkpoint")


def names():
    def write(frame, number):
        for offset, name in enumerate(["first", "second", "second"]):
            part = frame.select((F.col("id") + offset).alias("id"))
            tidegate.spark.foreach_batch("parts", name=name, **OPTIONS)(part, number)

    writer = spark.readStream.schema("id long").parquet("typed").writeStream.foreachBatch(write)
    with pytest.raises(Exception, match="give each write to the table its own name"):
        writer.option("checkpointLocation", "parts-checkpoint").trigger(availableNow=True).start().awaitTermination()


def batch():
    def save(frame, mode="append", **options):
        frame.write.format("tidegate").mode(mode).options(**OPTIONS | {"table": "numbers"} | options).save()

    save(spark.range(0, 100, 1, 3))
    save(spark.range(100, 110, 1, 2), batch_id="day-x")
    save(spark.range(100, 110, 1, 3), batch_id="day-x")
    save(spark.range(0))
    with pytest.raises(Exception, match="cannot overwrite"):
        save(spark.range(1), "overwrite")
    with pytest.raises(Exception, match="TABLE_NOT_FOUND"):
        save(spark.range(1), table="missing")
    broken = F.expr("CASE WHEN id = 204 THEN raise_error('bad row') ELSE id END")
    with pytest.raises(Exception, match="bad row"):
        save(spark.range(200, 205, 1, 5).select(broken.alias("id")), batch_id="day-y")
    # At least three tasks had finished, and the abort removed their files. One may have been running.
    assert len(Staging(STAGING, "numbers").files()) <= 1
    save(spark.range(200, 203), batch_id="day-y")


def replay():
    def run(**options):
        run_query(spark.readStream.schema("id long").json("growing"), "replayed", "replay-checkpoint", **options)

    Path("growing").mkdir()
    Path("growing/1.json").write_text('{"id": 1}')
    run()
    for directory in ("offsets", "commits"):
        for name in ("0", ".0.crc"):
            Path("replay-checkpoint", directory, name).unlink()
    Path("growing/2.json").write_text('{"id": 2}\n{"id": 3}')
    with pytest.raises(Exception, match="has 1 rows, but its replay has 3"):
        run(on_replay_mismatch="fail")
    run(on_replay_mismatch="warn")


def variants():
    spark.sql(VARIANTS).write.parquet("variants")
    frame = spark.read.parquet("variants")
    rows = spark.readStream.schema(frame.schema).parquet("variants")
    run_query(rows, "streamed", "variant-checkpoint")
    writer = rows.writeStream.foreachBatch(tidegate.spark.foreach_batch("each", **OPTIONS))
    writer.option("checkpointLocation", "each-checkpoint").trigger(availableNow=True).start().awaitTermination()
    frame.select("id", "v").write.format("tidegate").mode("append").options(table="encoded", **OPTIONS).save()


def many_tasks():
    spark.range(0, 70, 1, 70).write.format("tidegate").mode("append").options(table="tasks", **OPTIONS).save()


FUNCTIONS = [stream, new_checkpoint, types, names, batch, replay, variants, many_tasks]
for step in STEPS:
    {function.__name__.replace("_", "-"): function for function in FUNCTIONS}[step]()
spark.stop()
