"""`tidegate export` writes plain, sorted Parquet files, and replaces only its own."""

import io
import json
import os
import subprocess
from pathlib import Path

import duckdb
import pyarrow.parquet
import pytest
from open_tables_rig import TYPED, assert_same, delta_rows, events, load, spec, typed_events
from support.mock_aws import DENIED


@pytest.mark.core
def test_an_export_has_the_live_rows_of_one_version(any_cli):
    cli, out = any_cli, any_cli.cwd / "out"
    cli.create(spec(columns=TYPED, iceberg=None, partition_by=["day"]))
    assert cli.json("export", "t", out)["rows"] == 0
    assert pyarrow.parquet.read_table(out).column_names == list(TYPED)
    load(cli, make=typed_events)
    for version in ([], ["--version", 1]):
        exported = cli.json("export", "t", out, *version)
        rows = pyarrow.parquet.read_table(out)
        assert_same(delta_rows(cli, "t", *version), rows)
        assert rows["id"].to_pylist() == sorted(rows["id"].to_pylist())
        assert json.loads((out / "_SUCCESS").read_text()) == exported
    assert not list(cli.cwd.glob("_tidegate-export*"))


def test_a_small_budget_gives_several_files_in_key_order(cli):
    cli.create(spec(iceberg=None))
    for first in (1, 0):
        cli.apply("t", events(range(first, 30_000, 2), 1, note="x" * 300))
    files = cli.json("export", "t", "out", "--memory", "1MiB")["files"]
    keys = [key for name in files for key in pyarrow.parquet.read_table(cli.cwd / "out" / name)["id"].to_pylist()]
    assert len(files) > 1 and files == sorted(files) and keys == list(range(30_000))


def test_a_failed_export_leaves_the_previous_one(cli):
    cli.create(spec(iceberg=None))
    load(cli)
    cli.run("export", "t", "out")
    before = {path: path.read_bytes() for path in (cli.cwd / "out").iterdir()}
    max(Path(cli.location("t")).glob("*.parquet")).write_bytes(b"damaged")
    cli.fails("export", "t", "out", code=None)
    assert {path: path.read_bytes() for path in (cli.cwd / "out").iterdir()} == before


def test_other_files_are_never_replaced(cli):
    cli.create(spec(iceberg=None))
    cli.write("out/part-00000.parquet", "mine")
    for location, why in [
        ("out", "is not part of an export"),
        ("out/part-00000.parquet", "is a file"),
        (f"{cli.location('t')}/out", "is within a Delta table"),
        (".", "is the working directory"),
    ]:
        assert why in cli.fails("export", "t", location)
    assert os.listdir(cli.cwd / "out") == ["part-00000.parquet"]


def test_a_file_that_arrived_during_a_killed_export_is_kept(cli):
    cli.create(spec(iceberg=None))
    cli.write("_tidegate-export-out/mine.txt", "mine")
    cli.write(f"_tidegate-export-out/export-{0:016}-00000.parquet", "replaced")
    [name] = cli.json("export", "t", "out")["files"]
    assert sorted(os.listdir(cli.cwd / "out")) == ["_SUCCESS", name, "mine.txt"]


def test_an_export_to_an_object_store(cli, aws):
    cli.create(spec(iceberg=None))
    load(cli)
    cli.run("export", "t", "s3://lake/out/", "--version", 1)
    [name] = cli.json("export", "t", "s3://lake/out")["files"]
    assert [own.key for own in aws.bucket.objects.all()] == ["out/_SUCCESS", f"out/{name}"]
    content = aws.bucket.Object(f"out/{name}").get()["Body"].read()
    assert_same(delta_rows(cli), pyarrow.parquet.read_table(io.BytesIO(content)))


