"""A receipt names the tables and disks that may still have the person."""

import json
from pathlib import Path
from typing import Any

import pytest
from erasure_rig import files_below, holders


def create_people(cli: Any) -> None:
    cli.create({"name": "people", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"})
    cli.apply("people", [{"id": key, "seq": 1, "email": f"{key}@example.com"} for key in (1, 2, 3)])


def incomplete(report: dict[str, Any]) -> list[str]:
    return [warning["message"] for warning in report["warnings"] if warning["code"] == "ERASURE_INCOMPLETE"]


def test_an_unreadable_table_is_named(cli: Any) -> None:
    create_people(cli)
    cli.run("sql", "CREATE MATERIALIZED VIEW emails AS SELECT id, email FROM people")
    min(Path(cli.location("emails"), "_delta_log").glob("*.json")).write_text("{")
    erase = ["erase", "people", "--key", "1"]
    hide = ["table", "hide", "people", "--exclude", "email"]
    for command in ([*erase, "--dry-run"], erase, erase, [*hide, "--dry-run"], hide):
        report = cli.json(*command, code=0 if "--dry-run" in command else 1)
        [message] = incomplete(report)
        assert ": emails;" in message
    assert "soft-deleted" in report["not_searched"]["backups"]


@pytest.mark.core
def test_a_table_that_quarantined_a_malformed_record_is_named(cli: Any) -> None:
    def event(table: str, **row: object) -> str:
        source = {"connector": "postgresql", "db": "shop", "schema": "public", "table": table, "lsn": 1, "ts_ms": 1}
        return json.dumps({"op": "c", "after": row, "source": source}) + "\n"

    person = event("people", id=1, email="ann@example.com")
    cli.write("landing/a.jsonl", person + event("orders", id=7) + person[: person.index('"source"')] + "\n")
    cli.write("landing/b.jsonl", event("items", id=8) + event("items", id=None))
    pipeline = {
        "name": "shop",
        "source": {"path": "landing", "format": "debezium", "settle": "0s"},
        "defaults": {"keys": ["id"], "on_invalid": "quarantine"},
        "tables": [{"match": "*", "name": "{table}"}],
    }
    cli.run("pipeline", "run", "-f", "-", "--once", stdin=json.dumps(pipeline))
    [message] = incomplete(cli.json("erase", "people", "--key", 1, code=1))
    [holder] = holders(["ann@example"], files_below(cli.cwd / "data"))
    assert "/orders/" in holder and ": orders;" in message

    cli.run("table", "hide", "orders", "--derived")
    assert holders(["ann@example"], files_below(cli.cwd / "data")) == []
    assert incomplete(cli.json("erase", "people", "--key", 1)) == []


def test_stopped_workers_are_listed_until_they_return_or_are_removed(start_cluster: Any, eventually: Any) -> None:
    cluster = start_cluster(voters=1)
    cli = cluster.nodes[0]
    create_people(cli)
    killed = cluster.start_worker("killed")
    stopped = cluster.start_worker("stopped")
    cluster.wait(workers=3)
    ids = {node["endpoint"]: node["node_id"] for node in cluster.status()["nodes"]}
    killed.process.kill()
    stopped.process.terminate()
    eventually(lambda: sorted(node["state"] for node in cluster.status()["nodes"]) == ["dead", "live"])

    receipt = cli.json("erase", "people", "--key", 1)
    assert receipt["nodes_pending"] == []
    assert set(receipt["workers_absent"]) == {ids[killed.endpoint], ids[stopped.endpoint]}
    cluster.start_worker("killed")
    eventually(lambda: cli.json("erase", "people", "--key", 1)["workers_absent"] == [ids[stopped.endpoint]])
    cli.run("cluster", "remove", ids[stopped.endpoint])
    assert cli.json("erase", "people", "--key", 2)["workers_absent"] == []
