"""Each DataFrame method, followed by each kind of step. `dataframe_steps.jsonl` has Spark's results."""

import json
from pathlib import Path

from pyspark.errors import AnalysisException
from pyspark.sql import Window
from pyspark.sql import functions as F

RECORDED = Path(__file__).with_suffix(".jsonl")

TABLES = {
    "a": "(1, 'A', 10, 1.5D), (2, 'B', NULL, double('NaN')), (3, 'A', 30, NULL), (4, '', 10, 2D) t(id, k, n, x)",
    "b": "(1, 'one', 7), (3, 'A', 8), (5, 'five', 9) t(id, k, m)",
    "c": "(7, 'seven'), (9, 'nine') t(m, k)",
}

# The first column of each result has a unique name.
METHODS = """
a.alias('t').select('t.k', 't.*').toDF('p', 'q', 'r', 's', 'u')
a.select('K', (a.n + 1).alias('id'), a[0].alias('n'))
a.select(F.sum('n').alias('s'))
a.select(F.posexplode(F.array('id', 'n')), 'k')
a.select(F.explode(F.create_map('k', 'n')))
a.select(F.explode_outer(F.array('n')), 'id')
a.select('id', 'n').select(F.to_json(F.struct('*')).alias('j'), F.hash('*').alias('h'))
a.selectExpr('id + 1 AS next', 'next * 2 AS twice')
a[a.id > 1][['k', 'n']]
a.withColumn('id', -a.id)
a.withColumn('id', -a.id).filter(a.id > 2)
a.withColumn('k', F.transform(F.array('n'), lambda n: n + a.id)[0])
a.withColumn('s', F.sum('n').over(Window.orderBy(F.abs('id')).rangeBetween(-1, 0)))
a.withColumns({'n': a.id, 'id': a.n})
a.withColumnRenamed('id', 'ID')
a.withColumnsRenamed({'id': 'Key', 'k': 'my k'})
a.withColumnRenamed('n', '__END_AT').transform(lambda d: d.where(d.__END_AT.isNull()))
a.toDF('k', 'id', 'x', 'n')
a.drop('id', a.x, b.k)
a.drop('n').where('n = 10')
a.distinct().select('k').distinct()
a.select('k', F.length('k').alias('n')).dropDuplicates(['K'])
a.select('n').drop_duplicates()
a.orderBy('id').orderBy(F.desc('id')).limit(2)
a.sort(['n', 'id'], ascending=[False, True]).limit(2)
a.orderBy(F.expr('id % 2'), F.negative('id')).limit(3)
a.orderBy(-1).offset(1)
a.orderBy('id').limit(3).orderBy(a.n.desc_nulls_first()).limit(2)
a.sortWithinPartitions('n')
a.dropna()
a.dropna(how='all', subset=['x'])
a.na.drop(thresh=2, subset=['n', 'x'])
a.fillna(0)
a.na.fill({'n': -1.5})
a.replace({'A': 'Z'}, subset=['k'])
a.replace('', None)
a.replace([10, 2], 0)
a.na.replace(['A', 'B'], ['B', 'A'], 'k')
a.replace(float('nan'), None)
a.agg(F.countDistinct('*').alias('complete'))
a.agg({'n': 'max'})
a.groupBy('k').count()
a.groupBy('k').sum('n')
a.groupBy('k').min('n', 'id')
a.select('k', 'n').groupby(1).max()
a.groupBy('k').avg('n')
a.groupBy(F.lit(2).alias('two'), (a.id % 2).alias('id')).mean('n')
a.groupBy('k').agg(F.sum('n').alias('n')).where('n > 10')
a.groupBy('n').pivot('k', ['A', 'B']).sum('id')
a.cube('k', 'n').count()
a.rollup('k', 'n').count()
a.unpivot('k', ['id', 'n'], 'name', 'value')
a.drop('x').melt(['k'], None, 'name', 'value')
a.join(b, 'id')
a.join(b, ['id', 'k'], 'left')
a.join(b, 'id', 'right')
a.join(b, 'id', 'full')
a.join(b, 'id', 'semi')
a.join(b, 'id', 'left_anti')
a.join(b, 'id', 'left').select(b.id, a.k)
a.join(b, 'id', 'left').fillna('none')
a.join(b, a.id == b.id, 'right').drop(a.id, a.k)
a.join(b, a.id == b.id).withColumn('y', F.lit(1)).select(a.id, b.k)
a.join(b, a.id == b.id).filter(a.n > 0).join(c, b.m == c.m, 'left').select(a.id, a.k, b.k, c.k)
a.join(b, [a.id < b.id, a.k != b.k]).distinct().select(b['*'], a.n)
a.join(b, a.id == b.id).limit(9).groupBy(b.k).agg(F.max(a.k).alias('most'))
a.alias('l').join(a.alias('r'), F.expr('l.id + 1 = r.id')).drop('x').select('l.id', 'r.k')
a.join(a.groupBy('k').agg(F.max('id').alias('last')), 'k').select(a.id, 'last')
a.join(a, a.id == a.id).agg(F.count('*').alias('pairs'))
c.alias('l').join(b.alias('r'), 'm').select('r.*')
c.alias('l').join(b.alias('r'), 'm', 'full').select('l.*')
c.join(b.withColumnRenamed('m', 'M'), 'm', 'right').drop(c.k, c.m)
a.crossJoin(c)
a.select('id', 'k').union(c)
a.select('k').unionAll(a.select('k'))
c.unionByName(b.drop('id'))
c.unionByName(b, allowMissingColumns=True)
a.select('k').intersect(b.select('k'))
a.select('k').intersectAll(a.select('k'))
a.select('k').subtract(b.select('k'))
a.select('k').exceptAll(b.select('k'))
c.hint('broadcast').repartition(2).repartitionByRange('m').coalesce(1).cache().unpersist().persist()
c.withColumn('t', F.timestamp_seconds('m')).withWatermark('t', '1 second').drop('t')
""".strip().splitlines()

