"""An erasure reads and rewrites only the files and index runs that can hold its keys."""

import random
from pathlib import Path

import pytest
from erasure_rig import KINDS, files_below, holders
from support.sample_seed import SEED

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "maintenance": "manual"}


def runs(cli):
    return set(Path(cli.location("t")).glob("_tidegate/index/*.run"))


@pytest.mark.core
def test_files_and_runs_of_other_key_ranges_are_left_alone(any_cli):
    cli = any_cli
    cli.create(SPEC)
    cli.apply("t", [{"id": key, "seq": 1} for key in range(500)])
    [other_file] = Path(cli.location("t")).glob("*.parquet")
    other_runs = runs(cli)
    cli.apply("t", [{"id": key, "seq": 1} for key in range(500, 520)])
    before = runs(cli)

    content = other_file.read_bytes()
    other_file.write_bytes(bytes(len(content)))
    assert cli.json("erase", "t", "--key", 505, "--where", "id = 506", "--dry-run")["rows_deleted"] == 2
    other_file.write_bytes(content)

    cli.run("erase", "t", "--key", 505)
    assert runs(cli) & before == other_runs != before
    assert cli.json("verify", "t", "--index")["rows"] == 519
    cli.run("verify", "t", "--erased")


def test_a_corrupt_index_is_rebuilt(cli):
    cli.create(SPEC)
    cli.apply("t", [{"id": key, "seq": 1} for key in range(5)])
    [run] = runs(cli)
    run.write_bytes(bytes(run.stat().st_size))
    cli.run("erase", "t", "--key", 1)
    assert cli.json("verify", "t", "--index")["rows"] == 4


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", ["plain", "history", "soft"])
def test_a_table_with_erasures_equals_one_that_never_had_the_keys(cli, kind):
    rng = random.Random(f"{SEED}{kind}")
    erased = rng.sample(range(30), 8)
    for name in ("t", "expected"):
        cli.create({"name": name} | KINDS[kind])
    for number, key in enumerate(erased):
        events = [
            {"id": other, "seq": rng.randrange(50) * 10 + number, "op": rng.choice("uud"), "n": rng.randrange(2)}
            for other in rng.sample(range(30), 15)
        ]
        cli.apply("t", events)
        cli.apply("expected", [event for event in events if event["id"] not in erased])
        if number % 2:
            cli.run("erase", "t", "--key", erased[number - 1], "--key", key, "--block")
            cli.run("verify", "t", "--index")
    assert sorted(cli.json("read", "t"), key=repr) == sorted(cli.json("read", "expected"), key=repr)


def test_workers_remove_the_keys_that_bound_the_shards_of_an_index(start_cluster):
    cluster = start_cluster(env={"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1KiB"})
    cluster.wait(workers=3)
    cli = cluster.nodes[0]
    keys = [f"person-{number:04}" for number in range(2000)]
    cli.create(SPEC)
    cli.apply("t", [{"id": key, "seq": 1, "note": random.Random(key).random()} for key in keys])
    cli.run("optimize", "t", "--full")
    # This builds the index as shards, whose bounds are keys in hex digits.
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    log = b"".join(data for _, data in files_below(Path(cli.location("t")) / "_delta_log"))
    bounds = [key for key in keys if key.encode().hex().encode() in log]
    assert len(bounds) > 2

    cli.run("erase", "t", "--keys", cli.write("keys", "\n".join(bounds)), "--block")
    assert holders(bounds + [key.encode().hex() for key in bounds], files_below(cli.cwd / "lake")) == []
    result = cli.apply("t", [{"id": key, "seq": 2} for key in keys])
    assert (result["inserted"], result["updated"]) == (0, len(keys) - len(bounds))
    cli.run("verify", "t", "--index")
