"""dbt projects against a node, a data directory and a running mirror."""

import hashlib
import json
import os
import re
import shutil
from decimal import Decimal
from itertools import permutations
from pathlib import Path

import pytest
import tidegate

NORTH, SOUTH = "O'Neil \\", '${name} "?" %s'
DESCRIPTION = 'Type: VIEW\nit\'s "${name}" \\'
ORDERS = """CREATE TABLE {0} (id INT PRIMARY KEY, region VARCHAR(9), amount INT);
    INSERT INTO {0} VALUES (1, 'north', 30), (2, 'south', 20), (3, 'south', 5)"""
PROJECT = Path(__file__).with_name("project")


@pytest.fixture
def lake(serve, dbt):
    with tidegate.connect(serve().endpoint) as connection:
        dbt.profile(endpoint=connection.endpoint)
        yield connection


@pytest.fixture
def postgres(repo, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/postgres")
    from postgres_server import Server

    server = Server(tmp_path)
    yield server
    server.close()


def rows(lake, relation, columns="*"):
    return sorted(lake.cursor().execute(f"SELECT {columns} FROM gold.{relation}"), key=repr)


@pytest.mark.core
def test_a_project_builds_and_follows_its_source(dbt, lake, eventually):
    shutil.copytree(PROJECT, dbt.directory, dirs_exist_ok=True)
    lake.sql(ORDERS.format("shop.orders"))
    printed = dbt.run("build")
    assert "PASS=8 WARN=0" in printed and "warning" not in printed.lower()
    assert re.findall(r"model gold\.(\w+) .*not incremental, because", printed) == ["dated"]
    assert dict(rows(lake, "revenue")) == {NORTH: 30, SOUTH: 25}

    lake.sql("DELETE FROM shop.orders WHERE id = 2; UPDATE shop.orders SET amount = 7 WHERE id = 3")
    eventually(lambda: dict(rows(lake, "revenue")) == {NORTH: 30, SOUTH: 7})
    version = lake.describe("gold.revenue").version
    dbt.run("build", "--select", "paid revenue ledger history", "--indirect-selection", "empty")
    assert lake.describe("gold.revenue").version == version
    assert rows(lake, "ledger") == [(1, 30), (2, 20), (3, 7)]
    assert rows(lake, "history", "id, amount, dbt_valid_to IS NULL, dbt_is_deleted") == [
        (1, 30, True, False),
        (2, 20, False, False),
        (2, 20, True, True),
        (3, 5, False, False),
        (3, 7, True, False),
    ]

    dbt.run("docs", "generate", "--no-compile")
    catalog = json.loads((dbt.directory / "target/catalog.json").read_text())
    assert list(catalog["sources"]["source.shop.shop.orders"]["columns"]) == ["id", "region", "amount"]
    for name, kind in {"paid": "view", "revenue": "materialized_view", "ledger": "table"}.items():
        node = catalog["nodes"][f"model.shop.{name}"]
        assert (node["metadata"]["type"], node["metadata"]["comment"]) == (kind, DESCRIPTION)
        assert list(node["columns"].values())[-1]["comment"] == DESCRIPTION


def test_a_project_builds_while_a_mirror_holds_the_directory(dbt, postgres, cli, eventually):
    from postgres_server import Database

    shutil.copytree(PROJECT, dbt.directory, dirs_exist_ok=True)
    dbt.profile(local=cli.env["TIDEGATE_LOCAL"])
    database = Database(postgres, "shop", cli)
    database.sql(ORDERS.format("orders"))
    database.admin("CREATE PUBLICATION tidegate_shop FOR ALL TABLES")
    database.pipeline()
    with database.running() as diagnostics:
        eventually(lambda: diagnostics() and "south" in cli.run("read", "shop.orders", code=None).stdout)
        dbt.run("build")
        dbt.run("run", "--select", "revenue", "--full-refresh")
        assert cli.json("table", "history", "gold.revenue")[0]["recompute_reason"] == "a full refresh was requested"
        database.sql("UPDATE orders SET region = 'north'")
        eventually(lambda: cli.json("read", "gold.revenue") == [{"manager": NORTH, "total": 55}])


def test_a_failed_run_keeps_the_previous_relation_of_any_kind(dbt, lake):
    types = {"view": "VIEW", "table": "MANAGED", "materialized_view": "MATERIALIZED_VIEW"}
    pairs = [*permutations(types, 2), *((kind, kind) for kind in types)]
    changes = {f"{old}_to_{new}": (old, new) for old, new in pairs}
    lake.sql("CREATE TABLE input AS SELECT 1 AS n, 'x' AS text")
    for name, (old, _) in changes.items():
        dbt.model(name, "select n from input", old)
    dbt.run("run")
    for name, (_, new) in changes.items():
        dbt.model(name, f"select n, cast({'missing' if new == 'view' else 'text'} as int) as m from input", new)
    assert "ERROR=9" in dbt.run("run", succeeds=False)
    assert {name: rows(lake, name) for name in changes} == dict.fromkeys(changes, [(1,)])

    for name, (_, new) in changes.items():
        dbt.model(name, "select n + 1 as n from input -- a comment", new)
    dbt.run("run")
    assert {name: rows(lake, name) for name in changes} == dict.fromkeys(changes, [(2,)])
    listing = "SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = 'gold'"
    assert dict(lake.cursor().execute(listing)) == {name: types[new] for name, (_, new) in changes.items()}


def test_incremental_strategies_commit_once(dbt, lake):
    lake.sql("CREATE TABLE input AS SELECT * FROM VALUES (1, 'a'), (2, 'b'), (3, NULL) AS v (id, part)")
    new = [(2, "b"), (4, "b"), (5, None)]
    cases = {
        "appended": ("append", {}, [(1, "a"), (2, "b"), (3, None)]),
        "merged": ("merge", {"unique_key": "id"}, [(1, "a"), (3, None)]),
        "groups": ("delete+insert", {"unique_key": "part"}, [(1, "a")]),
        "partitions": ("insert_overwrite", {"partition_by": "part"}, [(1, "a")]),
        "overwritten": ("insert_overwrite", {}, []),
    }
    for name, (strategy, config, _) in cases.items():
        dbt.model(name, "select * from input", "incremental", incremental_strategy=strategy, **config)
    dbt.run("run")
    lake.sql("INSERT OVERWRITE input VALUES (2, 'b'), (4, 'b'), (5, NULL)")
    dbt.run("run")
    dbt.run("run", "--empty")
    for name, (*_, kept) in cases.items():
        assert rows(lake, name) == sorted(kept + new), name
        assert lake.describe(f"gold.{name}").version == 1


def test_column_changes_and_a_rejected_location_lose_nothing(dbt, lake, tmp_path):
    def build(columns, **options):
        lake.sql(f"CREATE OR REPLACE TABLE input AS SELECT 1 AS id, {columns}")
        return dbt.run("build", **options)

    config = "{{ config(unique_key='id', strategy='check', check_cols=['n']) }}"
    dbt.write("snapshots/history.sql", "{% snapshot history %}" + config + "select * from input{% endsnapshot %}")
    dbt.model("appended", "select id, n from input", "incremental")
    dbt.model("synced", "select * from input", "incremental", unique_key="id", on_schema_change="sync_all_columns")
    dbt.model("moved", "select 1 as n", "view")
    build("1.5 AS n, 'a' AS v")
    build("1.25 AS n, 'b' AS V")
    assert rows(lake, "history", "n") == rows(lake, "appended", "n") == [(1.25,), (1.5,)]

    dbt.model("moved", "select 2 as n", "table", location_root=str(tmp_path / "outside"))
    printed = build("double(1.125) AS n", succeeds=False)
    assert "ERROR=4" in printed and "INVALID_LOCATION" in printed
    assert set(re.findall(r"(\w+)`: column n cannot hold", printed)) == {"appended", "history", "synced"}
    assert rows(lake, "history", "n") == rows(lake, "appended", "n") == [(1.25,), (1.5,)]
    assert (rows(lake, "synced"), rows(lake, "moved")) == ([(1, 1.25, "b")], [(1,)])


def test_a_column_takes_a_type_that_holds_its_old_and_new_values(dbt, lake):
    def build(value, **options):
        lake.sql(f"CREATE OR REPLACE TABLE input AS SELECT 1 AS id, {value} AS n")
        return dbt.run("build", **options)

    config = "{{ config(unique_key='id', strategy='check', check_cols=['n']) }}"
    dbt.write("snapshots/history.sql", "{% snapshot history %}" + config + "select * from input{% endsnapshot %}")
    dbt.model("appended", "select * from input", "incremental")
    dbt.model("synced", "select * from input", "incremental", on_schema_change="sync_all_columns")
    values = {"12345678.25": "DECIMAL(10, 2)", "1.2345": "DECIMAL(10, 4)", "2.5": "DECIMAL(2, 1)"}
    for value, data_type in values.items():
        assert "cannot hold" not in build(f"CAST({value} AS {data_type})")
    expected = {(Decimal(value),) for value in values}
    assert [set(rows(lake, name, "n")) for name in ["history", "appended", "synced"]] == [expected] * 3

    printed = build("'1.23456'", succeeds=False)
    assert set(re.findall(r"(\w+)`: column n cannot hold", printed)) == {"appended", "history", "synced"}
    assert [set(rows(lake, name, "n")) for name in ["history", "appended", "synced"]] == [expected] * 3


def test_a_new_value_is_stored_unchanged_or_fails_the_model(dbt, lake):
    # Each case has a stored value, a new one, and the text of what is then stored, or None if the model fails.
    cases = {
        "fraction": ("5L", "2.75D", None),
        "whole": ("5L", "3D", "3"),
        "nulls": ("array(1)", "CAST(NULL AS ARRAY<DOUBLE>)", "null"),
        "padded": ("1.25", "'1.5'", "1.50"),
        "postal": ("1", "'01234'", None),
        "iso": ("TIMESTAMP '2026-01-01'", "'2026-01-02T03:04:05Z'", "2026-01-02 03:04:05"),
        "time": ("DATE '2026-01-01'", "'2026-01-02 03:04:05'", None),
        "element": ("array(5L)", "array(2.75D)", None),
        "entry": ("map('a', 5L)", "map('a', 2.75D)", None),
        "field": ("named_struct('a', 5L, 'b', 1D)", "named_struct('b', 1L, 'a', 2.75D)", None),
        "renamed": ("named_struct('a', 1)", "named_struct('b', 2)", None),
        "reordered": ("named_struct('a', 1, 'b', 'x')", "named_struct('b', 'y', 'a', 2)", "{2, y}"),
    }
    for name, (stored, new, _) in cases.items():
        query = f"{{% if is_incremental() %}} select 2 id, {new} n {{% else %}} select 1 id, {stored} n {{% endif %}}"
        dbt.model(name, query, "incremental", unique_key="id")
    dbt.run("run")

    failed = set(re.findall(r"(\w+)`: column n cannot hold", dbt.run("run", succeeds=False)))
    found = {name: dict(rows(lake, name, "id, coalesce(string(n), 'null')")).get(2) for name in cases}
    assert found == {name: expected for name, (*_, expected) in cases.items()}
    assert failed == {name for name in cases if found[name] is None}


def test_a_documented_view_keeps_its_columns_by_name(dbt, lake):
    lake.sql("CREATE TABLE input AS SELECT 1 AS a, 2 AS b")
    dbt.write("models/schema.yml", {"models": [{"name": "staged", "columns": [{"name": "a", "description": "A"}]}]})
    dbt.model("staged", "select * from input -- a comment", "view", persist_docs={"columns": True})
    dbt.run("run")
    lake.sql("CREATE OR REPLACE TABLE input AS SELECT 3 AS c, 2 AS b, 1 AS a")
    assert rows(lake, "staged") == [(1, 2)]


def test_views_follow_their_inputs_without_a_running_node(dbt, cli):
    dbt.profile(local=cli.env["TIDEGATE_LOCAL"], binary=cli.binary)
    dbt.model("base", "select 1 as n", "table")
    dbt.model("total", "select sum(n) as n from {{ ref('base') }}", "materialized_view")
    dbt.model("report", "select n from {{ ref('total') }}", "table")
    dbt.run("run")
    dbt.model("base", "select 2 as n", "table")
    dbt.run("run", "--select", "base")
    assert cli.json("read", "gold.total") == [{"n": 2}]
    cli.run("sql", "INSERT INTO gold.base VALUES (3)")
    dbt.run("run", "--select", "report")
    assert cli.json("read", "gold.report") == [{"n": 5}]


def test_seeds_of_any_size_load_whole_or_not_at_all(dbt, cli):
    dbt.profile(local=cli.env["TIDEGATE_LOCAL"], binary=cli.binary, schema="Gold", database="main")
    dbt.write("dbt_project.yml", {"name": "shop", "profile": "shop", "seeds": {"+column_types": {"n": "int"}}})
    sizes = {"empty": 0, "small": 2, "large": 20_000}
    for last_line in ["", "x,,\n"]:
        for name, size in sizes.items():
            dbt.write(f"seeds/{name}.csv", "n,order,a note\n" + f"1,2.0,{NORTH}\n" * size + last_line)
        dbt.run("seed", succeeds=not last_line)
        for name, size in sizes.items():
            assert cli.json("sql", f"SELECT * FROM main.gold.{name}") == [{"n": 1, "order": 2, "a note": NORTH}] * size
        assert "dbt_tmp" not in cli.run("table", "list").stdout


def test_contracts_hooks_and_settings(dbt, lake):
    dbt.profile(endpoint=[lake.endpoint], settings={"spark.sql.ansi.enabled": False})
    lake.sql("CREATE TABLE input AS SELECT 1 AS id, 'x' AS n; CREATE TABLE gold.log (n INT)")
    columns = [
        {"name": "id", "data_type": "int", "constraints": [{"type": "not_null"}, {"type": "primary_key"}]},
        {"name": "n", "data_type": "integer", "constraints": [{"type": "check", "expression": "n > 0"}]},
    ]
    kinds = ["table", "materialized_view"]
    dbt.write("models/schema.yml", {"models": [{"name": kind, "columns": columns} for kind in kinds]})
    config = {
        "contract": {"enforced": True},
        "refresh": False,
        "sql_header": "create temporary view header as select * from input;",
        "post_hook": {
            "sql": "insert into {{ api.Relation.create(none, this.schema, 'log', 'managed') }} values (1)",
            "transaction": False,
        },
        "grants": {"select": ["analyst"]},
    }
    for kind in kinds:
        dbt.model(kind, "select cast(n as int) as n, id from header", kind, **config)
    printed = dbt.run("run")
    assert "grants were not applied" in printed and "view is not enforced" in printed
    for invalid in ["(NULL, '1')", "(1, '0')"]:
        lake.sql(f"INSERT OVERWRITE input VALUES {invalid}")
        assert "ERROR=2" in dbt.run("run", succeeds=False)
    assert [rows(lake, name) for name in [*kinds, "log"]] == [[(1, None)], [(1, None)], [(1,), (1,)]]


def test_a_token_is_sent_and_never_logged(dbt, serve, cli):
    token = "a-secret-for-dbt"
    entry = {"name": "dbt", "sha256": hashlib.sha256(token.encode()).hexdigest(), "roles": ["writer", "reader"]}
    cli.write("tokens.json", json.dumps({"tokens": [entry]}))
    node = serve(env={"TIDEGATE_AUTH_TOKENS_FILE": "tokens.json"})
    dbt.model("one", "select 1 as n", "materialized_view")
    dbt.profile(endpoint=node.endpoint)
    assert "PERMISSION_DENIED" in dbt.run("debug", "--connection", succeeds=False)
    dbt.profile(endpoint=node.endpoint, token=token)
    assert token not in dbt.run("debug", "--connection")
    assert "needs the admin role" in dbt.run("run", succeeds=False)
    assert token not in (dbt.directory / "logs/dbt.log").read_text()


def test_the_guide_works_as_written(repo, tmp_path, binary, postgres, dbt_variables, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    for name, value in dbt_variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", str(postgres.bin), prepend=os.pathsep)
    postgres.sql("CREATE DATABASE shop")
    postgres.sql("CREATE TABLE orders (id int PRIMARY KEY, region text, amount int)", "shop")
    postgres.sql("INSERT INTO orders VALUES (1, 'north', 30), (2, 'south', 20)", "shop")
    monkeypatch.setenv("DATABASE_URL", postgres.url("shop"))
    text = (repo / "docs/guides/dbt.md").read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
