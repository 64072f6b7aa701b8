"""What a batch requests from S3, with a warm, lost, corrupt and disabled cache."""

import shutil
from collections import Counter

import boto3
import pyarrow
import pytest
from pyarrow import parquet
from recorded_s3 import recorded_s3, round_trips

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'", "maintenance": "manual"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with recorded_s3(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture
def store(server, cli, tmp_path):
    cli.env |= server.env | {"TIDEGATE_LAKE": f"s3://lake/{tmp_path.name}"}
    cli.create(SPEC)
    cli.apply("t", [{"id": key, "seq": key % 2, "op": "U"} for key in range(100)])
    return server


def apply(cli, store, number):
    """Needs the index, a deletion vector, a tombstone and a stored row; returns the requests outside and in the log."""
    store.take()
    events = [(number, number + 1, "D"), (number - 1, number + 1, "U"), (99, 0, "U")]
    result = cli.apply("t", [{"id": key, "seq": seq, "op": op} for key, seq, op in events])
    assert (result["deleted"], result["late"]) == (1, 1)
    requests = store.take()
    return [
        Counter(own.method for own in requests if ("/_delta_log/" in own.path) == in_log) for in_log in (False, True)
    ]


def test_a_warm_node_downloads_only_from_the_log(store, serve):
    node = serve(data="data")
    apply(node, store, 1)
    for number in range(2, 6):
        files, log = apply(node, store, number)
        assert (files["PUT"], files["HEAD"], files["GET"], log["PUT"]) == (4, 4, 0, 1)
        assert log.total() <= 10


@pytest.mark.core
def test_commands_share_the_cache_and_survive_its_loss(store, cli):
    cache = cli.cwd / "data/object-cache"
    for number in (1, 2):
        assert apply(cli, store, number)[0] == {"PUT": 4, "HEAD": 4, "LIST": 2}
    for file in cache.iterdir():
        file.write_bytes(b"\xff" * 8 + file.read_bytes()[8:])
    assert apply(cli, store, 3)[0]["GET"] > 0
    shutil.rmtree(cache)
    assert apply(cli, store, 4)[0]["GET"] > apply(cli, store, 5)[0]["GET"]
    shutil.rmtree(cache)
    cli.env["TIDEGATE_STORES_CACHE_SIZE"] = "0"
    apply(cli, store, 6)
    assert not cache.exists()
    expected = {key: key + 2 if key < 6 else key % 2 for key in range(100) if key != 6}
    assert {row["id"]: row["seq"] for row in cli.rows("t")} == expected


def test_verify_reads_the_store_and_not_the_cache(store, serve):
    run = [request.path for request in store.take() if request.path.endswith(".run")][-1]
    client = boto3.client(
        "s3", "us-east-1", endpoint_url=store.url, aws_access_key_id="test", aws_secret_access_key="test"
    )
    where = {"Bucket": "lake", "Key": run.removeprefix("/lake/")}
    client.put_object(**where, Body=bytes(client.head_object(**where)["ContentLength"]))
    done = serve(data="data").run("verify", "t", "--index", code=None)
    assert done.returncode != 0 and "checksum" in done.stdout + done.stderr


def test_views_and_feeds_read_files_concurrently_and_in_order(cli, tmp_path):
    parts = range(10, 50)

    def assert_concurrent(requests, files):
        data = [request for request in requests if "/t/part" in request.path]
        vectors = [request for request in requests if "/t/deletion_vector" in request.path]
        assert files <= len(data) <= 2 * files
        assert round_trips(data) < len(data) * 3 / 4
        assert 1 <= len(vectors) <= 2

    with recorded_s3(tmp_path, delay_seconds=0.03) as store:
        cli.env |= store.env | {"TIDEGATE_LAKE": "s3://lake/changes", "TIDEGATE_STORES_CACHE_SIZE": "0"}
        cli.create(SPEC | {"partition_by": ["part"]})
        cli.apply("t", [{"id": part * 10 + n, "part": part, "seq": 0, "op": "U"} for part in parts for n in range(3)])
        cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT sum(id) AS total FROM t")
        for n in range(2):
            last = cli.apply("t", [{"id": part * 10 + n, "part": part, "seq": 1, "op": "D"} for part in parts])

        store.take()
        cli.run("sql", "REFRESH MATERIALIZED VIEW v")
        assert_concurrent(store.take(), len(parts))
        assert cli.json("sql", "SELECT total FROM v") == [{"total": sum(part * 10 + 2 for part in parts)}]

        store.take()
        changes = cli.json("changes", "t", "--from", str(last["version"]))
        assert_concurrent(store.take(), len(parts))
        assert [(row["_change_type"], row["id"]) for row in changes] == [("delete", part * 10 + 1) for part in parts]


def test_old_rows_are_fetched_concurrently_until_their_file_is_cached(cli, serve, tmp_path):
    rows = 4 << 17
    keys = range(0, rows, 1 << 17)
    load = tmp_path / "load.parquet"
    parquet.write_table(pyarrow.table({"id": range(rows), "seq": [0] * rows, "amount": range(rows)}), load)

    with recorded_s3(tmp_path, delay_seconds=0.05) as store:
        cli.env |= store.env | {"TIDEGATE_LAKE": "s3://lake/old"}
        cli.create(SPEC | {"apply_as_deletes": None, "ignore_null_updates": True})
        cli.apply("t", load)
        loaded = {request.path for request in store.take() if request.path.endswith(".parquet")}
        shutil.rmtree(cli.cwd / "data/object-cache")
        node = serve(data="data")

        def update(offset):
            node.apply("t", [{"id": key + offset, "seq": 1, "amount": None} for key in keys])
            return [request for request in store.take() if request.method == "GET" and request.path in loaded]

        first, *_, last = (update(offset) for offset in range(4))
        of_one_file = [request for request in first if request.path == first[-1].path]
        assert round_trips(of_one_file) < len(of_one_file)
        assert last == []
        expected = [key + offset for key in keys for offset in range(4)]
        assert [row["amount"] for row in node.rows("t", "--where", "seq = 1")] == expected


def test_a_system_without_certificate_authorities_uses_an_http_endpoint(store, cli, tmp_path):
    (tmp_path / "authorities").mkdir()
    cli.env |= {"SSL_CERT_FILE": "/dev/null", "SSL_CERT_DIR": str(tmp_path / "authorities")}
    assert len(cli.json("read", "t")) == 100
