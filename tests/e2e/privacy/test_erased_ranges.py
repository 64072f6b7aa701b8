"""An erased key is not the boundary of a key range, nor the bound of an index run or a state file."""

import concurrent.futures
import json
from collections.abc import Iterable

import pyarrow.parquet
import pytest
from erasure_rig import CDC, COLUMNS, codes, files_below, holders

KEYS = [f"person-{number:03}" for number in range(120)]
INDEX = "tidegate.state.1"


class Table:
    """The table `t` in a cluster of two workers with tiny ranges."""

    def __init__(self, cli) -> None:
        self.cli = cli
        self.sequence = 0

    def load(self, **settings: object) -> None:
        schema = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
        self.cli.create({"name": "t", "schema": schema, "checkpoint": {"commits": 2}} | CDC | settings)
        self.apply(KEYS)
        self.divide()

    def divide(self) -> None:
        self.cli.run("optimize", "t")
        assert len(self.boundaries()) >= 3

    def apply(self, keys: Iterable[str], op: str = "u") -> None:
        self.sequence += 1
        self.cli.apply("t", [{"id": key, "seq": self.sequence, "op": op, "note": "x"} for key in keys])

    def domain(self, name: str) -> dict:
        """Its latest content, from the commits and the first checkpoint."""
        log = self.cli.cwd / "lake/t/_delta_log"
        checkpoints = sorted(log.glob("*.checkpoint.parquet"))[:1]
        actions = [action for path in checkpoints for action in pyarrow.parquet.read_table(path).to_pylist()]
        actions += [json.loads(line) for path in sorted(log.glob("*.json")) for line in path.read_text().splitlines()]
        domains = {item["domain"]: item for action in actions if (item := action.get("domainMetadata"))}
        return json.loads(domains.get(name, {}).get("configuration") or "{}")

    def boundaries(self) -> list[str]:
        return [bytes.fromhex(rank).decode() for rank in self.domain("tidegate.ranges").get("boundaries", [])]

    def holders(self, key: str) -> list[str]:
        directories = [self.cli.cwd / name for name in ("lake", "node0", "worker")]
        return holders([key, key.encode().hex()], files_below(*directories))

    def erase(self, key: str) -> None:
        assert self.holders(key)
        assert self.cli.json("erase", "t", "--key", key)["matched"]
        assert self.holders(key) == []

    def check(self, keys: Iterable[str]) -> None:
        assert {row["id"] for row in self.cli.rows("t")} == set(keys)
        self.cli.run("verify", "t", "--index")
        self.cli.run("verify", "t", "--erased")


@pytest.fixture
def table(cli, start_cluster) -> Table:
    cluster = start_cluster("--config", cli.write("node.yaml", "cluster: {keys_per_range: 10}"), voters=1)
    cluster.start_worker("worker")
    cluster.wait(workers=2)
    return Table(cluster.nodes[0])


@pytest.mark.parametrize("scd_type", [pytest.param(1, marks=pytest.mark.core), 2])
def test_an_erasure_removes_only_its_own_bounds(table: Table, scd_type: int) -> None:
    table.load(stored_as_scd_type=scd_type)
    boundaries = table.boundaries()
    # Erasing the first key of a range leaves a span that starts just after the boundary.
    erased = [KEYS[KEYS.index(boundaries[0]) + 1], boundaries[0]]
    table.apply([*erased, KEYS[0]], "d")
    assert any("keys" in file for file in table.domain("tidegate.state.0")["files"])
    for key in erased:
        table.erase(key)
    assert table.boundaries() == boundaries[1:]
    for run in table.domain(INDEX)["runs"]:
        assert not any(run["keys"]["first"] <= end.encode().hex() < run["keys"]["last"] for end in boundaries[1:])
    others = set(KEYS) - set(erased)
    table.apply(others)
    table.check(others)


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_key_that_only_the_ranges_remember_is_erased(table: Table, is_restored: bool) -> None:
    table.load(apply_as_truncates="op = 't'", deleted_file_retention="0s")
    key = table.boundaries()[1]
    if is_restored:
        table.cli.run("restore", "t", "--version", 0)
    else:
        table.apply(KEYS[:1], "t")
    table.apply(KEYS[:2])
    assert (key in table.boundaries()) != is_restored
    table.cli.run("vacuum", "t")
    assert all("_delta_log" in name for name in table.holders(key) if "/lake/" in name)
    assert "ERASURE_UNVERIFIED" in codes(table.cli.json("erase", "t", "--where", f"id = '{key}'", "--dry-run"))
    table.erase(key)
    table.check(KEYS[:2])


def test_a_concurrent_split_brings_no_boundary_back(table: Table) -> None:
    table.load()
    keys = set(KEYS)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for number in range(3):
            added = [f"{number}-{item:03}" for item in range(100)]
            table.apply(added)
            # An erasure that finds the boundary again rebuilds the index, which deletes all boundaries.
            if not table.boundaries():
                table.divide()
            key = table.boundaries()[-1]
            # The erasure may cancel it.
            split = pool.submit(table.cli.run, "optimize", "t", code=None)
            table.cli.run("erase", "t", "--key", key)
            split.result()
            assert table.holders(key) == []
            keys = keys.union(added) - {key}
    table.check(keys)


def test_hiding_deletes_the_boundaries_and_a_rename_keeps_them(table: Table) -> None:
    table.load()
    boundaries = table.boundaries()
    table.cli.run("table", "alter", "t", "--rename-column", "n", "number")
    assert table.boundaries() == boundaries
    table.cli.run("table", "hide", "t", "--mask", "note=null")
    assert table.boundaries() == []
    table.divide()
    table.check(KEYS)
