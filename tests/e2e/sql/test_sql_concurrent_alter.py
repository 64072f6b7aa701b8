"""A statement that changes a spec builds on the alters ahead of it."""

import pytest
from support.slow_alter import behind_alter

OWNER = "SET TBLPROPERTIES ('team' = 'billing')"


@pytest.fixture
def node(aws, serve):
    return serve("--lake", "s3://lake/tables")


def team(node):
    return node.json("table", "describe", "t")["spec"]["spec"].get("properties", {}).get("team")


@pytest.mark.core
def test_merge_with_schema_evolution_keeps_an_alter(node, aws):
    node.run("sql", "CREATE TABLE t (id BIGINT PRIMARY KEY)")
    merge = """MERGE WITH SCHEMA EVOLUTION INTO t USING (SELECT 1 AS id, 'a' AS v) s ON t.id = s.id
               WHEN NOT MATCHED THEN INSERT *"""
    behind_alter(node, aws, "t", OWNER, lambda: node.run("sql", merge))
    assert (node.rows("t"), team(node)) == ([{"id": 1, "v": "a"}], "billing")


def test_a_flow_keeps_an_alter(node, aws):
    flow = "CREATE OR REFRESH STREAMING TABLE t AS SELECT id FROM STREAM(s)"
    node.run("sql", f"CREATE TABLE s AS SELECT 1 AS id; {flow}")
    behind_alter(node, aws, "t", OWNER, lambda: node.run("sql", flow))
    assert team(node) == "billing"


def test_a_materialized_view_replaces_a_table_that_has_gained_a_column(node, aws):
    view = "CREATE OR REPLACE MATERIALIZED VIEW t AS SELECT {} AS id".format
    node.run("sql", view(1))
    behind_alter(node, aws, "t", "ADD COLUMN v STRING", lambda: node.run("sql", view(2)))
    assert node.json("read", "t") == [{"id": 2}]


def test_a_new_epoch_keeps_an_alter(node, aws):
    schema = [{"name": "id", "type": "long"}]
    node.create({"name": "t", "schema": schema, "keys": ["id"], "source": {"format": "debezium"}})
    behind_alter(node, aws, "t", OWNER, lambda: node.run("table", "new-epoch", "t"))
    assert team(node) == "billing"
    assert node.json("table", "describe", "t")["spec"]["spec"]["source"]["epoch"] == 1
