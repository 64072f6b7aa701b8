"""`python -m tidegate.pipelines` runs Databricks pipeline files."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import tidegate

HERE = Path(__file__).parent


@pytest.fixture
def pipeline(cli):
    def run(*arguments, code=0):
        paths = f"{Path(tidegate.__file__).parents[1]}:{HERE}"
        env = cli.env | {"PYTHONPATH": paths, "TIDEGATE_BINARY": cli.binary}
        command = [sys.executable, "-m", "tidegate.pipelines", *arguments]
        done = subprocess.run(command, cwd=cli.cwd, env=env, capture_output=True, text=True)
        assert done.returncode == code, done.stderr
        return done

    return run


def rows(cli, query):
    return [tuple(row.values()) for row in cli.json("sql", query)]


def test_dataframes_give_the_results_of_pyspark(cli, pipeline):
    script = "import json, dlt, dataframe_cases\nprint(json.dumps(dataframe_cases.results(spark)))\n"
    cli.write("cases.py", script + "dlt.view(lambda: spark.range(1), name='v')\n")
    assert json.loads(pipeline("cases.py").stdout) == json.loads((HERE / "dataframe_results.json").read_text())


@pytest.mark.parametrize("is_complete", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_every_method_gives_the_result_of_pyspark_before_another_step(cli, pipeline, is_complete):
    script = f"""
import json, dlt, dataframe_steps as steps
print(json.dumps(steps.differences(steps.results(spark, {is_complete}))))
dlt.view(lambda: spark.range(1), name="v")
"""
    cli.write("cases.py", script)
    done = pipeline("cases.py")
    assert json.loads(done.stdout) == [] and "warning" not in done.stderr


QUANTILES = """
import dlt

df = spark.createDataFrame([(1,), (2,), (3,), (None,)], "n int")
print(df.stat.approxQuantile(["n"], [0, 0.5, 1], 0), df.approxQuantile("n", [0.5], 0))
dlt.view(lambda: df, name="v")
"""


def test_quantiles_ignore_nulls(cli, pipeline):
    cli.write("p.py", QUANTILES)
    assert pipeline("p.py").stdout == "[[1.0, 2.0, 3.0]] [2.0]\n"


SETTINGS = """
import dlt

spark.conf.set("spark.databricks.delta.properties.defaults.enableChangeDataFeed", True)

@dlt.table(spark_conf={"spark.sql.ansi.enabled": "false"})
def parsed():
    return dlt.read_stream("raw").selectExpr("id", "CAST(name AS INT) AS n", "size")

@dlt.table
def raw():
    files = spark.readStream.schema("Id INT, Name STRING").option("header", True).csv("in")
    for name in files.columns:
        files = files.withColumnRenamed(name, name.lower())
    return files.selectExpr("*", "size(CAST(NULL AS ARRAY<INT>)) AS size")
"""


def test_settings_hold_for_the_pipeline_or_for_one_dataset(cli, pipeline):
    cli.write("p.py", SETTINGS)
    cli.write("in/1.csv", "ID,Full Name\n1,12.7\n")
    assert "warning" not in pipeline("p.py", "--conf", "tidegate.fileRules=spark").stderr
    assert cli.rows("raw") == [{"id": 1, "name": "12.7", "size": None}]
    assert cli.rows("parsed") == [{"id": 1, "n": 12, "size": None}]
    cli.run("sql", "UPDATE parsed SET n = 0")
    assert rows(cli, "SELECT n FROM table_changes('parsed', 0) WHERE _change_type = 'update_postimage'") == [(0,)]


SCOPED_SETTINGS = """
import dlt

def quoted():
    return spark.sql('SELECT "n" AS v FROM (SELECT 1 AS n)')

