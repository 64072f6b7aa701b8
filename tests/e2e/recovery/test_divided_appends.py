"""Workers that each read some of a batch's files recognize redeliveries to an append table (R-K7)."""

import pytest

FILES = 12
PADDING = "x" * 2**18


@pytest.mark.core
def test_workers_tell_extended_files_from_replaced_ones(cli, start_cluster):
    env = {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd), "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "64KiB"}
    # On a busy machine, both workers could miss the default timeout.
    env["TIDEGATE_CLUSTER_NODE_TIMEOUT"] = "15s"
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env)
    cluster.start_worker("first")
    cluster.start_worker("second")
    cluster.wait(workers=2)
    node = cluster.nodes[0]
    node.create({"name": "t", "mode": "append"})

    def deliver(batch_id, contents):
        paths = [
            cli.write(f"{file}.jsonl", [{"file": file, "v": value, "padding": PADDING} for value in values])
            for file, values in enumerate(contents)
        ]
        node.run("apply", "t", *(path.as_uri() for path in paths), "--batch-id", batch_id)

    deliver("first", ["ab"] * FILES)
    # A copy adds nothing, an extension adds its new records, and any other file adds all of its records.
    deliver("second", ["ab", "abc", "ad"] * (FILES // 3))
    expected = ["ab", "abc", "aabd"] * (FILES // 3)
    found = sorted((row["file"], row["v"]) for row in node.rows("t"))
    assert found == [(file, value) for file, values in enumerate(expected) for value in values]
