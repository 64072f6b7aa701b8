"""Tables that Delta for Spark and Tidegate write in turn."""

import pytest
from history_samples import SPEC, draw_events, history_of
from session import start_spark
from support.sample_seed import SEED

# Each event closes its key's current version. Its copy without `merge_key` matches nothing, and opens the next one.
MERGE_EVENTS = """
MERGE INTO delta.`{path}` t
USING (SELECT id AS merge_key, * FROM events UNION ALL SELECT NULL, * FROM events) s
ON t.id = s.merge_key AND t.__END_AT IS NULL
WHEN MATCHED THEN UPDATE SET __END_AT = s.seq
WHEN NOT MATCHED AND s.merge_key IS NULL AND s.city IS DISTINCT FROM 'gone'
THEN INSERT (id, city, __START_AT, __END_AT) VALUES (s.id, s.city, s.seq, NULL)
"""
COLUMNS = "id BIGINT, city STRING, __START_AT BIGINT, __END_AT BIGINT"


@pytest.fixture(scope="module")
def spark():
    session = start_spark()
    yield session
    session.stop()


def test_a_history_of_spark_is_continued(spark, cli, tmp_path):
    earlier, others = draw_events(SEED, 500)
    old = tmp_path / "old"
    spark.sql(f"CREATE TABLE delta.`{old}` ({COLUMNS}) USING DELTA TBLPROPERTIES (delta.enableDeletionVectors = true)")
    for seq in sorted({event["seq"] for event in earlier}):
        values = ", ".join(f"({own['id']}, {own['city']!r}, {seq})" for own in earlier if own["seq"] == seq)
        spark.sql(f"CREATE OR REPLACE TEMP VIEW events (id, city, seq) AS VALUES {values.replace('None', 'NULL')}")
        spark.sql(MERGE_EVENTS.format(path=old))

    cli.write("later.jsonl", others)
    script = f"""
        CREATE STREAMING TABLE by_sql ({COLUMNS}, is_current BOOLEAN GENERATED ALWAYS AS (__END_AT IS NULL));
        CREATE FLOW moved AS INSERT INTO ONCE by_sql BY NAME SELECT * FROM delta.`{old}`;
        CREATE FLOW changes AS AUTO CDC ONCE INTO by_sql FROM STREAM read_files('later.jsonl') KEYS (id)
        APPLY AS DELETE WHEN city = 'gone' SEQUENCE BY seq COLUMNS * EXCEPT (seq) STORED AS SCD TYPE 2"""
    cli.run("sql", script)
    cli.create(SPEC | {"name": "by_spec"})
    cli.run("table", "seed", "by_spec", old)
    cli.apply("by_spec", others)

    expected = history_of(earlier + others)
    assert cli.rows("by_spec") == expected
    rows = spark.sql(f"SELECT * FROM delta.`{cli.location('by_sql')}` ORDER BY id, __START_AT").collect()
    assert [row.asDict() for row in rows] == [row | {"is_current": row["__END_AT"] is None} for row in expected]


def test_spark_computes_a_generated_column(spark, cli):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, n INT, twice BIGINT GENERATED ALWAYS AS (n * 2))")
    cli.run("sql", "INSERT INTO t (id, n) VALUES (1, 1)")
    table = f"delta.`{cli.location('t')}`"
    spark.sql(f"UPDATE {table} SET n = 5")
    spark.sql(f"INSERT INTO {table} (id, n) VALUES (2, 2)")
    cli.run("sql", "INSERT INTO t (id, n) VALUES (3, 3)")
    assert [row["twice"] for row in cli.rows("t")] == [10, 4, 6]


GENERATED = {
    "day DATE": "CAST(at AS DATE)",
    "y BIGINT": "year(at)",
    "h INT": "hour(at)",
    "m STRING": "date_format(at, 'yyyy-MM')",
    "label STRING": "concat(date_format(at, 'yyyy-MM-dd-HH'), '\\\\')",
    "text STRING": "at",
    "midnight TIMESTAMP": "date_trunc('DAY', at)",
    "first TIMESTAMP": "date_trunc('MONTH', at)",
    "net DECIMAL(10,2)": "price * 0.85",
}
TIMES = ["1969-12-31 23:59:59.5", "2026-01-01 00:00:00", "2026-03-01 20:00:00.000001", "2026-03-02 02:00:00"]


@pytest.mark.parametrize("zone", ["UTC", "America/New_York", "Asia/Kolkata"])
@pytest.mark.parametrize("partitions", ["day", "y, m, h", "midnight"])
def test_spark_reads_and_writes_generated_columns_in_any_zone(spark, cli, zone, partitions):
    def insert(table, first):
        rows = ", ".join(f"({key}, TIMESTAMP '{at}Z', 9.99)" for key, at in enumerate(TIMES, first))
        return f"INSERT INTO {table} (id, at, price) VALUES {rows}"

    columns = ", ".join(f"{column} GENERATED ALWAYS AS ({sql})" for column, sql in GENERATED.items())
    cli.run(
        "sql", f"CREATE TABLE t (id INT, at TIMESTAMP, price DECIMAL(10,2), {columns}) PARTITIONED BY ({partitions})"
    )
    cli.run("sql", f"{insert('t', 0)}; {insert('t', 10)}")
    table = f"delta.`{cli.location('t')}`"
    spark.conf.set("spark.sql.session.timeZone", zone)
    for test in "< TIMESTAMP '2026-03-02 03:00:00Z'", ">= TIMESTAMP '2026-03-01 20:00:00Z'":
        query = f"SELECT id FROM {{}} WHERE at {test} ORDER BY id"
        assert [row.asDict() for row in spark.sql(query.format(table)).collect()] == cli.json("sql", query.format("t"))

    spark.sql(f"ALTER TABLE {table} SET TBLPROPERTIES (checked = 'yes')")
    spark.sql(f"OPTIMIZE {table}")
    spark.sql(insert(table, 20))
    groups = cli.json(
        "sql",
        "SELECT count(*) AS n FROM (SELECT * EXCEPT (id) FROM t) GROUP BY at, price, "
        + ", ".join(column.split()[0] for column in GENERATED),
    )
    assert groups == [{"n": 3}] * len(TIMES)