spark.conf.set("a note", "x")
spark.conf.set("template", "it's ${day}; -- /* \\\\")
spark.conf.set("spark.sql.shuffle.partitions", 8)
dlt.table(quoted, name="names", spark_conf={"spark.sql.ansi.doubleQuotedIdentifiers": True})
dlt.table(quoted, name="texts")
"""


def test_a_setting_of_one_dataset_does_not_reach_the_next(cli, pipeline):
    cli.write("p.py", SCOPED_SETTINGS)
    pipeline("p.py")
    assert (cli.rows("names"), cli.rows("texts")) == ([{"v": 1}], [{"v": "n"}])


def test_a_reset_holds_for_the_later_definitions_of_a_sql_file(cli, pipeline):
    key, query = "spark.sql.ansi.doubleQuotedIdentifiers", 'SELECT "n" AS v FROM (SELECT 1 AS n)'
    names, texts = (f"CREATE MATERIALIZED VIEW {name} AS {query}" for name in ("names", "texts"))
    cli.write("p.sql", f"SET {key} = true; {names}; RESET {key}; {texts}")
    pipeline("p.sql")
    assert (cli.rows("names"), cli.rows("texts")) == ([{"v": 1}], [{"v": "n"}])


@pytest.mark.parametrize(
    ("statement", "dataset_conf", "arguments"),
    [
        ("spark.conf.set('spark.sql.caseSensitive', True)", {}, []),
        ("SparkSession.builder.config('spark.sql.caseSensitive', 'true')", {}, []),
        ("", {"spark.sql.caseSensitive": "true"}, []),
        ("", {}, ["--conf", "spark.sql.caseSensitive=true"]),
    ],
)
def test_the_server_rejects_a_setting_from_any_source(cli, pipeline, statement, dataset_conf, arguments):
    definition = f"dlt.table(lambda: spark.range(1), name='t', spark_conf={dataset_conf})"
    cli.write("p.py", f"import dlt\nfrom pyspark.sql import SparkSession\n{statement}\n{definition}\n")
    printed = pipeline("p.py", *arguments, code=1).stderr
    assert "error[UNSUPPORTED]" in printed and "spark.sql.caseSensitive" in printed
    assert cli.json("table", "list") == []


REPEATED_NAMES = """
import dlt

a, b = spark.sql("SELECT 1 AS id, 2 AS n"), spark.sql("SELECT 3 AS id")
dlt.view(lambda: a.crossJoin(b), name="v")
"""


@pytest.mark.parametrize(
    ("definition", "message"),
    [
        ("dlt.table(lambda: spark.sql('SELECT id FROM v'), name='t')", "view v: expected unique column names"),
        ("dlt.create_auto_cdc_from_snapshot_flow('t', 'v', ['id'])", "view v: expected unique column names"),
        ("dlt.table(dlt.expect('e', 'id > 1')(lambda: dlt.read('v').select('n')), name='t')", "id is ambiguous"),
    ],
)
def test_sql_does_not_read_the_first_of_two_columns_with_one_name(cli, pipeline, definition, message):
    cli.write("p.py", REPEATED_NAMES + definition)
    assert message in pipeline("p.py", code=1).stderr


STREAMED_STRUCTS = """
import dlt

@dlt.table
def places():
    return dlt.read_stream("homes").unionByName(dlt.read_stream("shops"))
"""


def test_streams_are_united_by_the_names_of_their_fields(cli, pipeline):
    cli.run("sql", "CREATE TABLE homes AS SELECT named_struct('city', 'Goa', 'street', 'Elm') AS at")
    cli.run("sql", "CREATE TABLE shops AS SELECT named_struct('street', 'Oak', 'city', 'Agra') AS at")
    cli.write("p.py", STREAMED_STRUCTS)
    pipeline("p.py")
    assert rows(cli, "SELECT at.city, at.street FROM places ORDER BY 1") == [("Agra", "Oak"), ("Goa", "Elm")]


GOLD = """
import dlt

@dlt.table(comment="Customers by town")
def towns():
    return spark.sql("SELECT town, count(*) AS n FROM LIVE.customers WHERE __END_AT IS NULL GROUP BY town")
"""

SILVER = """
from pyspark import pipelines as dp
from pyspark.sql.functions import *

dp.create_streaming_table("customers", expect_all_or_drop={"not_three": "id <> 3"})
dp.create_auto_cdc_flow(
    "customers", "clean", [col("id")], struct("seq", "file"),
    apply_as_deletes=col("op") == "D", except_column_list=["op", "_rescued_data"], stored_as_scd_type=2,
)

@dp.expect_or_drop("has_id", col("id").isNotNull())
@dp.temporary_view
def clean():
    return spark.readStream.table("shop.raw").withColumn("town", upper("town"))