ACTIONS = """
[a.count(), a.isEmpty(), a.limit(0).isEmpty(), a.isStreaming]
[b.sort('m').first(), b.sort('m').head(), b.sort('m').head(2), b.sort('m').take(1), b.head(0)]
[a.join(b, 'id').dtypes, a.schema.fieldNames()]
[round(a.corr('id', 'n'), 9), round(a.stat.cov('id', 'n'), 9)]
[c.createOrReplaceTempView('named'), c.sparkSession.table('named').count()]
""".strip().splitlines()

# These repeat a name, or match by name. Spark rejects many of them.
NAMES = """
a.join(b, a.id == b.id).select('k')
a.join(b, 'id').where("k = 'A'")
a.join(b, 'id').select('n').where("k = 'A'")
a.join(b, 'id').select('n').orderBy('k')
a.join(b, 'id').select(a.k, 'n').select('n').where("k = 'A'")
a.join(b, 'id', 'left').drop('id').where('id = 2').select('n')
a.join(b, 'id').groupBy('k').count()
a.join(b, 'id').select(a.join(b, 'id').k)
a.join(b, 'id').withColumn('y', F.upper('k'))
a.join(b, 'id').withColumn('k', F.lit(1))
a.join(b, 'id').withColumn('k', F.lit(1)).select('k')
a.join(b, 'id').withColumnRenamed('k', 'y').select('y')
a.join(b, 'id').drop('k')
a.join(b, 'id').drop(F.col('k'))
a.join(b, 'id').dropDuplicates(['k']).select('id')
a.join(b, 'id').dropna(subset=['k'])
a.join(b, 'id').fillna('z', ['k']).select('id')
a.join(b, 'id').fillna({'k': 'z'}).select('id')
a.join(b, 'id').replace('A', 'Z', ['k']).select('id')
a.join(b, 'id').replace('A', 'Z').select('id')
a.join(b, 'id').join(b.select('k'), 'k').select('id')
a.join(b, 'id').unpivot('id', ['k'], 'name', 'value')
a.join(b, F.col('id') == 1)
a.join(b, F.col('id'))
a.join(b, a.id)
a.join(b, 'id').alias('t').select('t.k')
a.select('id', 'id').select('id')
a.select('id', 'ID').where('id = 1')
a.select('id', '*').distinct().groupBy('id').count()
a.select('id', 'id').join(c).select('id')
a.select('id', 'id').union(b.select('id', 'm')).select('id')
a.select('id', a.n.alias('id')).select('id')
a.select('id', a.id.alias('id')).select('id')
a.select('id', a.n.alias('ID')).select('id')
a.withColumns({'y': a.id, 'Y': a.n})
a.alias('t').withColumn('y', a.id).select('t.y')
a.alias('t').withColumn('n', a.id).select('t.n')
a.alias('t').fillna(0).select('t.n')
a.alias('t').groupBy('k').agg(F.max('n').alias('n')).select('t.n')
a.join(a, 'id').select(a.k)
a.join(a, 'id').select(a.id)
a.join(a, 'id').select(a['*'])
a.where('id > 1').join(a.where('n = 10'), 'id', 'left').select(a.k)
a.where('id > 1').join(a.where('n = 10'), 'id', 'left').select(a['*'])
a.where('id > 1').join(a.where('n = 10'), 'id', 'left').drop(a.k)
a.join(a, a.id < a.n).select(F.count('*').alias('p'))
a.join(a, a.id > a.id).select(F.count('*').alias('p'))
a.join(a, a.id == a.id).where(a.id == a.id).select(F.count('*').alias('p'))
a.alias('l').join(a.alias('r'), 'id').select(a.k)
a.alias('l').join(a.alias('r'), a.id == a.id).select(F.count('*').alias('p'))
a.join(b, 'id').join(a.select('id', F.col('k').alias('z')), 'id').select(a.k)
a.join(b, 'id').join(a, 'id').select(a.k)
viewed(a.join(b, 'id')).select('k')
viewed(a.join(b, 'id')).select('n')
viewed(a.join(b, 'id'))
c.unionByName(b)
b.unionByName(c)
a.join(b, 'id').unionByName(a.join(b, 'id'))
c.unionByName(a.join(b, 'id'), allowMissingColumns=True)
c.select('k', 'k').unionByName(c.select('k', 'k'))
c.unionByName(c.toDF('M', 'K').select('K', 'M'))
united("named_struct('p', 1, 'q', 2)", "named_struct('Q', 3, 'p', 4)")
united("named_struct('p', 1, 'q', 2)", "CAST(NULL AS STRUCT<q: INT, p: INT>)")
united("named_struct('p', 1, 'q', 2)", "named_struct('p', 3, 'r', 4)")
united("named_struct('p', 1)", "named_struct('p', 3, 'r', 4)")
united("named_struct('p', 1, 'q', 2)", "named_struct('r', 3, 'p', 4L)", allowMissingColumns=True)
united("named_struct('a b', 1, 'c:d', 2)", "named_struct('c:d', 3, 'a b', 4)")
united("named_struct('o', named_struct('p', 1, 'q', 2))", "named_struct('o', named_struct('q', 3, 'p', 4))")
united("array(named_struct('p', 1, 'q', 2))", "array(named_struct('q', 3, 'p', 4), NULL)")
united("array(array(named_struct('p', 1, 'q', 2)))", "array(array(named_struct('q', 3, 'p', 4)))")
united("array(named_struct('p', 1))", "array(named_struct('q', 3))", allowMissingColumns=True)
united("map(1, named_struct('p', 1, 'q', 2))", "map(1, named_struct('q', 3, 'p', 4))")
""".strip().splitlines()

