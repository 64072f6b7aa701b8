"""DuckDB rounds a filter's constant to the type in each file, so no file may keep a type that has gained fractions."""

import deltalake
import pyarrow as pa
import pytest
from filter_rig import connect_duckdb

# The narrow type, a value of it, the wide type, and a slightly greater value that only the wide type has.
REFINED = [
    ("INT", "7", "DOUBLE", "7.2"),
    ("INT", "7", "DECIMAL(12, 2)", "7.2"),
    ("DECIMAL(5, 1)", "7.0", "DECIMAL(6, 2)", "7.02"),
    ("FLOAT", "7", "DOUBLE", "7.00000001"),
    ("DATE", "DATE '2020-01-01'", "TIMESTAMP_NTZ", "TIMESTAMP '2020-01-01 05:00:00'"),
]


def found(cli, condition):
    return [
        key for (key,) in connect_duckdb(cli.location("t")).execute(f"SELECT id FROM t WHERE {condition}").fetchall()
    ]


def files(cli):
    paths = connect_duckdb(cli.location("t")).execute(f"SELECT filename FROM delta_scan('{cli.location('t')}')")
    return set(paths.fetchall())


@pytest.mark.core
def test_an_alter_that_adds_fractions_rewrites_the_files(cli):
    columns = ", ".join(f"c{at} {narrow}" for at, (narrow, *_) in enumerate(REFINED))
    row = ", ".join(value for _, value, *_ in REFINED)
    cli.run("sql", f"CREATE TABLE t (id INT PRIMARY KEY, {columns}); INSERT INTO t VALUES (1, {row}), (2, {row})")
    cli.run("sql", "DELETE FROM t WHERE id = 2")
    for at, (_, _, wide, bound) in enumerate(REFINED):
        cli.run("sql", f"ALTER TABLE t ALTER COLUMN c{at} TYPE {wide}")
        assert found(cli, f"c{at} < {bound}") == [1], wide
    assert cli.json("sql", "SELECT _change_type FROM table_changes('t', 2)") == [{"_change_type": "delete"}]
    rewritten = files(cli)
    cli.run("optimize", "t")
    assert files(cli) == rewritten
    cli.run("verify", "t", "--index")


def test_more_digits_need_no_rewrite(cli):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, n INT, d DECIMAL(3, 1)); INSERT INTO t VALUES (1, 7, 7)")
    before = files(cli)
    cli.run(
        "sql", "ALTER TABLE t ALTER COLUMN n TYPE BIGINT; ALTER TABLE t ALTER COLUMN d TYPE DECIMAL(9, 1); OPTIMIZE t"
    )
    assert files(cli) == before
    assert found(cli, "n < 5000000000 AND d < 100000.5") == [1]


def test_widen_types_leaves_the_rewrite_to_compaction(cli):
    table = "CREATE TABLE t (id INT PRIMARY KEY, n INT) TBLPROPERTIES (tidegate.schema_evolution = widen_types)"
    cli.run("sql", f"{table}; INSERT INTO t VALUES (1, 7)")
    before = files(cli)
    cli.run("sql", "ALTER TABLE t ALTER COLUMN n TYPE DOUBLE")
    assert files(cli) == before
    cli.run("sql", "INSERT INTO t VALUES (2, 7.5)")
    assert found(cli, "n < 7.2") == [1]
    cli.run("verify", "t", "--index")


def test_rows_that_another_engine_appended_do_not_prevent_a_widening(cli):
    schema = [{"name": "id", "type": "long"}, {"name": "n", "type": "integer"}]
    cli.create({"name": "t", "mode": "append", "schema": schema, "partition_by": ["id"]})
    cli.apply("t", [{"id": 1, "n": 7}])
    deltalake.write_deltalake(cli.location("t"), pa.table({"id": [2], "n": pa.array([9], pa.int32())}), mode="append")
    cli.run("sql", "ALTER TABLE t ALTER COLUMN n TYPE DOUBLE")
    assert found(cli, "n < 7.2") == [1]
    assert cli.json("sql", "SELECT n FROM t ORDER BY id") == [{"n": 7}, {"n": 9}]