@dp.table(name="raw", table_properties={"quality": "bronze"})
def bronze():
    reader = spark.readStream.format("cloudFiles").option("cloudFiles.format", "json")
    files = reader.option("cloudFiles.inferColumnTypes", True).load(spark.conf.get("source"))
    return files.withColumn("n", lit(1)).withColumn("file", col("_metadata.file_name")).drop("n")
"""


@pytest.mark.core
def test_a_pipeline_in_several_files_runs_incrementally(cli, pipeline):
    def change(id, seq, town, op="U"):
        return dict(id=id, seq=seq, town=town, op=op)

    cli.write("code/a_gold.py", GOLD)
    cli.write("code/b_silver.py", SILVER)
    cli.write("in/1.json", [change(1, 1, "ely"), change(2, 1, "ely"), change(3, 1, "ely"), change(None, 1, "rye")])
    arguments = "code", "--conf", "source=in", "--schema", "shop"
    pipeline(*arguments)
    cli.write("in/2.json", [change(1, 2, "rye"), change(2, 2, None, "D"), change(4, 1, "rye")])
    pipeline(*arguments)
    assert rows(cli, "SELECT file, count(*) FROM shop.raw GROUP BY 1 ORDER BY 1") == [("1.json", 4), ("2.json", 3)]
    assert rows(cli, "SELECT id, town FROM shop.customers ORDER BY 1, 2") == [
        (1, "ELY"),
        (1, "RYE"),
        (2, "ELY"),
        (4, "RYE"),
    ]
    assert rows(cli, "SELECT * FROM shop.towns") == [("RYE", 2)]


FEED_AND_SNAPSHOTS = """
import dlt
from pyspark.sql.functions import expr

@dlt.view
def feed():
    return spark.readStream.option("readChangeFeed", "true").option("startingVersion", 0).table("stock")

dlt.create_streaming_table("copy")
dlt.apply_changes(target="copy", source="feed", keys=["id"], sequence_by="_commit_version",
                  apply_as_deletes=expr("_change_type = 'delete'"))

def next_snapshot(latest):
    later = [int(file.name[0]) for file in dbutils.fs.ls("exports") if int(file.name[0]) > (latest or 0)]
    return (spark.read.option("header", True).csv(f"exports/{later[0]}.csv"), later[0]) if later else None

dlt.create_streaming_table("prices", comment="From exports")
dlt.apply_changes_from_snapshot(target="prices", source=next_snapshot, keys=["sku"], stored_as_scd_type=2)

dlt.create_streaming_table("seeds")

@dlt.append_flow(target="seeds", once=True)
def seed():
    return spark.createDataFrame([(1, "a")], "id INT, name STRING")
"""


def test_change_feeds_snapshot_functions_and_append_flows(cli, pipeline):
    cli.run("sql", "CREATE TABLE stock (id INT PRIMARY KEY, n INT); INSERT INTO stock VALUES (1, 1), (2, 2)")
    cli.write("p.py", FEED_AND_SNAPSHOTS)
    cli.write("exports/1.csv", "sku,price\na,05\nb,7\n")
    pipeline("p.py")
    cli.run("sql", "DELETE FROM stock WHERE id = 2; UPDATE stock SET n = 9")
    cli.write("exports/3.csv", "sku,price\na,6\n")
    pipeline("p.py")
    assert rows(cli, "SELECT id, n FROM copy") == [(1, 9)]
    assert rows(cli, "SELECT * FROM prices ORDER BY 1, 2") == [("a", "05", 1, 3), ("a", "6", 3, None), ("b", "7", 1, 3)]
    assert rows(cli, "SELECT * FROM seeds") == [(1, "a")]


SEVERAL_STREAMS = """
import dlt
from pyspark.sql.functions import expr, lit

@dlt.view
def export():
    return spark.readStream.table("old")

@dlt.view
def moves():
    reader = spark.readStream.option("skipChangeCommits", True)
    moved = reader.table("moved").withColumn("n", lit(0))
    both = moved.selectExpr("source AS id", "'D' AS op", "seq").union(moved.selectExpr("target", "'I'", "seq"))
    named = both.alias("m").join(spark.table("names").alias("n"), expr("m.id = n.id"))
    return named.select("m.id", "name", "op", "seq")

