"""A stopped three-node cluster of release 0.7.0 starts and continues. Never regenerate it.

`orders` got the keys 1 to 3 in the batch b1, and b2 deleted the key 2 at sequence 5. Its spec has no dialect, and
deletes where `"Op" = 'D' OR total / 2 = 3`. The triggered view `revenue` sums its totals. The stored pipeline `depot`
applied `customers/1.csv`, and deletes where `"Op" = 'D'`.
"""

import os
import tarfile
from pathlib import Path

import pytest

# The stored Raft membership fixes the ports.
PORTS = [17441, 17442, 17443]


@pytest.mark.core
def test_tables_views_pipelines_and_jobs_continue(cli, start_cluster, eventually):
    with tarfile.open(Path(__file__).parent / "format-4/cluster-0.7.0.tar.xz") as archive:
        archive.extractall(cli.cwd)
    cluster = start_cluster(ports=PORTS, env={"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd / "landing")})
    node = cluster.nodes[0]
    cluster.start_compute("compute")
    cluster.wait(workers=4)
    assert (cluster.status()["protocol"], cluster.upgrade()) == (12, 13)
    assert [(job["kind"], job["state"]) for job in node.json("job", "list")] == [("verify", "succeeded")]
    assert node.apply("orders", "2.csv", "--batch-id", "b2")["version"] == 2

    # In the legacy dialect, double quotes name a column, and 7 / 2 is 3.
    node.apply("orders", cli.write("3.csv", "id,seq,Op,total\n1,6,U,7\n2,4,U,21\n3,6,D,30\n4,6,I,40\n"))
    assert [row["id"] for row in node.rows("orders")] == [4]
    eventually(lambda: node.rows("revenue") == [{"total": 40}])

    for table in ("customers", "suppliers"):
        path = cli.write(f"landing/depot/{table}/2.csv", "id,seq,Op,city\n2,2,D,Lima\n3,2,I,Quito\n")
        os.utime(path, (1e9, 1e9))

    def cities(table):
        return node.run("read", table, "--order", "--columns", "city", "-o", "csv", code=None).stdout.split()[1:]

    eventually(lambda: cities("depot.customers") == ["Turin", "Quito"])
    eventually(lambda: cities("depot.suppliers") == ["Quito"])
    assert [batch["events"] for batch in node.json("batch", "list", "depot.customers")] == [2, 2]
