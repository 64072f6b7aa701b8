"""A mirror keeps its settings wherever it runs, and notices a URL that names another database."""

import os
import subprocess

import pytest
import yaml
from postgres_server import Database

MIRROR = ("mirror", "env:PG_URL", "--name", "shop")


def create(db, *tables):
    for table in tables:
        db.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, n numeric); INSERT INTO {table} VALUES (1, 1), (2, 2)")


def states(cli):
    return {row["table"]: row["state"] for row in cli.json("pipeline", "status", "shop")["source_tables"]}


def listed(cli):
    return [(row["name"], row["state"]) for row in cli.json("pipeline", "list")]


def test_a_mirror_moves_to_a_node_with_its_settings(db, cli, serve, eventually):
    db.sql("CREATE SCHEMA billing")
    create(db, "orders", "sessions", "billing.invoices")
    flags = ["--tables", "*,billing.invoices", "--exclude", "sessions", "--numeric", "decimal(9,2)", "--repair"]
    cli.run(*MIRROR, *flags, "--once")
    text = cli.run(*MIRROR, "--print").stdout + "  - {match: public.orders, name: shop.orders, filter: id > 1}\n"
    assert "billing.invoices" in text
    cli.write("shop.yaml", text)
    db.sync()
    before, slots = states(cli), db.slots()
    # The other nodes of a cluster have only the replicated state.
    (cli.cwd / "data/pipelines/shop.spec").unlink()

    node = serve(data="data")
    assert listed(node) == [("shop", "stopped")]
    assert "mirror --endpoint" in node.run("pipeline", "resume", "shop").stdout
    node.env["PG_URL"] = db.url
    for _ in range(2):
        node.run(*MIRROR)
    assert node.json("pipeline", "show", "shop") == yaml.safe_load(text)
    db.sql("INSERT INTO orders VALUES (0, 0), (3, 3)")
    eventually(lambda: [row["id"] for row in node.rows("shop.orders")] == [2, 3])
    assert (states(node), db.slots()) == (before, slots)
    assert "already exists" in node.fails(*MIRROR, "--exclude", "", code=None)


def test_single_runs_on_a_node_are_remembered_and_a_file_wins(db, cli, serve, eventually):
    create(db, "orders", "sessions")
    node = serve()
    node.env["PG_URL"] = db.url
    node.run(*MIRROR, "--once", "--exclude", "sessions")
    assert "matches no table" in node.run(*MIRROR, "--once", "--tables", "order").stderr
    assert states(node) == {"shop.orders": "following", "shop.sessions": "excluded"}
    assert listed(node) == [("shop", "stopped")]
    node.run("pipeline", "create", "-f", db.pipeline())
    eventually(lambda: set(states(node).values()) == {"following"})


@pytest.mark.core
def test_a_rerun_replaces_the_selection_unless_it_matches_nothing(db, cli):
    create(db, "orders", "items")
    cli.run(*MIRROR, "--once", "--tables", "orders")
    db.sql("INSERT INTO orders VALUES (3, 3)")
    assert "UNMATCHED_RULE" in cli.run(*MIRROR, "--once", "--tables", "public.order").stderr
    assert states(cli) == {"shop.orders": "following"}
    db.assert_mirrored("orders")
    cli.run(*MIRROR, "--once", "--tables", "items")
    assert states(cli) == {"shop.orders": "excluded", "shop.items": "following"}
    cli.run(*MIRROR, "--once")
    assert states(cli) == {"shop.orders": "excluded", "shop.items": "following"}
    cli.run(*MIRROR, "--once", "--tables", "*")
    assert set(states(cli).values()) == {"following"}


@pytest.fixture
def staging(db, cli):
    """Another database on the same server. The URL names it after `db` was mirrored."""
    create(db, "orders")
    db.sync()
    other = Database(db.server, f"staging_{db.name}", cli)
    create(other, "orders")
    other.sql("DELETE FROM orders WHERE id = 1")
    return other


def test_a_wrong_url_names_both_databases_and_can_be_corrected(db, staging, cli):
    slots = db.slots()
    error = staging.sync(code=1)
    assert "EXPIRED" in error
    assert f"belongs to database {db.name}, not to {staging.name}" in error
    assert "correct the URL" in error

    keyboard, terminal = os.openpty()
    os.write(keyboard, b"n\n")
    command = [cli.binary, "pipeline", "recopy", "shop"]
    assert subprocess.run(command, cwd=cli.cwd, env=cli.env, stdin=terminal, stderr=terminal).returncode != 0
    os.close(terminal)
    os.close(keyboard)

    cli.env["PG_URL"] = db.url
    db.sql("INSERT INTO orders VALUES (3, 3)")
    assert "copying" not in db.sync()
    db.assert_mirrored("orders")
    assert (db.slots(), staging.slots()) == (slots, [])


def test_a_copy_from_another_database_keeps_the_first_slot(db, staging, cli):
    [slot] = db.slots()
    assert f"/{db.name}, but its URL now names" in cli.run("pipeline", "recopy", "shop").stderr
    staging.sync()
    staging.assert_mirrored("orders")
    warnings = cli.json("pipeline", "status", "shop")["warnings"]
    [message] = [warning["message"] for warning in warnings if warning["code"] == "SLOT_LEFT_BEHIND"]
    cli.run("pipeline", "drop", "shop")
    assert (db.slots(), staging.slots()) == ([slot], [])
    db.sql(message.partition("run there: ")[2])
    assert db.slots() == []