# Each takes a DataFrame and the name of its first column.
NEXT_STEPS = {
    "withColumn": lambda frame, first: frame.withColumn("added", F.lit(1)),
    "select": lambda frame, first: frame.select(F.col(first).alias("only")),
    "filter": lambda frame, first: frame.filter(F.hash(first) > 0),
    "aggregate": lambda frame, first: frame.groupBy(first).agg(F.count("*").alias("total")),
    "sort": lambda frame, first: frame.orderBy(F.desc(first)).limit(1).select(first),
    "join": lambda frame, first: frame.join(frame.select(first).distinct(), first, "left_semi"),
    "union": lambda frame, first: frame.union(frame).distinct(),
}


def results(spark, is_complete=True):
    """Yields each case with its result. Unless `is_complete`, a method gets `withColumn` and one other step."""
    names = {name: spark.sql(f"SELECT * FROM VALUES {rows}") for name, rows in TABLES.items()}
    names |= {"F": F, "Window": Window}
    projection, *others = NEXT_STEPS
    for number, method in enumerate(METHODS):
        frame = eval(method, names)
        for step in NEXT_STEPS if is_complete else (projection, others[number % len(others)]):
            result = NEXT_STEPS[step](frame, frame.columns[0])
            yield f"{method}, then {step}", table(result)
    for action in ACTIONS:
        yield action, json.loads(json.dumps(eval(action, names)))
    yield from name_results(spark, names)


def name_results(spark, names):
    def viewed(frame):
        frame.createOrReplaceTempView("viewed")
        return spark.table("viewed")

    def united(first, second, **options):
        union = spark.sql(f"SELECT {first} AS v").unionByName(spark.sql(f"SELECT {second} AS v"), **options)
        # Spark's optimizer fails to push this projection into some unions.
        return union.repartition(1).select(F.to_json("v").alias("v"))

    for case in NAMES:
        try:
            yield case, table(eval(case, names | {"viewed": viewed, "united": united}))
        except AnalysisException:
            yield case, "fails"


def table(frame):
    return [frame.columns, sorted(str(list(row)) for row in frame.collect())]


def differences(found):
    recorded = dict(map(json.loads, RECORDED.read_text().splitlines()))
    return [f"{case}: expected {recorded[case]}, found {result}" for case, result in found if result != recorded[case]]
