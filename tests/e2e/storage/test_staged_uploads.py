"""A cluster stages an upload in the lake when it does not fit in the coordinator's spool."""

import subprocess

import duckdb
import pyarrow.parquet as pq
import pytest
import tidegate
from support.live_files import files_in, paths_below
from werkzeug import Response

ROWS = 30_000
COLUMNS = {"id": "long", "seq": "long", "value": "string"}
SPEC = {
    "name": "t",
    "keys": ["id"],
    "sequence_by": "seq",
    "schema": [{"name": name, "type": kind} for name, kind in COLUMNS.items()],
}


def events(seq):
    """About 1 MB, even when compressed."""
    value = f"md5(n || '-{seq}') || md5(n || '+{seq}')"
    return duckdb.sql(f"SELECT n AS id, {seq}::BIGINT AS seq, {value} AS value FROM range({ROWS}) t(n)")


@pytest.mark.parametrize("store", ["local", "s3"])
@pytest.mark.sampled(2)
def test_uploads_beyond_the_spool_are_applied_and_then_deleted(request, cli, serve, free_port, eventually, store):
    bucket = request.getfixturevalue("s3") if store == "s3" else None
    lake = "s3://landing/lake" if bucket else cli.cwd / "lake"

    def staged():
        return list(bucket.objects.filter(Prefix="lake/.uploads/") if bucket else files_in(lake / ".uploads"))

    port = free_port()
    config = cli.write("node.yaml", "limits: {spool_bytes: 256KiB}\ncluster: {bytes_per_worker: 1KiB}\n")
    shared = ("--config", config, "--peers", f"http://127.0.0.1:{port}", "--lake", lake)
    node = serve(*shared, "--roles", "meta,coordinator", port=port)
    for number in range(2):
        serve(*shared, "--roles", "worker", data=f"worker-{number}")
    eventually(lambda: node.run("cluster", "status", "-o", "json", code=None).stdout.count('"worker"') >= 2)
    node.create(SPEC)
    client = tidegate.connect(node.endpoint)

    def upload_files(seq):
        table = events(seq).to_arrow_table()
        # The first file is complete when the spool overflows.
        (cli.cwd / "in").mkdir()
        pq.write_table(table.slice(0, 100), cli.cwd / "in/a.parquet")
        pq.write_table(table.slice(100), cli.cwd / "in/b.parquet", row_group_size=5_000)
        node.apply("t", "in")

    def upload_text(seq):
        events(seq).write_csv(str(cli.cwd / "in.csv"))
        node.apply("t", "in.csv")

    def upload_columns(seq):
        client.apply("t", events(seq).to_arrow_table().to_reader(max_chunksize=1_000))

    def upload_records(seq):
        client.apply("t", events(seq).to_arrow_table().to_pylist())

    for seq, upload in enumerate([upload_files, upload_text, upload_columns, upload_records]):
        upload(seq)
        rows = [tuple(row.values()) for row in node.rows("t")]
        assert rows == events(seq).order("id").fetchall(), upload.__name__
        eventually(lambda: not staged())

    cli.write("broken.parquet", b"x" * 1_000_000)
    assert "broken.parquet" in node.fails("apply", "t", "broken.parquet")
    eventually(lambda: not staged())


def start_alone(cli, serve, port, lake):
    config = cli.write("node.yaml", "limits: {spool_bytes: 256KiB}\n")
    return serve("--config", config, "--peers", f"http://127.0.0.1:{port}", "--lake", lake, port=port)


def large_text(megabytes):
    return b"id,seq,value\n" + (b"1,1," + b"x" * 995 + b"\n") * (megabytes * 1_000)


@pytest.mark.core
def test_a_restart_deletes_the_upload_that_a_kill_interrupted(binary, cli, serve, free_port, eventually):
    port, lake = free_port(), cli.cwd / "lake"
    node = start_alone(cli, serve, port, lake)
    eventually(lambda: node.run("table", "list", code=None).returncode == 0)
    node.create(SPEC)
    command = [binary, "apply", "t", "-", "--format", "csv", "--endpoint", node.endpoint]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, env=node.env) as client:
        client.stdin.write(large_text(32))
        client.stdin.flush()
        eventually(lambda: files_in(lake / ".uploads"))
        node.process.kill()
        node.process.wait()
        client.kill()
    start_alone(cli, serve, port, lake)
    eventually(lambda: not paths_below(lake / ".uploads"))


def test_a_failed_last_part_aborts_the_multipart_upload(aws, s3, cli, serve, free_port, eventually):
    def deny_second_part(request, forward):
        is_denied = "/.uploads/" in request.path and request.args.get("partNumber") == "2"
        response = forward()
        return Response("<Error><Code>AccessDenied</Code></Error>", 403) if is_denied else response

    node = start_alone(cli, serve, free_port(), "s3://landing/lake")
    eventually(lambda: node.run("table", "list", code=None).returncode == 0)
    node.create(SPEC)
    aws.intercept = deny_second_part
    assert "PERMISSION_DENIED" in node.fails("apply", "t", cli.write("large.csv", large_text(28)))
    eventually(lambda: not list(s3.multipart_uploads.all()))
