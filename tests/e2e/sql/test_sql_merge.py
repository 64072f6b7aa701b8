"""MERGE against the results recorded from Delta for Spark, and DML together with batches."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pytest
from merge_cases import CASES, COLUMNS, RECORDED
from pyarrow import flight

# What our message says for each of Spark's error classes.
ERRORS = {
    "DELTA_MULTIPLE_SOURCE_ROW_MATCHING_TARGET_ROW_IN_MERGE": "multiple source rows",
    "DELTA_MERGE_UNRESOLVED_EXPRESSION": "unknown column",
    "DELTA_CAST_OVERFLOW_IN_TABLE_WRITE": "cannot be converted",
    "NON_LAST_MATCHED_CLAUSE_OMIT_CONDITION": "unreachable",
    "AMBIGUOUS_REFERENCE": "Ambiguous",
}
# Databricks Runtime 16 counts only the matches that a clause applies to. These cases fail in Delta for Spark.
UNTOUCHED = [[1, "a", 10], [3, "c", None]]
RUNTIME_16 = {
    "multiple_one_applies": ([[2, "y", 2]], 1, 0, 0),
    "multiple_one_applies_and_insert": ([[2, "y", 2], [4, "D", 40]], 1, 0, 1),
    "multiple_none_applies": ([[2, "b", 20]], 0, 0, 0),
    "multiple_by_source_only": ([[2, "b", 20]], 0, 2, 0),
}
SEQUENCED = {
    "name": "t",
    "schema": [{"name": "id", "type": "long"}, {"name": "v", "type": "string"}, {"name": "seq", "type": "long"}],
    "keys": ["id"],
    "sequence_by": "seq",
    "except_column_list": ["seq"],
}


def connect(node):
    client = flight.connect(f"grpc://127.0.0.1:{node.port}")
    return lambda sql, **more: client.do_get(flight.Ticket(json.dumps({"sql": sql} | more))).read_all().to_pylist()


@pytest.mark.parametrize("key", ["", ", PRIMARY KEY (id)"], ids=["keyless", "keyed"])
@pytest.mark.sampled(2)
def test_merge_agrees_with_delta_for_spark(serve, key):
    sql, recorded = connect(serve()), json.loads(RECORDED.read_text())
    assert recorded.keys() == CASES.keys()
    for name, (rows, *counts) in RUNTIME_16.items():
        columns = [f"num_{kind}_rows" for kind in ("affected", "updated", "deleted", "inserted")]
        recorded[name] = {
            "counts": dict(zip(columns, [sum(counts), *counts], strict=True)),
            "rows": sorted(rows + ([] if counts[1] else UNTOUCHED)),
        }
    for number, (name, case) in enumerate(CASES.items()):
        if key and not case.unique:
            continue
        expected, merge = recorded[name], f"{case.view()}; {case.statement(name)}"
        fill = f"INSERT INTO {name} VALUES {case.target}" if case.target else ""
        feed = "TBLPROPERTIES (delta.enableChangeDataFeed = true)" if number % 2 else ""
        sql(f"CREATE TABLE {name} ({COLUMNS}{key}) {feed}; {fill}")
        if "error" in expected:
            with pytest.raises(pyarrow.ArrowException, match=ERRORS[expected["error"]]):
                sql(merge)
            assert len(sql(f"DESCRIBE HISTORY {name}")) == 2, name
            continue
        assert sql(merge)[0] == expected["counts"] | {"version": 2 if fill else 1}, name
        assert [list(row.values()) for row in sql(f"SELECT * FROM {name} ORDER BY id, v, n")] == expected["rows"], name
        replayed = Counter()
        for row in sql(f"SELECT * FROM table_changes('{name}', 0)"):
            replayed[row["id"], row["v"], row["n"]] += (
                1 if row["_change_type"] in ("insert", "update_postimage") else -1
            )
        assert replayed == Counter(map(tuple, expected["rows"])), name


def test_a_violated_constraint_changes_nothing(cli, other_readers):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, v STRING NOT NULL); INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    for statement, code in [
        ("INSERT INTO t VALUES (3, 'c'), (1, 'x')", "DUPLICATE_KEY"),
        ("INSERT INTO t VALUES (3, 'c'), (3, 'c')", "DUPLICATE_KEY"),
        ("UPDATE t SET id = 1", "DUPLICATE_KEY"),
        ("UPDATE t SET id = 3", "DUPLICATE_KEY"),
        ("INSERT OVERWRITE t VALUES (1, 'a'), (1, 'b')", "DUPLICATE_KEY"),
        ("INSERT INTO t (v) VALUES ('c')", "NULL_KEY"),
        ("UPDATE t SET v = nullif(v, 'b')", "INVALID_VALUE"),
        ("CREATE TABLE u AS SELECT cast(v AS INT) FROM t", "INVALID_VALUE"),
    ]:
        assert code in cli.fails("sql", statement), statement
    assert [(table["name"], table["version"]) for table in cli.json("table", "list")] == [("t", 1)]
    cli.run("sql", "UPDATE t SET v = 'z' WHERE id = 2")
    for rows in other_readers(cli.location("t")).values():
        assert sorted(row["v"] for row in rows) == ["a", "z"]


@pytest.mark.core
def test_dml_on_a_sequenced_table(cli):
    def events(value, sequence, ids):
        return cli.apply("t", [{"id": n, "v": value, "seq": sequence} for n in ids])

    cli.create(SEQUENCED)
    events("source", 10, [1, 2])
    cli.run("sql", "UPDATE t SET v = 'fixed' WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 'new')")
    assert "FOREIGN_DUPLICATE" in cli.fails("sql", "INSERT INTO t VALUES (2, 'back')")
    events("source", 10, [1])
    assert events("late", 5, [1, 2, 3])["watermark"] == 10
    assert cli.rows("t") == [{"id": 1, "v": "fixed"}, {"id": 3, "v": "late"}]
    events("later", 11, [1, 2])
    assert [row["v"] for row in cli.rows("t")] == ["later", "later", "late"]
    cli.run("verify", "t", "--index")


def test_dml_is_serialized_with_batches_and_retried_once(serve):
    node = serve()
    sql = connect(node)
    node.create(SEQUENCED)
    count = """MERGE INTO t USING (SELECT 0 AS id, coalesce(max(int(v)), 0) + 1 AS v FROM t WHERE id = 0) s
        ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"""
    with ThreadPoolExecutor(4) as pool:
        merges = [pool.submit(sql, count, id=str(n % 8)) for n in range(16)]
        for n in range(1, 5):
            node.apply("t", [{"id": n, "v": "1", "seq": 1}])
    assert len({merge.result()[0]["version"] for merge in merges}) == 8
    assert [row["v"] for row in node.rows("t")] == ["8", "1", "1", "1", "1"]


def test_edits_beyond_their_share_of_memory(cli):
    script = """CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT); INSERT INTO t SELECT id, id FROM range(40000);
        UPDATE t SET id = id + 20000; SELECT count(*) n, min(id - n) low, max(id - n) high FROM t"""
    assert cli.json("sql", script, "--memory", "4MiB") == [{"n": 40000, "low": 20000, "high": 20000}]
    assert "DUPLICATE_KEY" in cli.fails(
        "sql", "INSERT INTO t SELECT -(id % 39999), 0 FROM range(40000)", "--memory", "4MiB"
    )
    cli.run("verify", "t", "--index")


def test_vacuum_follows_the_retention_of_the_table(cli):
    cli.run("sql", "CREATE TABLE t TBLPROPERTIES (tidegate.maintenance = manual) AS SELECT 1 n; UPDATE t SET n = 2")
    assert "deletedFileRetentionDuration" in cli.fails("sql", "VACUUM t RETAIN 0 HOURS", code=2)
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES (delta.deletedFileRetentionDuration = 'interval 0 hours', a = 1)")
    assert {"key": "a", "value": "1"} in cli.json("sql", "SHOW TBLPROPERTIES t")
    assert any(row["path"].endswith(".parquet") for row in cli.json("sql", "VACUUM t DRY RUN"))
    assert cli.json("sql", "SELECT * FROM t@v0; VACUUM t RETAIN 0 HOURS") == [{"n": 1}]
    assert "EXPIRED" in cli.fails("sql", "SELECT * FROM t@v0")


def test_updates_through_every_node_of_a_cluster_are_serialized(start_cluster):
    nodes = start_cluster().nodes
    nodes[0].run("sql", "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0)")
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda node: node.run("sql", "UPDATE t SET n = n + 1 WHERE id = 1;" * 3), nodes))
    assert [node.json("sql", "SELECT n FROM t") for node in nodes] == [[{"n": 9}]] * 3
