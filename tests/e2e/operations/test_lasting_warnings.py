"""Warnings stay with a table or pipeline until they are acknowledged."""

import json
import shutil

import pytest
from operations_rig import Rig

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "ties": "greatest_value", "on_invalid": "quarantine"}
LANDING = {
    "name": "p",
    "source": {"path": "in", "settle": "0s"},
    "defaults": {"keys": ["id"], "sequence_by": "seq", "ties": "greatest_value"},
    "tables": [{"match": "orders"}, {"match": "custommers"}],
}


def tie(key):
    return [{"id": key, "seq": 1, "v": "a"}, {"id": key, "seq": 1, "v": "b"}]


def counts(warnings):
    return {warning["code"]: warning["count"] for warning in warnings}


def kept(cli, table="t"):
    return cli.json("table", "describe", table)["warnings"]


def test_a_warning_lasts_until_it_is_acknowledged(any_cli):
    cli = any_cli
    cli.create(SPEC)
    cli.apply("t", tie(1))
    (first,) = kept(cli)
    assert (first["code"], first["column"], first["count"]) == ("TIES", "seq", 1)
    assert "batch-1.jsonl" in first["position"]
    cli.apply("t", [{"id": 2, "seq": 1, "v": "a"}])
    assert kept(cli) == [first]

    events = cli.write("more.jsonl", [*tie(3), {"id": None, "seq": 1, "v": "a"}])
    cli.apply("t", events, "--dry-run")
    assert kept(cli) == [first]
    for _ in range(2):
        cli.apply("t", events)
    assert counts(kept(cli)) == {"TIES": 2, "QUARANTINED_EVENTS": 1}
    assert first["first_seen_ms"] == kept(cli)[0]["first_seen_ms"] < kept(cli)[0]["last_seen_ms"]

    rows = cli.rows("t")
    assert counts(cli.json("table", "acknowledge", "t", "--code", "TIES")) == {"TIES": 2}
    assert counts(cli.json("table", "acknowledge", "t")) == {"QUARANTINED_EVENTS": 1}
    version = cli.json("table", "describe", "t")["version"]
    assert cli.json("table", "acknowledge", "t") == kept(cli) == []
    assert (cli.json("table", "describe", "t")["version"], cli.rows("t")) == (version, rows)
    cli.apply("t", tie(4))
    assert counts(kept(cli)) == {"TIES": 1}


@pytest.mark.core
def test_warnings_survive_a_restore_and_the_loss_of_the_metadata(cli):
    cli.create(SPEC)
    cli.apply("t", [{"id": 2, "seq": 1, "v": "a"}])
    cli.apply("t", tie(1))
    cli.run("restore", "t", "--version", "1")
    shutil.rmtree(cli.cwd / "data/raft")
    cli.run("table", "adopt", "t")
    assert counts(kept(cli)) == {"TIES": 1}


def test_a_match_that_selects_nothing_warns_until_it_selects_a_table(cli):
    file = cli.write("p.json", json.dumps(LANDING))
    cli.write("in/orders/1.jsonl", tie(1))
    assert "match: custommers" in cli.run("pipeline", "run", "-f", file, "--once").stderr
    status = cli.json("pipeline", "status", "p")
    assert counts(status["warnings"]) == {"UNMATCHED_RULE": 1}
    assert [counts(table["warnings"]) for table in status["tables"]] == [{"TIES": 1}]
    assert "table orders: warning[TIES]" in cli.run("pipeline", "status", "p", "-o", "table").stdout
    cli.write("in/custommers/1.jsonl", [{"id": 1, "seq": 1}])
    cli.run("pipeline", "run", "-f", file, "--once")
    assert cli.json("pipeline", "status", "p")["warnings"] == []


def test_a_node_logs_and_exports_the_warnings_of_a_running_pipeline(request, eventually):
    rig = Rig(request)
    landing = rig.cli.write("in/orders/1.jsonl", tie(1)).parent.parent
    node = rig.node(sources={"directories": [landing]})
    spec = LANDING | {"source": {"path": str(landing), "settle": "0s"}}
    eventually(lambda: rig.is_ready(node))
    node.run("pipeline", "create", "-f", "-", stdin=json.dumps(spec))

    def exported():
        return sorted(line for line in rig.fetch(node, "/metrics")[1].splitlines() if "_warnings{" in line)

    expected = [
        'tidegate_pipeline_warnings{pipeline="p",code="UNMATCHED_RULE"} 1.0',
        'tidegate_table_warnings{table="orders",code="TIES"} 1.0',
    ]
    eventually(lambda: exported() == expected)
    assert "warning[TIES]" in node.log.read_text()
    assert "warning[UNMATCHED_RULE]" in node.log.read_text()
    assert counts(node.json("pipeline", "status", "p")["tables"][0]["warnings"]) == {"TIES": 1}

    assert counts(node.json("pipeline", "acknowledge", "p")) == {"UNMATCHED_RULE": 1}
    node.run("table", "acknowledge", "orders")
    rig.cli.write("in/orders/2.jsonl", [{"id": 2, "seq": 1, "v": "a"}])
    eventually(lambda: len(node.rows("orders")) == 2)
    eventually(lambda: node.json("pipeline", "status", "p")["tables"][0]["pending"] == 0)
    assert exported() == []


def test_an_empty_partition_value_warns_that_it_reads_as_null(cli):
    schema = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "city", "type": "string"}]
    cli.create(SPEC | {"schema": schema, "partition_by": ["city"]})
    cli.apply("t", [{"id": n, "seq": 1, "city": city} for n, city in enumerate(["Oslo", "", None, ""])])
    (warning,) = kept(cli)
    assert (warning["code"], warning["column"], warning["count"]) == ("EMPTY_PARTITION_VALUE", "city", 2)
    assert warning["position"].endswith("line 2")
