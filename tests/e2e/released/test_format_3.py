"""A data directory of format 3 opens and continues. Never regenerate it.

`orders` has expectations, a lasting warning, inline index runs and a checkpoint. Its batch bN, for N from 1 to 13,
inserted the key N, and updated the key 0 without an email. The pipeline `shop` applied two files, the second with a new
column.
"""

import json
import tarfile
from pathlib import Path

import pytest


@pytest.fixture
def released(cli):
    with tarfile.open(Path(__file__).parent / "format-3/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    return cli


def test_table_opens_and_continues(released, upgrade):
    released = upgrade()
    warnings = released.json("table", "describe", "orders")["warnings"]
    assert [(warning["code"], warning["count"]) for warning in warnings] == [("EXPECTATION_VIOLATED", 13)]
    events = [{"id": key, "seq": 2, "email": "b", "total": total} for key, total in [(12, -1), (13, 50), (14, 60)]]
    done = released.run("apply", "orders", released.write("new.jsonl", events), "-o", "json")
    result = json.loads(done.stdout)
    assert [result[name] for name in ("version", "inserted", "updated", "quarantined")] == [14, 1, 1, 1]
    assert "index" not in done.stdout + done.stderr, "the stored index was rebuilt"
    totals = {0: 1} | {key: key for key in range(1, 13)} | {13: 50, 14: 60}
    assert [(row["id"], row["total"]) for row in released.rows("orders")] == list(totals.items())
    released.run("verify", "orders", "--index")


@pytest.mark.core
def test_pipeline_keeps_its_events_and_continues(released):
    released.write("landing/customers/3.csv", "id,seq,city,zip\n2,2,Quito,8\n")
    released.run("pipeline", "run", "-f", "shop.yaml", "--once")
    assert [row["city"] for row in released.rows("shop.customers")] == ["Turin", "Quito"]
    assert "added zip long" in [event["message"] for event in released.json("pipeline", "events", "shop")]
