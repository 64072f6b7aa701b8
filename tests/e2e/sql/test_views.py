"""How materialized views are refreshed, what they record, and what becomes of their state."""

import json
import tarfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import pytest

TABLE = """CREATE TABLE t (id INT PRIMARY KEY, owner STRING, n INT);
INSERT INTO t VALUES (1, 'ann', 10), (2, 'bob', 20), (3, 'bob', 30), (4, NULL, 40);"""
TOTALS = "CREATE MATERIALIZED VIEW v AS SELECT owner, sum(n) AS n FROM t GROUP BY owner;"
REFRESH = "REFRESH MATERIALIZED VIEW v"
INCREMENTAL = "v was refreshed incrementally"


def sql(cli, script, *options):
    done = cli.run("sql", script, *options)
    return done.stdout + done.stderr


def rows(cli, query="SELECT * FROM v"):
    return Counter(tuple(row.values()) for row in cli.json("sql", query))


def state_logs(cli):
    return [
        path for path in (cli.cwd / "data/lake").rglob("_delta_log/" + "0" * 20 + ".json") if "_view_state" in str(path)
    ]


def lineage(cli, table):
    commit = max(Path(cli.location(table), "_delta_log").glob("0*.json"))
    domains = [json.loads(line).get("domainMetadata", {}) for line in commit.read_text().splitlines()]
    stored = next(domain["configuration"] for domain in domains if domain.get("domain") == "tidegate.lineage")
    return {table["name"]: (table["version"], table["key_columns"]) for table in json.loads(stored)["inputs"]}


def test_a_failed_definition_and_an_unused_variable_change_nothing(cli):
    sql(cli, TABLE + TOTALS)
    cli.fails("sql", "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT owner, bigint(owner) AS n FROM t")
    assert INCREMENTAL in sql(cli, f"DECLARE VARIABLE x INT DEFAULT 1; DELETE FROM t WHERE id > x; {REFRESH}")
    assert rows(cli) == {("ann", 10): 1}
    script = "DECLARE VARIABLE x INT DEFAULT 1; CREATE MATERIALIZED VIEW w AS SELECT id + session.x AS n FROM t"
    assert "variables" in sql(cli, script)


def test_lookups_by_a_key_prefix_and_changes_beyond_memory(cli):
    query = "SELECT owner, count(*) c, sum(line + t.n) n FROM t JOIN lines ON t.id = lines.id GROUP BY owner"
    oracle = duckdb.connect()
    load = """CREATE TABLE lines (id BIGINT, line BIGINT, PRIMARY KEY (id, line));
    INSERT INTO lines SELECT floor(n / 3), n FROM range(280000) r(n);"""
    oracle.execute(TABLE + load)
    sql(cli, f"{TABLE} {load} OPTIMIZE lines FULL; CREATE MATERIALIZED VIEW v REFRESH POLICY INCREMENTAL AS {query}")
    # The lines of key 43690 span two row groups.
    for change, method in [
        ("INSERT INTO t VALUES (43690, 'cy', 1), (93333, 'cy', 2);", INCREMENTAL),
        ("DELETE FROM lines WHERE line > 4;", "memory limit"),
    ]:
        sql(cli, change)
        assert method in sql(cli, REFRESH, "--memory", "32MiB")
        assert rows(cli) == Counter(oracle.execute(change + query).fetchall())


@pytest.mark.core
def test_lineage_names_versions_and_the_columns_that_carry_keys(cli):
    sql(cli, f"{TABLE} CREATE TABLE notes AS SELECT 1 AS author, 't' AS text; CREATE VIEW p AS SELECT * FROM t")
    sql(cli, "CREATE MATERIALIZED VIEW v AS SELECT author, id + 1 AS id FROM notes JOIN p ON author = p.id")
    assert lineage(cli, "v") == {"_views.p": (0, {}), "notes": (0, {}), "t": (1, {"id": ["author"]})}
    sql(cli, "CREATE TABLE copy AS SELECT author AS Who, count(*) n FROM v GROUP BY author")
    assert lineage(cli, "copy") == {"v": (0, {"author": ["Who"]})}
    sql(cli, "INSERT INTO copy SELECT id, n FROM t")
    sql(cli, "MERGE INTO copy USING notes ON who = author WHEN MATCHED THEN UPDATE SET n = 0")
    assert lineage(cli, "copy") == {"v": (0, {"author": ["Who"]}), "t": (1, {"id": ["Who"]}), "notes": (0, {})}
    sql(cli, "CREATE OR REPLACE VIEW p AS SELECT * FROM t WHERE id > 1; " + REFRESH)
    assert rows(cli) == {}


def test_state_is_private_and_goes_with_its_view_or_an_erasure(cli):
    sql(cli, f"{TABLE} CREATE MATERIALIZED VIEW v AS SELECT count(DISTINCT owner) n FROM t")
    assert len(state_logs(cli)) == 2
    assert [table["name"] for table in cli.json("table", "list")] == ["t", "v"]
    assert [table["table"] for table in cli.json("erase", "t", "--key", 1)["downstream"]] == ["v"]
    assert state_logs(cli) == []
    assert rows(cli) == {(1,): 1}
    cli.run("table", "drop", "v", "--yes")
    cli.fails("sql", "CREATE MATERIALIZED VIEW v AS SELECT int(max(owner)) n FROM t")
    assert state_logs(cli) == []


def test_concurrent_refreshes_on_two_nodes_count_each_change_once(start_cluster):
    nodes = start_cluster().nodes
    sql(nodes[0], TABLE + TOTALS)

    def insert(key):
        sql(nodes[key % 2], f"INSERT INTO t VALUES ({key}, 'cy', 1); {REFRESH}")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(insert, range(10, 18)))
    assert rows(nodes[0], "SELECT n FROM v WHERE owner = 'cy'") == {(8,): 1}
    assert not any("COMMIT_CONFLICT" in node.log.read_text() for node in nodes)


@pytest.mark.core
def test_a_view_without_lineage_keeps_its_rows_and_becomes_incremental(cli):
    """The archive has `TABLE` and `TOTALS`, from a build that recorded no lineage. Never regenerate it."""
    with tarfile.open(Path(__file__).parents[1] / "released/views/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    output = sql(cli, f"DELETE FROM t WHERE id = 1; {REFRESH}")
    assert "0 inserted, 0 updated, 1 deleted" in output and "no recorded input versions" in output
    assert INCREMENTAL in sql(cli, f"DELETE FROM t WHERE id = 2; {REFRESH}")
    assert rows(cli) == {("bob", 30): 1, (None, 40): 1}
