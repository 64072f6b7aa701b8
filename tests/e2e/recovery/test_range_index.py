"""Maintenance rebuilds only the parts of an index that new boundaries cut."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from range_streams import RangeCluster, Stream, stored_boundaries
from recovery_support import Log

pytestmark = [pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning"), pytest.mark.background_work]


def index_runs(cli, version=None):
    domains = [action.get("domainMetadata", {}) for action in Log(cli).actions(version)]
    stored = [domain for domain in domains if domain.get("domain") == "tidegate.state.1"]
    return json.loads(stored[-1]["configuration"])["runs"]


def is_cut_at_boundaries(cli):
    version = Log(cli).head()
    boundaries = stored_boundaries(cli, version)
    spans = [run.get("keys") for run in index_runs(cli, version)]
    return all(span and not any(span["first"] <= end < span["last"] for end in boundaries) for span in spans)


@pytest.mark.core
def test_a_split_keeps_the_runs_of_other_ranges(start_cluster, eventually, tmp_path):
    cluster = RangeCluster(start_cluster, eventually, tmp_path)
    stream = Stream()
    cluster.load(stream)
    eventually(lambda: is_cut_at_boundaries(cluster.node))
    lowest = min(index_runs(cluster.node), key=lambda run: run["keys"]["first"])
    greatest_boundary = max(stored_boundaries(cluster.node))

    cluster.apply(stream.batch(inserts=40, changes=0))
    eventually(lambda: sum(end > greatest_boundary for end in stored_boundaries(cluster.node)) >= 2)
    eventually(lambda: is_cut_at_boundaries(cluster.node))
    assert lowest in index_runs(cluster.node)
    cluster.check(stream)


def test_keys_that_share_a_rank_are_sampled_once(start_cluster, eventually, tmp_path):
    cluster = RangeCluster(start_cluster, eventually, tmp_path)
    cluster.client.create_table({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    cluster.apply([{"id": f"{number:070}", "seq": 1} for number in range(100)])
    cluster.node.run("optimize", "t")
    version = Log(cluster.node).head()
    cluster.node.run("optimize", "t")
    assert Log(cluster.node).head() == version
    assert stored_boundaries(cluster.node) == []


def test_a_load_commits_its_own_boundaries(start_cluster, tmp_path):
    rows = 150_000
    config = tmp_path / "ranges.yaml"
    config.write_text("cluster: {keys_per_range: 40000, bytes_per_worker: 256KiB}")
    cluster = start_cluster(env={"TIDEGATE_CONFIG": str(config)})
    cluster.wait(workers=3)
    cli = cluster.nodes[0]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    keys = [number * 7919 % rows for number in range(rows)]
    pq.write_table(pa.table({"id": keys, "seq": [1] * rows}), cli.cwd / "load.parquet", row_group_size=10_000)
    version = cli.json("apply", "t", "load.parquet")["version"]
    assert stored_boundaries(cli, version)
    assert is_cut_at_boundaries(cli)
