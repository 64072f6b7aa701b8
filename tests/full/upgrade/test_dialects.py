"""Conditions keep their meaning while a cluster has nodes of two releases, and after its upgrade."""

import os

from upgrade_rig import META, WORKERS, Nodes

BASELINE = os.environ["TIDEGATE_TEST_BASELINE"]
# The legacy dialect selects the keys 6 and 7, and Spark's only 6.
DIVIDED = "id / 2 = 3"
SPEC = {"keys": ["id"], "sequence_by": "seq", "apply_as_deletes": DIVIDED}
ROWS = [{"id": key, "seq": 1} for key in (6, 7, 8)]
LEGACY, SPARK = [8], [7, 8]


def test_conditions_keep_their_meaning(cli, free_port, serve, eventually):
    binary, nodes = cli.binary, Nodes(cli, free_port, serve, eventually)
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

    def replace_coordinators(binary):
        for name in META:
            nodes.replace(name, binary)

    (cli.cwd / "landing").mkdir()
    for name in META + WORKERS:
        nodes.start(name, BASELINE)
    nodes.wait()
    client.create({"name": "old"} | SPEC)
    store("first")

    # The workers still run the baseline.
    replace_coordinators(binary)
    client.create({"name": "new", "ties": "greatest_value"} | SPEC)
    store("second")
    assert landed("first", "a") == scoped("b") == LEGACY

    # The baseline takes over what this release has stored.
    replace_coordinators(BASELINE)
    client.apply("new", ROWS)
    assert (ids("new"), landed("second", "c")) == (SPARK, LEGACY)

    for name in META + WORKERS:
        nodes.replace(name, binary)
    client.run("cluster", "upgrade")
    client.run("table", "alter", "old", "-f", cli.write("old.json", [{"name": "old", "max_rejects": 5} | SPEC]))
    client.apply("old", ROWS)
    store("first", max_rejects=5)
    store("third")
    assert ids("old") == landed("first", "d") == LEGACY
    assert landed("third", "e") == scoped("f") == SPARK
