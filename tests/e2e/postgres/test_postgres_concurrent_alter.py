"""A mirror that follows a migration builds on the alters ahead of it."""

import pytest
from support.slow_alter import behind_alter


@pytest.mark.parametrize(
    ("migration", "row"),
    [
        pytest.param("ADD w int DEFAULT 7", {"id": 1, "v": 1, "w": 7}, marks=pytest.mark.core),
        ("RENAME v TO w", {"id": 1, "w": 1}),
        ("DROP v", {"id": 1}),
        ("ALTER v TYPE text", {"id": 1, "v": "1"}),
    ],
    ids=["add", "rename", "drop", "replace"],
)
def test_a_migration_keeps_an_alter(db, aws, serve, eventually, migration, row):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)")
    db.cli = node = serve("--lake", "s3://lake/tables")
    # A mirror's new copy starts only after the alter, but that of a polled table is read meanwhile.
    is_copied = "TYPE" in migration
    tables = "[{match: t, name: shop.t, poll: {column: id}}]" if is_copied else None
    node.run("pipeline", "create", "-f", db.pipeline(tables))
    eventually(lambda: db.differences("t") == [])

    def migrate():
        db.sql(f"ALTER TABLE t {migration}; UPDATE t SET id = id")

    def is_copy_waiting():
        return node.json("batch", "list", "shop.t")[0]["state"] == "running"

    alter = "SET TBLPROPERTIES ('team' = 'billing')"
    behind_alter(node, aws, "shop.t", alter, migrate, is_copy_waiting if is_copied else None)
    eventually(lambda: node.rows("shop.t") == [row])
    assert node.json("table", "describe", "shop.t")["spec"]["spec"].get("properties", {}).get("team") == "billing"
