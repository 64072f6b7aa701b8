"""What each role sees of a table's key ranges, and the metrics of shares and caches."""

import dataclasses
import json
import shutil

import pytest
import tidegate
from operations_rig import EVENT, TOKENS, Rig, acting_as, spec, status

TABLE = "shop.orders"


@pytest.mark.core
def test_ranges_show_their_keys_to_readers_and_their_owners_to_operators(request, free_port, eventually):
    rig = Rig(request)
    port = free_port()
    cluster = {"peers": [f"https://127.0.0.1:{port}"], "keys_per_range": 20}
    config = {"tls": rig.tls, "auth": rig.auth, "lake": rig.directory / "lake", "cluster": cluster}
    node = rig.node(port, **config)
    other = rig.node(roles=["worker"], **config)
    eventually(lambda: rig.is_ready(node) and rig.is_ready(other))
    node.create(spec(TABLE, keys=["note", "id"]))
    keys = [[f"planted-{number:03}", 2**60 + number] for number in range(100)]

    def ranges_for(role):
        return node.json("table", "describe", TABLE, env=acting_as(role)).get("key_ranges")

    def optimized_ranges():
        node.run("optimize", TABLE)
        return ranges_for("admin")

    assert ranges_for("admin") is None
    node.apply(TABLE, [{"note": note, "id": number, "seq": 1} for note, number in keys])
    ranges = eventually(optimized_ranges)
    ends = [keys.index(item["last_key"]) + 1 for item in ranges[:-1]]
    assert ranges[-1]["last_key"] is None
    assert [item["keys"] for item in ranges] == [b - a for a, b in zip([0, *ends], [*ends, len(keys)], strict=True)]
    workers = {member["node_id"]: member["endpoint"] for member in status(node)["nodes"]}
    assert {item["owner"]: item["owner_endpoint"] for item in ranges} == workers
    assert ranges_for("operator") == [item | {"last_key": None} for item in ranges]
    assert ranges_for("reader") == [item | {"owner": None, "owner_endpoint": None} for item in ranges]

    for role in ("admin", "operator", "reader"):
        text = node.run("table", "describe", TABLE, "-o", "table", env=acting_as(role)).stdout
        page = rig.fetch(node, f"/api/table?table={TABLE}", TOKENS[role])[1]
        for shown in (text, page):
            assert ("planted" in shown, node.endpoint in shown) == (role != "operator", role != "reader")
        with tidegate.connect(node.endpoint, token=TOKENS[role], ca_cert=str(rig.authority.path)) as connection:
            assert list(map(dataclasses.asdict, connection.describe(TABLE).key_ranges)) == ranges_for(role)
    assert json.loads(json.loads(page)["key_ranges"][0]["last_key"]) == ranges[0]["last_key"]

    metrics = eventually(lambda: (found := rig.metrics(node)).get("tidegate_scrape_complete") and found)
    assert "planted" not in str(metrics)
    assert metrics[f'tidegate_table_key_ranges{{table="{TABLE}"}}'] == len(ranges)
    for worker in workers:
        for field in ("keys", "index_bytes"):
            expected = sum(item[field] for item in ranges if item["owner"] == worker)
            assert metrics[f'tidegate_worker_{field}{{table="{TABLE}",node="{worker}"}}'] == expected


def test_a_lost_cache_counts_misses_once(request, cli, s3):
    rig = Rig(request)
    node = rig.node(lake="s3://landing/lake")
    node.create(spec(TABLE))
    node.apply(TABLE, [EVENT | {"id": key} for key in range(1000)])
    shutil.rmtree(cli.cwd / f"data-{node.port}/object-cache")
    runs = [item.size for item in s3.objects.all() if item.key.endswith(".run")]
    for key in range(2):
        node.apply(TABLE, [EVENT | {"id": key, "seq": 2}])
        metrics = rig.metrics(node)
        assert metrics['tidegate_cache_misses_total{kind="index"}'] == len(runs)
        assert metrics['tidegate_cache_downloaded_bytes_total{kind="index"}'] == sum(runs)
