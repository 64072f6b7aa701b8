"""`upgrade --check` asks a running node of 0.7.0, and its steps keep that release's behavior."""

import json
import os
import shlex

import pytest
from conftest import Cli
from postgres_server import Database, Server

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
MODEL = """
    CREATE MATERIALIZED VIEW totals AS SELECT max(amount) AS top FROM shop.kept;
    CREATE MATERIALIZED VIEW counts AS SELECT count(*) AS n FROM shop.kept;
    CREATE VIEW everything AS SELECT * FROM shop.kept;
    CREATE VIEW indirect AS SELECT length(amount) FROM everything;
    CREATE TABLE events (id INT PRIMARY KEY, seq INT, v STRING NOT NULL) TBLPROPERTIES ('tidegate.sequence_by' = 'seq')
"""


@pytest.fixture
def db(cli, tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("postgres"))
    yield Database(server, "shop", cli)
    server.close()


def amount_type(node, table):
    return node.json("sql", f"SELECT typeof(amount) AS name FROM shop.{table}")[0]["name"]


def take(node, steps):
    for step in steps:
        if step.startswith("tidegate "):
            node.run(*shlex.split(step)[1:])


def test_its_steps_keep_the_earlier_behavior(cli, binary, serve, db, eventually):
    for table in "kept", "converted":
        db.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, amount numeric); INSERT INTO {table} VALUES (1, 2.5)")
    cli.binary = BASELINE
    old = serve()
    old.run("mirror", "env:PG_URL", env={"PG_URL": db.url})
    eventually(lambda: str(old.json("pipeline", "status", "shop")).count("NUMERIC_AS_STRING") == 2)
    eventually(lambda: old.json("read", "shop.kept"))
    old.run("sql", MODEL)
    old.apply("events", [{"id": 1, "seq": 1, "v": None}])

    checker = Cli(binary, cli.cwd, TIDEGATE_ENDPOINT=old.endpoint)
    findings = json.loads(checker.run("upgrade", "--check", "-o", "json").stdout)["findings"]
    rewrites = {finding["subject"]: finding for finding in findings if finding["effect"] == "rewrites"}
    kept = rewrites["table shop.kept, column amount"]
    assert (len(rewrites), sorted(kept["readers"])) == (2, ["everything", "indirect", "totals"])
    take(old, kept["before"])
    old.process.terminate()
    old.process.wait()

    cli.binary = binary
    new = serve()
    take(new, [step for finding in findings for step in finding["after"]])
    eventually(lambda: amount_type(new, "converted").startswith("decimal"))
    assert amount_type(new, "kept") == "string"
    for value in "z", "a":
        new.apply("events", [{"id": 2, "seq": 1, "v": value}, {"id": 3, "seq": 1, "v": None}])
    assert [row["v"] for row in new.rows("events")] == [None, "z", None]
