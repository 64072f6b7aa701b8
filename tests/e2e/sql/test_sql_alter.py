"""Statements that change the key, the order or the retention of a table, and the spelling of its columns."""

import pyarrow.parquet
import pytest
from deltalake import DeltaTable


@pytest.mark.core
def test_a_table_gains_a_primary_key_once_its_rows_are_unique(any_cli):
    add = "ALTER TABLE shop.t ADD CONSTRAINT pk PRIMARY KEY (id)"
    any_cli.run("sql", "CREATE TABLE shop.t AS SELECT * FROM VALUES (1, 'a'), (1, 'b'), (2, 'c') v(Id, v)")
    assert "DUPLICATE_KEY" in any_cli.fails("sql", add)
    any_cli.run("sql", f"DELETE FROM shop.t WHERE v = 'b'; {add}; {add}")
    assert "DUPLICATE_KEY" in any_cli.fails("apply", "shop.t", any_cli.write("a.jsonl", [dict(Id=1, v="z")]))
    assert any_cli.json("sql", "SELECT * FROM shop.t ORDER BY id") == [dict(Id=1, v="a"), dict(Id=2, v="c")]
    assert len(any_cli.json("sql", "SELECT * FROM shop.t VERSION AS OF 0")) == 3
    assert "DUPLICATE_KEY" in any_cli.fails("sql", "INSERT INTO shop.t VALUES (2, 'd')")
    assert "it has another one" in any_cli.run("sql", "ALTER TABLE shop.t ADD PRIMARY KEY (v)", code=None).stderr
    assert "has no effect" in any_cli.run("sql", "OPTIMIZE shop.t ZORDER BY v").stderr
    any_cli.run("verify", "shop.t", "--index")


def test_zorder_and_cluster_by_order_the_files(cli):
    def stored(column):
        (file,) = DeltaTable(cli.json("table", "describe", "t")["location"]).file_uris()
        return pyarrow.parquet.read_table(file)[column].to_pylist()

    cli.run("sql", "CREATE TABLE t AS SELECT id * 7 % 100 AS a, id * 13 % 100 AS b FROM range(100)")
    cli.run("sql", "OPTIMIZE t ZORDER BY (A)")
    assert stored("a") == list(range(100))
    cli.run("sql", "ALTER TABLE t CLUSTER BY (b); OPTIMIZE t FULL")
    assert stored("b") == list(range(100))
    assert "clusteringColumns" not in cli.run("sql", "ALTER TABLE t CLUSTER BY NONE; SHOW TBLPROPERTIES t").stdout


def test_vacuum_takes_another_retention(cli):
    cli.run("sql", "CREATE TABLE t AS SELECT 1 AS n; INSERT OVERWRITE t VALUES (2); INSERT OVERWRITE t VALUES (3)")
    assert "automatic maintenance" in cli.run("sql", "VACUUM t RETAIN 720 HOURS").stderr
    assert cli.json("sql", "SELECT * FROM t@v0") == [{"n": 1}]
    cli.run("sql", "SET spark.databricks.delta.retentionDurationCheck.enabled = false; VACUUM t RETAIN 0 HOURS")
    assert cli.json("sql", "VACUUM t RETAIN 720 HOURS; SELECT * FROM t") == [{"n": 3}]
    assert "EXPIRED" in cli.run("sql", "SELECT * FROM t@v0", code=None).stderr


def test_a_flow_keeps_the_spelling_of_its_table(cli):
    flow = """CREATE TEMP VIEW v AS SELECT id AS {0}, n AS {1} FROM STREAM t; CREATE OR REFRESH STREAMING TABLE s;
        CREATE FLOW f AS AUTO CDC INTO s FROM STREAM v KEYS (id) SEQUENCE BY n"""
    cli.run("sql", "CREATE TABLE t AS SELECT 1 AS id, 1 AS n;" + flow.format("Id", "N"))
    cli.run("sql", "INSERT INTO t VALUES (1, 2);" + flow.format("id", "n"))
    assert cli.rows("s") == [{"Id": 1, "N": 2}]
