"""DataFrame code that runs both in PySpark and as a pipeline file. `dataframe_results.json` has Spark's results."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

from pyspark.sql import Window
from pyspark.sql import functions as F
from pyspark.sql.types import ArrayType, IntegerType, StringType, StructField, StructType

PAYLOAD = StructType([StructField("userName", StringType()), StructField("Tags", ArrayType(IntegerType()))])


def cases(spark):
    people = spark.createDataFrame(
        [
            (1, "Ann Lee", "a", 1.5, Decimal("10.25"), date(2024, 1, 31), '{"userName": "x", "Tags": [1, 2]}'),
            (2, " bo ", "a", None, Decimal("3.10"), date(2023, 12, 5), '{"userName": "y", "Tags": []}'),
            (3, None, "b", -0.25, None, None, None),
        ],
        "Id INT, fullName STRING, team STRING, score DOUBLE, price DECIMAL(6, 2), day DATE, body STRING",
    ).withColumn("seen", F.lit(datetime(2024, 5, 1, 8, 30, 15, tzinfo=UTC)))
    teams = spark.createDataFrame([("a", "Red"), ("c", "Blue")], ["TEAM", "colour"])
    few = people.select("Id", "team", "score")
    parsed = people.select("Id", F.from_json("body", PAYLOAD).alias("v"))
    id, name = F.col("id"), F.col("fullName")

    def values(*columns):
        return people.select("Id", *(column.alias(f"c{n}") for n, column in enumerate(columns)))

    return {
        "replace a column in any case": lambda: few.withColumn("ID", id + 1).withColumn("Twice", id * 2),
        "drop and rename": lambda: (
            few.drop("SCORE", "missing").withColumnRenamed("id", "Key").withColumnRenamed("x", "y")
        ),
        "filter after projection": lambda: few.withColumn("Id", id * 10).filter(id > 10).where("team <> 'c'"),
        "filter after limit": lambda: few.orderBy(id.desc()).limit(2).where(id < 3),
        "select expressions": lambda: few.selectExpr("*", "id / 2 AS Half", "CAST(id AS STRING) text"),
        "names with spaces": lambda: few.withColumnRenamed("team", "my team").withColumn("a b", F.col("my team")),
        "struct star": lambda: parsed.select("Id", "v.*"),
        "struct fields": lambda: parsed.select(F.col("v.userName"), parsed.v.Tags.alias("t")).where("userName > 'x'"),
        "explode": lambda: parsed.withColumn("tag", F.explode("v.Tags")).drop("v"),
        "join by name": lambda: few.join(teams, "team", "full"),
        "join by condition": lambda: few.join(teams, few.team == teams.TEAM, "left").drop(teams.TEAM),
        "join aliases": lambda: (
            few.alias("p").join(teams.alias("t"), F.col("p.team") == F.col("t.team")).select("p.*", "t.colour")
        ),
        "join, then add": lambda: (
            few.join(F.broadcast(teams), ["team"]).withColumn("n", F.length("colour")).where("n = 3")
        ),
        "anti join": lambda: few.join(teams, "team", "left_anti"),
        "union by name": lambda: few.unionByName(teams, allowMissingColumns=True),
        "aggregate": lambda: people.groupBy("team").agg(F.count("*").alias("Rows"), F.sum("price").alias("total")),
        "count and filter": lambda: few.groupBy("team").count().filter(F.col("count") > 1),
        "window": lambda: few.withColumn(
            "n", F.row_number().over(Window.partitionBy("team").orderBy(id.desc()))
        ).filter("n = 1"),
        "duplicates": lambda: few.select("team").distinct().union(few.dropDuplicates(["team"]).select("team")),
        "fill": lambda: people.select("Id", "fullName", "score").na.fill(0).fillna("none").fillna({"id": 1.5}),
        "drop nulls": lambda: few.dropna(subset=["score"]),
        "precedence": lambda: values(
            (id > 1) == (id > 2), ~(id == 1) & name.isNotNull(), (id > 1).isNull(), -(0 - id), 2 - (id - 1)
        ),
        "literals": lambda: values(
            F.col("price") * 0.1, F.lit(1.0).cast("string"), F.lit("it's \\ `x`"), F.lit(None).cast("int")
        ),
        "conditions": lambda: values(
            F.when(id == 1, "one").when(id.isin(2, 5), "two").otherwise(name),
            id.between(2, 3),
            name.eqNullSafe(None),
            F.coalesce(name, F.lit("-")),
            name.like("A%"),
            name.contains("o"),
            name.startswith("A"),
        ),
        "text": lambda: values(
            F.concat(name, F.lit("!")),
            F.concat_ws("|", id, name, "day"),
            F.trim(name),
            F.initcap(name),
            F.substring(name, 2, 3),
            F.split(name, " ").getItem(0),
            F.regexp_replace(name, r"\s+", "_"),
            F.regexp_extract(name, r"(\w+) (\w+)", 2),
            F.lpad(id.cast("string"), 3, "0"),
        ),
        "hashes": lambda: values(
            F.sha2(F.concat_ws("||", id, "seen"), 256),
            F.md5(name),
            F.hash(id, name),
            F.xxhash64(name),
            F.to_json(F.struct("Id", name.alias("fullName"))),
        ),
        "time": lambda: values(
            F.date_format("seen", "yyyy-MM-dd HH:mm"),
            F.to_date(F.lit("05/03/2024"), "dd/MM/yyyy"),
            F.to_timestamp(F.lit("2024-03-05 01:02:03")).cast("string"),
            F.datediff(F.lit("2024-03-01"), "day"),
            F.date_add("day", 1),
            F.add_months("day", 1),
            F.year("day"),
            F.dayofweek("day"),
            F.unix_timestamp("seen"),
            F.from_unixtime(id),
            F.to_date("seen"),
        ),
        "numbers": lambda: values(
            F.round("score", 1),
            F.col("price") / 3,
            id % 2,
            F.abs("score"),
            F.greatest(id, F.lit(2)),
            F.get_json_object("body", "$.userName"),
        ),
    }


def results(spark):
    """The columns and sorted rows of each case, as text."""
    found = {}
    for case, build in cases(spark).items():
        frame = build()
        rows = sorted(json.dumps(list(row), default=str) for row in frame.collect())
        found[case] = dict(columns=frame.columns, rows=rows)
    return found