dlt.create_streaming_table("t")
dlt.create_auto_cdc_flow("t", "export", ["id"], lit(0), name="backfill", once=True)
dlt.create_auto_cdc_flow(
    "t", "moves", ["id"], "seq", apply_as_deletes="op = 'D'", except_column_list=["op", "seq"], name="feed"
)
"""


def test_a_backfill_and_a_stream_that_is_read_twice(cli, pipeline):
    tables = """CREATE TABLE names AS SELECT * FROM VALUES (1, 'a'), (2, 'b'), (3, 'c') AS v(id, name);
        CREATE TABLE old AS SELECT * FROM names WHERE id < 3;
        CREATE TABLE moved AS SELECT 1 AS source, 3 AS target, 5 AS seq"""
    cli.run("sql", tables)
    cli.write("p.py", SEVERAL_STREAMS)
    pipeline("p.py")
    assert rows(cli, "SELECT * FROM t ORDER BY id") == [(2, "b"), (3, "c")]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("return spark.range(1).select(F.udf(len)('id'))", "UNSUPPORTED]: p.py line 5: udf is not supported"),
        ("return spark.range(1).withColumn('f', F.input_file_name())", "p.py line 3: "),
        ("return dlt.read('t')", "p.py line 5: datasets read each other in a cycle: t -> t"),
        ("return spark.range(1).crossJoin(spark.range(2)).select('id')", "p.py line 5: column id is ambiguous"),
        ("return spark.range(1).crossJoin(spark.range(2))", "table t: expected unique column names, found id"),
        ("return spark.range(1).unionByName(spark.sql('SELECT 1 id, 2 fee'))", "line 5: unionByName: expected fee"),
    ],
)
def test_what_cannot_be_translated_is_an_error_with_its_line(cli, pipeline, body, message):
    cli.write("p.py", f"import dlt\nfrom pyspark.sql import functions as F\n@dlt.table\ndef t():\n    {body}\n")
    assert message in pipeline("p.py", code=1).stderr
    assert cli.json("table", "list") == []


TIED = """
import dlt, warnings
warnings.simplefilter("ignore")

@dlt.view
def changes():
    return spark.readStream.json("in")

dlt.create_streaming_table("prices", table_properties={"tidegate.ties": "greatest_value"})
dlt.create_auto_cdc_flow("prices", "changes", ["id"], "day")
"""


def test_each_run_prints_the_warnings_until_they_are_acknowledged(cli, pipeline):
    cli.write("p.py", TIED + "# COMMAND ----------\n# MAGIC %run ./setup\n")
    cli.write("in/1.json", [dict(id=1, day=1, price=1), dict(id=1, day=1, price=2)])
    for _ in range(2):
        printed = pipeline("p.py").stderr
        assert printed.count("prices: warning[TIES]: column day: ") == 1
        assert "prices: updated, with warnings" in printed
        assert "warning: p.py: line 12: skipped a %run cell" in printed


MIXED = {
    "a.py": """
import dlt

spark.sql("USE SCHEMA gold")

@dlt.table
def people():
    return spark.read.table("silver.people").drop("op", "seq").where("op = 'U'")

spark.sql("USE SCHEMA silver")
dlt.create_auto_cdc_flow("silver.people", "clean", ["id"], "seq")
""",
    "b.py": """
spark.sql("USE bronze")
files = spark.readStream.table("raw")
spark.sql("USE CATALOG other")

@dlt.view
@dlt.expect_or_drop("named", "name IS NOT NULL")
def clean():
    return files.withColumnRenamed("name", "who")
""",
    "c.sql": """-- Databricks notebook source