def export_with_a_fault(cli, aws, is_faulty, is_done=False):
    """Replaces an export while some requests fail. Returns the files before, the command and the files after."""

    def files():
        return {own.key.removeprefix("out/"): own.get()["Body"].read() for own in aws.bucket.objects.all()}

    def fail(request, forward):
        response = forward() if is_done or not is_faulty(request) else None
        return DENIED if is_faulty(request) else response

    cli.create(spec(iceberg=None))
    load(cli)
    cli.run("export", "t", "s3://lake/out", "--version", 1)
    before, aws.intercept = files(), fail
    return before, cli.run("export", "t", "s3://lake/out", code=None), files()


def writes(prefix):
    return lambda request: request.method == "PUT" and request.path.startswith(f"/lake/out/{prefix}")


@pytest.mark.parametrize(
    ("prefix", "is_done"), [("_tidegate-export", False), ("export-", False), ("export-", True), ("_SUCCESS", False)]
)
def test_a_failed_export_leaves_the_previous_one_in_an_object_store(cli, aws, prefix, is_done):
    before, done, after = export_with_a_fault(cli, aws, writes(prefix), is_done)
    assert done.returncode == 1 and after == before


def test_an_export_whose_last_response_is_lost_is_complete(cli, aws):
    before, done, after = export_with_a_fault(cli, aws, writes("_SUCCESS"), is_done=True)
    assert done.returncode == 0 and after != before
    assert set(after) == {"_SUCCESS", *json.loads(after["_SUCCESS"])["files"]}


def test_files_that_cannot_be_deleted_are_reported(cli, aws):
    _, done, after = export_with_a_fault(cli, aws, lambda request: request.method in ("POST", "DELETE"))
    assert done.returncode == 1 and "two exports" in done.stderr
    [name] = json.loads(after["_SUCCESS"])["files"]
    assert_same(delta_rows(cli), pyarrow.parquet.read_table(io.BytesIO(after[name])))


def test_a_filter_finds_nan_in_plain_parquet(cli):
    columns = [{"name": "id", "type": "long"}, {"name": "f", "type": "double"}]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "id", "schema": columns})
    cli.apply("t", cli.write("rows.csv", "id,f\n1,1\n2,NaN\n3,2\n"))
    cli.run("export", "t", "out")
    with (cli.cwd / "read.parquet").open("wb") as output:
        subprocess.run([cli.binary, "read", "t", "-o", "parquet"], cwd=cli.cwd, env=cli.env, stdout=output, check=True)
    for files in ("out/*.parquet", "read.parquet"):
        assert duckdb.sql(f"SELECT id FROM '{cli.cwd / files}' WHERE f > 5").fetchall() == [(2,)]


def test_key_ranges_of_a_history_table_follow_each_other(cli):
    cli.create(spec(iceberg=None, stored_as_scd_type=2))
    for seq, keys in enumerate([range(0, 9_000), range(0, 9_000, 3)], 1):
        cli.apply("t", events(keys, seq, note=f"{seq}" * 300))
    cli.run("optimize", "t", "--full")
    exported = cli.json("export", "t", "out", "--memory", "1MiB")
    rows = pyarrow.concat_tables(pyarrow.parquet.read_table(cli.cwd / "out" / name) for name in exported["files"])
    assert_same(delta_rows(cli, "t"), rows)
    assert rows.equals(rows.sort_by([("id", "ascending"), ("__START_AT", "ascending")]))


def test_rows_that_are_much_larger_than_their_files_are_sorted_on_disk(cli):
    columns = "n id, 1 seq, repeat('x', 300 - n // 1000) b, n % 7 c, (n % 100)::DECIMAL(15, 2) d, 'ab' e"
    duckdb.sql(f"COPY (SELECT {columns} FROM range(200000) t(n)) TO '{cli.cwd / 'rows.parquet'}'")
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    cli.apply("t", "rows.parquet")
    for memory in ("8MiB", "64MiB"):
        cli.run("--memory", memory, "export", "t", "out")
        assert pyarrow.parquet.read_table(cli.cwd / "out")["id"].to_pylist() == list(range(200_000))
