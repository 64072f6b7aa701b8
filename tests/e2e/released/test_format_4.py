"""A data directory of format 4 with cluster protocol 5 opens, continues and is upgraded. Never regenerate it.

In `orders`, the batch bN, for N from 1 to 3, inserted the key N and updated the key 0. The batch b4 deleted the key 1
at sequence 9. The pipeline `shop` ran in embedded mode, and `depot` is stored in the metadata log. Each applied its
`1.csv`, which is still in its landing directory.
"""

import tarfile
from pathlib import Path

import pytest


@pytest.fixture
def released(cli):
    with tarfile.open(Path(__file__).parent / "format-4/data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    return cli


def start_node(cli, serve):
    return serve(data="data", env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd / "landing")})


def assert_only_the_new_file_was_applied(cli, table):
    assert [row["city"] for row in cli.rows(table)] == ["Turin", "Quito"]
    assert [(batch["version"], batch["events"]) for batch in cli.json("batch", "list", table)] == [(2, 1), (1, 2)]


def test_table_opens_and_continues(released, upgrade):
    released = upgrade()
    replay = released.write("b.jsonl", '{"id":1,"seq":9,"op":"D"}\n')
    assert released.apply("orders", replay, "--batch-id", "b4")["version"] == 4
    result = released.apply("orders", [{"id": key, "seq": 5, "op": "U", "total": 50} for key in (1, 2, 4)])
    assert [result[name] for name in ("version", "inserted", "updated", "late")] == [5, 1, 1, 1]
    assert [(row["id"], row["total"]) for row in released.rows("orders")] == [(0, 3), (2, 50), (3, 3), (4, 50)]
    released.run("verify", "orders", "--index")


@pytest.mark.core
def test_embedded_pipeline_continues_from_its_position(released):
    released.write("landing/shop/customers/2.csv", "id,seq,city\n2,2,Quito\n")
    released.run("pipeline", "run", "-f", "shop.yaml", "--once")
    assert_only_the_new_file_was_applied(released, "shop.customers")


@pytest.mark.core
def test_stored_pipeline_continues_from_its_position(released, serve, eventually):
    released.write("landing/depot/customers/2.csv", "id,seq,city\n2,2,Quito\n")
    node = start_node(released, serve)
    eventually(lambda: node.rows("depot.customers")[1]["city"] == "Quito")
    assert_only_the_new_file_was_applied(node, "depot.customers")


@pytest.mark.core
def test_a_single_node_activates_the_latest_protocol(released, serve):
    status = start_node(released, serve).json("cluster", "status")
    assert status["protocol"] == status["nodes"][0]["protocol"] > 5


def test_an_embedded_pipeline_keeps_its_dialect_for_new_tables(released):
    released.write("landing/shop/suppliers/1.csv", "id,seq\n1,1\n")
    for name in ("shop", "shop", "fresh", "fresh"):
        file = (released.cwd / "shop.yaml").read_text().replace("name: shop", f"name: {name}")
        released.run("table", "drop", f"{name}.suppliers", code=None)
        released.run("pipeline", "run", "-f", "-", "--once", stdin=file.replace('"shop.', f'"{name}.'))
        dialect = released.json("table", "describe", f"{name}.suppliers")["spec"]["spec"]["dialect"]
        assert dialect == {"shop": "legacy", "fresh": "spark"}[name]