CREATE MATERIALIZED VIEW total AS /* FROM total; */
WITH total AS (SELECT count(*) AS n FROM (SELECT 1) one, gold.people) SELECT * FROM total
-- COMMAND ----------
SET layer = bronze;
CREATE STREAMING TABLE ${layer}.raw AS SELECT * FROM STREAM read_files(:source);
USE SCHEMA silver;
CREATE STREAMING TABLE people (CONSTRAINT not_three EXPECT (id <> 3) ON VIOLATION DROP ROW);
""",
}


def test_sql_and_python_files_read_each_other_and_each_has_its_own_namespace(cli, pipeline):
    for name, text in MIXED.items():
        cli.write(f"code/{name}", text)
    changes = [(1, "a", "U"), (2, None, "U"), (3, "c", "U"), (4, "d", "I")]
    cli.write("in/1.json", [dict(id=id, name=name, op=op, seq=1) for id, name, op in changes])
    printed = pipeline("code", "--conf", f"source={cli.cwd}/in").stderr
    assert "warning: code/b.py: dlt is not defined in this file; using that of code/a.py" in printed
    assert [own["name"] for own in cli.json("table", "list")] == ["bronze.raw", "gold.people", "silver.people", "total"]
    assert rows(cli, "SELECT * FROM gold.people CROSS JOIN total") == [(1, "a", 1)]


LOOKUP = """
import dlt, time

# Long enough for a flow that was left running to take the new file.
time.sleep(float(spark.conf.get("wait")))

@dlt.table
def names():
    return spark.read.json("names")

@dlt.table
def facts():
    return spark.readStream.json("facts").join(dlt.read("names"), "id", "left")
"""


def test_a_local_flow_waits_for_the_datasets_that_it_reads(cli, pipeline):
    cli.write("p.py", LOOKUP)
    for id, wait in ((1, 0), (2, 2)):
        cli.write(f"names/{id}.json", [dict(id=id, name="a")])
        cli.write(f"facts/{id}.json", [dict(id=id)])
        pipeline("p.py", "--conf", f"wait={wait}")
    assert rows(cli, "SELECT * FROM facts ORDER BY id") == [(1, "a"), (2, "a")]


IDIOMS = """
import dlt
from pyspark.sql.functions import col, explode, from_json, lit, posexplode, split, sum, udf
from pyspark.sql.types import MapType, StringType, StructType

unused = udf(returnType=StringType())(len)
one = spark.sql("SELECT 1 AS n, named_struct('a', 2) AS s")
assert isinstance(one.schema["s"].dataType, StructType)
assert one.select(posexplode(split(lit("x"), ","))).columns == ["pos", "col"]
assert len(one.select(col("n") + 1, col("s")["a"]).columns) == 2

@dlt.table
def t():
    total = one.groupBy().agg(sum("n")).withColumnRenamed("sum(n)", "total")
    parts = one.select(explode(split(lit("7,x"), ","))).select(col("col").try_cast("int").alias("part"))
    value = from_json(lit('{"k": "v"}'), MapType(StringType(), StringType()))["k"]
    return parts.crossJoin(total).select("part", "total", value.alias("value"))
"""


def test_columns_without_an_alias_have_the_names_of_spark(cli, pipeline):
    cli.write("p.py", IDIOMS)
    pipeline("p.py")
    assert rows(cli, "SELECT * FROM t ORDER BY part") == [(None, 1, "v"), (7, 1, "v")]


SCORES = """
import json, dlt
from pyspark.sql import Window, functions as F

