"""No stored digest confirms a guess of a hidden value or of a condition, and repeated work is still recognized."""

import hashlib
import json
import re
import shutil
import threading

import pyarrow as pa
import pytest
import tidegate
from erasure_rig import codes, files_below, holders, objects_of
from hidden_rig import HIDDEN, SECRET, person
from pyarrow import parquet

TABLE = {"keys": ["id"], "sequence_by": "seq"}
WITHOUT_SECRET = {"mask": {"email": "null"}}


@pytest.fixture(autouse=True)
def secret(cli) -> None:
    cli.env["MASK"] = SECRET


def digests(cli, table: str, data: str = "data") -> set[str]:
    """What a table stores about the content of its input."""
    pattern = rb'(?:"digest":"|content-|stream-|rows-|\\t)([0-9a-f]{16,64})"?\b(?!\\t)'
    files = files_below(cli.cwd / data / "lake" / table)
    return {found.decode() for _, content in files for found in re.findall(pattern, content)}


def lose_data_directory(cli) -> None:
    shutil.rmtree(cli.cwd / "data/raft")
    cli.run("recover")


def run_pipeline(cli, path: str, settings: dict, settle: str = "0s") -> int:
    spec = {"name": "p", "source": {"path": path, "settle": settle}, "tables": [{"name": "t"} | TABLE | settings]}
    cli.run("pipeline", "run", "-f", cli.write("p.json", json.dumps(spec)), "--once")
    return cli.json("table", "describe", "t")["version"]


@pytest.mark.parametrize("hiding", [HIDDEN, WITHOUT_SECRET], ids=["secret", "no secret"])
@pytest.mark.core
def test_a_batch_is_recognized_without_its_plain_digest(cli, hiding: dict) -> None:
    file = cli.write("one.jsonl", [person(1)])
    for name, settings in [("clear", {}), ("t", hiding)]:
        cli.create({"name": name} | TABLE | settings)
        assert [cli.apply(name, file)["version"] for _ in range(2)] == [1, 1]
    assert digests(cli, "clear") and not digests(cli, "clear") & digests(cli, "t")
    named = cli.write("named.jsonl", [person(1)])
    assert cli.apply("t", named, "--batch-id", "b")["version"] == 2
    assert cli.apply("t", [person(1)], "--batch-id", "b")["version"] == 2
    other = cli.write("other/one.jsonl", [person(1, email="other")])
    assert "BATCH_CONTENT_MISMATCH" in cli.fails("apply", "t", other, "--batch-id", "b", code=None)
    lose_data_directory(cli)
    results = [cli.apply("t", named, "--batch-id", "b"), cli.apply("t", file)]
    expected = [(2, False), (1, False)] if "mask_secret" in hiding else [(2, True), (3, True)]
    assert [(result["version"], "REPLAY_MISMATCH" in codes(result)) for result in results] == expected
    other = cli.write("two.jsonl", [person(2)])
    assert "BATCH_CONTENT_MISMATCH" in cli.fails("apply", "t", other, "--batch-id", "b", code=None)


def test_an_upload_is_not_named_after_its_plain_digest(serve) -> None:
    node = serve()
    with tidegate.connect(node.endpoint) as lake:
        for kind, spec in [("keyed", TABLE), ("append", {"mode": "append"})]:
            for name, settings in [(f"clear_{kind}", {}), (kind, HIDDEN)]:
                node.create({"name": name} | spec | settings)
                assert [lake.apply(name, [person(1)]).version for _ in range(2)] == [1, 1]
            plain = digests(node, f"clear_{kind}", "node")
            assert len(plain) >= 3 and holders(plain, files_below(node.cwd / "node/lake" / kind)) == []


def test_hiding_a_column_keys_the_digests_of_earlier_batches(cli) -> None:
    cli.create({"name": "t"} | TABLE)
    file = cli.write("one.jsonl", [person(1)])
    cli.apply("t", file)
    cli.apply("t", file, "--batch-id", "b")
    plain = digests(cli, "t")
    cli.run("table", "hide", "t", "--mask", "email=null")
    assert len(plain) == 2 and holders(plain, files_below(cli.cwd / "data")) == []
    assert [cli.apply("t", file, *flags)["version"] for flags in [[], ["--batch-id", "b"]]] == [1, 2]


