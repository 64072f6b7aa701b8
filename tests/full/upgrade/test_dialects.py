"""Conditions and defaults keep their meaning while a cluster has nodes of two releases, and after its upgrade.

The baseline takes a request or a stored pipeline that names no dialect for the legacy one, and a task that does not ask
for the safe defaults for one without them. This release must therefore still write those fields.
"""

import os

import pytest
from upgrade_rig import META, WORKERS, Nodes

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
# The legacy dialect selects the keys 6 and 7, and Spark's only 6.
DIVIDED = "id / 2 = 3"
SPEC = {"keys": ["id"], "sequence_by": "seq", "apply_as_deletes": DIVIDED}
# The text makes a batch large enough for the workers.
ROWS = [{"id": key, "seq": 1, "text": "x" * 20_000} for key in (6, 7, 8)]
LEGACY, SPARK = [8], [7, 8]


@pytest.fixture
def nodes(cli, free_port, serve, eventually):
    nodes = Nodes(cli, free_port, serve, eventually)
    (cli.cwd / "landing").mkdir()
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()
    return nodes


def replace(nodes, names, binary):
    for name in names:
        nodes.replace(name, binary)


def test_conditions_keep_their_meaning(binary, nodes, cli, eventually):
    client = nodes.client

    def ids(table):
        return [row["id"] for row in client.rows(table)]

    def store(pipeline, **fields):
        source = {"path": str(cli.cwd / "landing" / pipeline), "settle": "0s"}
        file = {"name": pipeline, "source": source, "tables": [SPEC | fields]}
        (cli.cwd / "landing" / pipeline).mkdir(exist_ok=True)
        client.run("pipeline", "create", "--replace", "-f", cli.write("file.json", [file]))

    def landed(pipeline, table):
        cli.write(f"landing/{pipeline}/{table}/1.jsonl", ROWS)
        eventually(lambda: "8" in client.run("read", table, "-o", "csv", code=None).stdout)
        return ids(table)

    def scoped(table):
        client.create({"name": table, "keys": ["id"], "mode": "snapshot"})
        client.apply(table, ROWS, "--snapshot-version", 1)
        export = cli.write("landing/export.jsonl", ROWS[2:]).as_uri()
        client.apply(table, export, "--snapshot-version", 2, "--snapshot-scope", f"{DIVIDED} OR id = 8")
        return ids(table)

    client.create({"name": "old", "dialect": "legacy"} | SPEC)
    store("first")

    # The workers still run the baseline.
    replace(nodes, META, binary)
    client.create({"name": "new"} | SPEC)
    store("second")
    assert landed("first", "a") == scoped("b") == SPARK

    # The baseline takes over what this release has stored.
    replace(nodes, META, BASELINE)
    client.apply("new", ROWS)
    assert ids("new") == landed("second", "c") == SPARK

    replace(nodes, META + WORKERS, binary)
    client.run("cluster", "upgrade")
    client.run("table", "alter", "old", "-f", cli.write("old.json", [{"name": "old", "max_rejects": 5} | SPEC]))
    client.apply("old", ROWS)
    store("first", max_rejects=5)
    assert ids("old") == LEGACY
    assert landed("first", "d") == scoped("e") == SPARK


def test_a_worker_of_the_baseline_keeps_the_safe_defaults(binary, nodes):
    """Without them, an infinite date becomes NULL."""
    replace(nodes, META, binary)
    columns = {"id": "long", "seq": "long", "text": "string", "day": "date"}
    schema = [{"name": name, "type": kind} for name, kind in columns.items()]
    nodes.client.create({"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": schema})

    nodes.client.apply("t", [row | {"day": "infinity"} for row in ROWS])
    assert [row["day"] for row in nodes.client.rows("t")] == ["9999-12-31"] * len(ROWS)
