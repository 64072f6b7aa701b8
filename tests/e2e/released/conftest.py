"""The manual's upgrade of a stored data directory."""

import pytest


@pytest.fixture(params=[pytest.param("embedded", marks=pytest.mark.core), "cluster"])
def upgrade(request, cli, start_cluster):
    """Upgrades a data directory, and returns a client that can write to it.

    In a cluster, the directory belongs to the only metadata node, and a worker runs even the smallest batch. The tasks
    of a batch then pass through their messages, which embedded mode never builds.
    """

    def run(data="data"):
        assert cli.json("upgrade", "--check", "--local", data) == {"findings": []}
        if request.param == "embedded":
            cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / data)
            return cli

        (cli.cwd / data).rename(cli.cwd / "node0")
        env = {"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1B"}
        cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env, lake="node0/lake")
        cluster.start_worker("worker", lake="node0/lake")
        cluster.wait(workers=1)
        assert cluster.upgrade() == cluster.status()["nodes"][0]["protocol"]
        return cluster.nodes[0]

    return run