def serve_with_sources(cli, serve):
    (cli.cwd / "in").mkdir(exist_ok=True)
    return serve("--config", cli.write("node.yaml", "sources: {directories: [in]}"), data="data")


@pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning")
def test_hiding_a_column_keys_upload_names_and_finished_jobs(cli, serve) -> None:
    node = serve_with_sources(cli, serve)
    rule = {"name": "positive", "expect": "n > 0", "on_violation": "quarantine"}
    node.create({"name": "t", "mode": "append", "expectations": [rule]})
    url = cli.write("in/1.jsonl", [person(4)]).as_uri()
    with tidegate.connect(node.endpoint) as lake:
        uploads = [([person(1), person(1), person(2, n=0)], None), ([person(3, added=1)], "b")]
        for rows, batch_id in [*uploads, (url, None)]:
            lake.apply("t", rows, batch_id)
        plain = digests(cli, "t")
        assert len(plain) >= 7
        for flags in [["--mask", "email=null"], []]:
            receipt = node.json("table", "hide", "t", *flags)
            assert receipt["retained"]["input_digests"].startswith("keyed") and len(receipt["retained"]) == 1
            assert holders(plain, files_below(cli.cwd / "data")) == []
        assert [lake.apply("t", rows, batch_id).version for rows, batch_id in [*uploads, (url, None)]] == [1, 2, 3]
    # Under another batch id, only the row ids can recognize the upload.
    again = cli.cwd / f"rows-{hashlib.sha256(b'b').hexdigest()[:32]}.parquet"
    parquet.write_table(pa.Table.from_pylist(uploads[1][0]), again)
    node.apply("t", again, "--batch-id", "c")
    assert sorted(row["id"] for row in node.json("read", "t")) == [1, 1, 3, 4]
    assert len(node.json("rejects", "t")) == 1
    node.run("verify", "t")


def test_batches_that_wait_while_a_column_is_hidden_store_no_plain_digest(cli, aws, serve, eventually) -> None:
    is_held = threading.Event()
    is_released = threading.Event()

    def hold_data_files(request, forward):
        if request.method == "PUT" and request.path.endswith(".parquet"):
            is_held.set()
            is_released.wait(120)
        return forward()

    url = cli.write("in/1.jsonl", [person(2)]).as_uri()
    name = hashlib.sha256(b"upload").hexdigest()[:32]
    upload = cli.cwd / f"rows-{name}.parquet"
    parquet.write_table(pa.Table.from_pylist([person(3)]), upload)
    config = cli.write("node.yaml", "sources: {directories: [in]}")
    node = serve("--config", config, "--lake", "s3://lake/tables")
    node.create({"name": "t", "mode": "append"})
    node.apply("t", [person(1)])
    aws.intercept = hold_data_files
    hiding = node.json("table", "hide", "t", "--mask", "email=null", "--no-wait")["job_id"]
    assert is_held.wait(120)
    plain_ids = {source: node.apply("t", source, "--no-wait")["batch_id"] for source in [url, upload]}
    is_released.set()
    assert "HIDDEN_VALUES_STORED" not in node.run("job", "wait", hiding, "-o", "json").stdout
    versions = [node.json("batch", "wait", "t", batch_id)["version"] for batch_id in plain_ids.values()]
    plain = [name, *plain_ids.values()]
    eventually(lambda: not holders(plain, files_below(cli.cwd / "node")))
    for (source, batch_id), version in zip(plain_ids.items(), versions, strict=True):
        assert node.json("batch", "wait", "t", batch_id)["version"] == version
        assert [node.apply("t", source, *flags)["version"] for flags in [[], ["--batch-id", batch_id]]] == [version] * 2
    assert sorted(row["id"] for row in node.json("read", "t")) == [1, 2, 3]
    keyed_prefix = b"keyed1".hex()
    assert holders([*plain, f'"digest":"(?!{keyed_prefix})'], objects_of(aws.bucket)) == []


def test_the_receipt_names_a_sequence_of_file_names(cli) -> None:
    cli.create({"name": "t", "keys": ["id"], "sequence_by": ["seq", "_source_file"]})
    cli.apply("t", [person(1)])
    assert "HIDDEN_VALUES_STORED" in codes(cli.json("table", "hide", "t", "--mask", "email=null"))


