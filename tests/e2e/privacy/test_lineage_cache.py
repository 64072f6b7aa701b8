"""A node remembers the lineage of tables between erasures."""

from pathlib import Path
from typing import Any

import pytest


@pytest.mark.core
def test_an_erasure_reads_an_unrelated_table_again_only_after_it_changes(serve: Any) -> None:
    node = serve()

    def downstream() -> list[str]:
        cost = node.json("erase", "people", "--where", "id = 1", "--dry-run")
        assert not cost.get("warnings")
        return [consumer["table"] for consumer in cost["downstream"]]

    node.create({"name": "people", "keys": ["id"], "sequence_by": "seq"})
    node.apply("people", [{"id": 1, "seq": 1}])
    node.create({"name": "other", "mode": "append", "schema": [{"name": "id", "type": "long"}]})
    assert downstream() == []

    commit = Path(node.location("other"), "_delta_log", f"{0:020}.json")
    content = commit.read_bytes()
    commit.write_text("unreadable")
    assert downstream() == []
    commit.write_bytes(content)

    node.run("sql", "INSERT INTO other SELECT id FROM people")
    assert downstream() == ["other"]
    node.run("sql", "DROP TABLE other; CREATE TABLE other (id BIGINT)")
    assert downstream() == []