values = [(1, "a", 10), (2, "a", 40), (3, "b c", 30), (4, None, 20)]
t = spark.createDataFrame(values, "id INT, team STRING, n INT")
best = t.orderBy(F.desc("n"))
dlt.view(lambda: t, name="v")
"""


def check_frames(cli, pipeline, cases):
    printed = "".join(f"print(json.dumps([list(row) for row in {case}.collect()]))\n" for case in cases)
    cli.write("p.py", SCORES + printed)
    assert dict(zip(cases, map(json.loads, pipeline("p.py").stdout.splitlines()), strict=True)) == cases


def test_later_steps_keep_the_order_of_a_sort(cli, pipeline):
    cases = {
        "best.select('id')": [[2], [3], [4], [1]],
        "best.withColumn('n', -F.col('n')).where('id > 2').drop('team').limit(1)": [[3, -30]],
        "best.select('id').limit(3).select('id').limit(2).agg(F.sum('id'))": [[5]],
        "best.select(F.max('n'))": [[40]],
        "best.select('team').distinct().agg(F.count('*'))": [[3]],
        "best.select('id', F.row_number().over(Window.orderBy('id'))).limit(1)": [[2, 2]],
        "best.dropDuplicates(['team']).select('id').orderBy('id')": [[2], [3], [4]],
        "best.dropDuplicates(['team']).where('team = \"a\"').select('id')": [[2]],
        "best.select('id').limit(1).union(best.select('n').limit(1)).orderBy('id').select('id')": [[2], [40]],
        "best.select('id').limit(1).join(t, 'id').select('n')": [[40]],
        "t.withColumn('n', -F.col('n')).orderBy('n').select('id').limit(1)": [[2]],
        "t.select('id').orderBy(F.desc('n')).withColumn('k', F.lit(0)).limit(1)": [[2, 0]],
        "t.orderBy(F.asc_nulls_last('team'), F.desc('id')).select('n')": [[40], [10], [30], [20]],
        "t.groupBy('team').agg(F.sum('n').alias('s')).orderBy(F.desc('s')).select('team').limit(1)": [["a"]],
        "t.groupBy('team').agg(F.sum('n')).orderBy(F.sum('n').desc()).select('team').limit(1)": [["a"]],
        "t.select(F.explode(F.array('id', 'n')).alias('e')).orderBy(F.desc('e')).select('e').limit(2)": [[40], [30]],
    }
    check_frames(cli, pipeline, cases)


def test_a_pivot_filters_each_aggregate_of_an_expression(cli, pipeline):
    teams, odd = "t.groupBy().pivot('team', ['a', 'x'])", "t.groupBy((t.id % 2).alias('odd'))"
    cases = {
        f"{teams}.agg(F.round(F.avg('n'), 1))": [[25.0, None]],
        f"{teams}.agg(F.sum('n') / F.count('*'))": [[25.0, None]],
        f"{teams}.agg(F.max_by('id', 'n').alias('m'), F.countDistinct('n').alias('c')).select('a_m', 'a_c')": [[2, 2]],
        f"{teams}.agg({{'n': 'min'}}).select('a')": [[10]],
        "t.groupBy().pivot('team', ['b c']).agg(F.first('n', ignorenulls=True))": [[30]],
        f"{odd}.pivot('team').count().orderBy('odd')": [[0, 1, 1, None], [1, None, 1, 1]],
        f"{odd}.pivot('team').sum('n').fillna(0).orderBy('odd').select('null', '`b c`')": [[20, 0], [0, 30]],
    }
    check_frames(cli, pipeline, cases)


def test_the_name_of_a_table_qualifies_its_columns(cli, pipeline):
    cli.run("sql", "CREATE TABLE zoo.pets AS SELECT 1 id, 'Rex' name; CREATE TABLE owners AS SELECT 1 id, 'Ada' name")
    pets, owners = "spark.table('zoo.pets')", "spark.table('owners')"
    cases = {
        f"{pets}.where('pets.id = 1').select('Pets.name')": [["Rex"]],
        f"{pets}.join({owners}, 'id').select('pets.name')": [["Rex"]],
        f"{pets}.join({owners}.where('id > 0'), 'id').select('owners.name')": [["Ada"]],
        f"{pets}.join({owners}, F.col('pets.id') == F.col('owners.id')).select(F.upper('owners.name'))": [["ADA"]],
        f"{pets}.select(F.struct(F.lit(7).alias('id')).alias('pets')).select('pets.id')": [[7]],
    }
    check_frames(cli, pipeline, cases)


SHARED = """
import dlt

def rows():
    return spark.range(4)

dlt.expect_all_or_drop({"small": "id < 2"})(dlt.table(rows, name="good"))
dlt.table(dlt.expect_all_or_drop({"large": "id >= 2"})(rows), name="quarantine")
dlt.table(rows, name="every")
[row] = spark.sql("SELECT array(named_struct('n', map('k', 1))) AS a, TIMESTAMP '2026-01-01 10:00:00' AS t").collect()
print(row.a[0].n, row.t)
"""


def test_datasets_share_a_function_but_not_its_expectations(cli, pipeline):
    cli.write("shared.py", SHARED)
    assert pipeline("shared.py").stdout == "{'k': 1} 2026-01-01 10:00:00\n"
    found = [rows(cli, f"SELECT min(id), max(id) FROM {table}") for table in ("good", "quarantine", "every")]
    assert found == [[(0, 1)], [(2, 3)], [(0, 3)]]