@pytest.mark.parametrize("padding", [0, pytest.param(1 << 20, marks=pytest.mark.slow)], ids=["small", "large"])
def test_a_job_warns_of_a_lost_key(cli, serve, padding: int) -> None:
    cli.create({"name": "t"} | TABLE | WITHOUT_SECRET)
    file = cli.write("in/1.jsonl", [person(key, email="x" * padding) for key in range(65)])
    cli.apply("t", file, "--batch-id", "b")
    lose_data_directory(cli)
    node = serve_with_sources(cli, serve)
    with tidegate.connect(node.endpoint) as lake:
        for batch_id, version in [("b", 1), (None, 2)]:
            with pytest.warns(tidegate.TidegateWarning) as raised:
                assert lake.apply("t", file.as_uri(), batch_id).version == version
            assert sum("input digests was lost" in str(warning.message) for warning in raised) == 1
    for source in [file, file.as_uri()]:
        assert "REPLAY_MISMATCH" in codes(node.apply("t", source, "--batch-id", "b"))


def test_a_pipeline_keys_its_list_of_applied_files(cli) -> None:
    text = "id,seq,email\n1,1,ann"
    cli.write("in/1.csv", text)
    run_pipeline(cli, "in", {}, settle="1ms")
    plain = digests(cli, "t/_tidegate/pipelines")
    cli.run("table", "hide", "t", "--mask", "email=null")
    assert holders(plain, files_below(cli.cwd / "data")) == []
    cli.write("in/2.csv", text)
    version = run_pipeline(cli, "in", WITHOUT_SECRET, settle="1ms")
    assert len(plain) == 2 and holders(plain, files_below(cli.cwd / "data")) == []
    for name in ["in/1.csv", "in/2.csv"]:
        cli.write(name, text)
    assert run_pipeline(cli, "in", WITHOUT_SECRET) == version


def test_a_pipeline_stores_no_entity_tag(cli, s3) -> None:
    body = json.dumps(person(1)).encode() + b"\n"
    s3.put_object(Key="in/1.jsonl", Body=body)
    version = run_pipeline(cli, "s3://landing/in/", WITHOUT_SECRET)
    assert holders([hashlib.md5(body).hexdigest()], files_below(cli.cwd / "data")) == []
    assert run_pipeline(cli, "s3://landing/in/", WITHOUT_SECRET) == version
    lose_data_directory(cli)
    assert run_pipeline(cli, "s3://landing/in/", WITHOUT_SECRET) == version


def test_a_request_outlives_the_data_directory_but_not_its_cascade_or_its_table(cli) -> None:
    def requests() -> list[str]:
        return [path.name for path in cli.cwd.glob("data/lake/.erased/t/requests/*")]

    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, name STRING); INSERT INTO t VALUES (1, 'ann'), (2, 'bob')")
    cli.run("sql", "CREATE TABLE copied AS SELECT * FROM t")
    receipt = cli.json("erase", "t", "--where", "name = 'ann'", code=1)
    assert "key_hashes" in receipt["retained"] and "backups" in receipt["not_searched"]
    [first] = requests()
    lose_data_directory(cli)
    cli.run("erase", "t", "--where", "name = 'ann'", "--cascade")
    assert [row["name"] for row in cli.json("read", "copied")] == ["bob"]
    cli.run("erase", "t", "--where", "name = 'bob'", code=1)
    assert len(requests()) == 2
    cli.run("erase", "t", "--where", "name = 'bob'", "--cascade")
    assert (requests(), cli.json("read", "copied")) == ([first], [])
    cli.run("sql", "DROP TABLE t")
    assert requests() == []


@pytest.mark.slow
def test_an_erasure_deletes_the_archive_of_batch_ids(serve) -> None:
    node = serve()
    node.create({"name": "t", "maintenance": "manual"} | TABLE)
    with tidegate.connect(node.endpoint) as lake:
        for key in range(260):
            lake.apply("t", [person(key)], f"b{key}")
        archive = node.cwd / "node/lake/t/_tidegate/batches"
        assert list(archive.glob("*"))
        assert lake.erase("t", [1])["rows_deleted"] == 1
        assert not list(archive.glob("*"))
        assert lake.apply("t", [person(259)], "b259").version == 260
