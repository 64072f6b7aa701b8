"""Snapshots as input, and resyncs of streamed tables."""

import gzip

import pyarrow
import pyarrow.parquet
import pytest


def spec(*extra_columns, **fields):
    types = [("id", "long"), ("v", "string"), *extra_columns]
    schema = [{"name": name, "type": kind} for name, kind in types]
    return {"name": "t", "schema": schema, "keys": ["id"], "mode": "snapshot"} | fields


def rows(values):
    return [{"id": key, "v": v} for key, v in enumerate(values) if v != "-"]


def counts(result):
    return tuple(result[name] for name in ("inserted", "updated", "deleted", "unchanged"))


@pytest.mark.core
def test_unchanged_rows_are_not_rewritten_and_a_retry_applies_once(any_cli):
    any_cli.create(spec(snapshot_version_type="date"))
    path = any_cli.write("export.csv", "id,v\n1,a\n2,\n")
    any_cli.apply("t", path, "--snapshot-version", "2026-01-01")
    second = any_cli.apply("t", path, "--snapshot-version", "2026-01-02")
    assert counts(second) == (0, 0, 0, 2)
    assert (second["files_written"], second["files_touched"], second["watermark"]) == (0, 0, "2026-01-02")
    assert any_cli.apply("t", path, "--snapshot-version", "2026-01-02")["version"] == second["version"] == 2


def test_rejected_snapshots_change_nothing(cli):
    cli.create(spec(("n", "long"), max_delete_fraction=0.25, on_invalid="quarantine", stored_as_scd_type=2))
    cli.apply("t", rows("abcd"), "--snapshot-version", 4)
    cli.apply("t", rows("efgh"), "--snapshot-version", 5)
    for content, flags, message in [
        (rows("abcd"), [], "NULL_SNAPSHOT_VERSION"),
        (rows("abcd"), ["--snapshot-version", 5], "greater than 5, found 5"),
        (rows("abcd") + rows("a"), ["--snapshot-version", 6], "record 1 and bad.jsonl record 5 have the same key"),
        (rows("a") * 9000, ["--snapshot-version", 6, "--memory", "1MiB"], "DUPLICATE_KEY"),
        (rows("ab"), ["--snapshot-version", 6], "would delete 2 of 4 rows"),
        (rows("abc") + [{"id": 3, "n": "x"}], ["--snapshot-version", 6], "would delete its key"),
    ]:
        assert message in cli.fails("apply", "t", cli.write("bad.jsonl", content), *flags)
    result = cli.apply("t", rows("efg") + [{"id": None}], "--snapshot-version", 6)
    assert (result["version"], result["quarantined"], counts(result)) == (3, 1, (0, 1, 0, 3))


@pytest.mark.parametrize("scd, expected", [(1, (5, 30, 5, 29965)), (2, (35, 35, 0, 29965))])
def test_parquet_snapshots_larger_than_memory(cli, scd, expected):
    cli.create({"name": "t", "keys": ["id"], "mode": "snapshot", "stored_as_scd_type": scd})
    first = [{"id": f"k{key:05}", "v": key} for key in range(30000)]
    second = [{"id": f"k{key:05}", "v": key + (key % 1000 == 9)} for key in range(5, 30005)]
    for version, content in enumerate([first, second]):
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(content), cli.cwd / "export.parquet")
        result = cli.apply("t", "export.parquet", "--snapshot-version", version, "--memory", "2MiB")
    assert counts(result) == expected
    assert cli.rows("t", "--columns", "id,v", *(["--as-of", 1] if scd == 2 else [])) == second


@pytest.mark.parametrize("fields", [{}, {"stored_as_scd_type": 2}, {"delete_mode": "soft"}])
def test_a_resync_replaces_only_what_is_older_than_its_position(cli, fields):
    streamed = {"mode": "cdc", "sequence_by": "seq", "except_column_list": ["seq"], "max_delete_fraction": 0.2}
    cli.create(spec(("seq", "long"), ("extra", "string"), **streamed, **fields))
    sequences = [10, 10, 10, 50, 60, 60]
    cli.apply("t", [{"id": key, "v": "a", "seq": seq, "extra": "x"} for key, seq in enumerate(sequences)])
    dump = cli.write("dump.csv", "id,v\n0,a\n1,z\n3,z\n4,z\n6,z\n")
    assert "NO_SNAPSHOT_POSITION" in cli.fails("apply", "t", dump, "--snapshot")
    assert "TOO_MANY_DELETES" in cli.fails("apply", "t", dump, "--snapshot-position", 70)
    assert cli.apply("t", dump, "--snapshot", "--snapshot-position", 50)["watermark"] == 60
    cli.apply("t", [{"id": key, "v": "late", "seq": 40} for key in (0, 2, 7)])
    current = [row for row in cli.rows("t") if row.get("__END_AT") is None and not row.get("is_deleted")]
    assert {row["id"]: row["v"] for row in current} == {0: "a", 1: "z", 3: "a", 4: "a", 5: "a", 6: "z"}
    assert [row["extra"] for row in current] == ["x"] * 5 + [None]
    cli.run("verify", "t", "--index")


def test_rows_recognized_by_digest_still_count_as_duplicates_and_survive_a_new_column(cli):
    cli.create(spec())
    content, small = rows([f"{key**7}" for key in range(5000)]), ("--memory", "1MiB", "--snapshot-version")
    cli.apply("t", content[:2500], *small, 1)
    cli.apply("t", content, *small, 2)
    cli.run("optimize", "t")
    for repeated in (content[7], content[7] | {"v": "other"}):
        path = cli.write("bad.jsonl", [*content, repeated])
        assert "and another record have the same key" in cli.fails("apply", "t", path, *small, 3)
    content[-1] = content[-1] | {"added": 1}
    assert counts(cli.apply("t", content[1:], *small, 3)) == (0, 1, 1, 4998)


def test_a_blank_snapshot_fails_unless_something_confirms_it(any_cli):
    cli = any_cli
    cli.create(spec())
    cli.apply("t", rows("ab"), "--snapshot-version", 1)
    for name, content in {"a.csv": "", "a.jsonl": "", "b.jsonl": "\n", "a.jsonl.gz": gzip.compress(b"")}.items():
        assert "found an empty file" in cli.fails("apply", "t", cli.write(name, content), "--snapshot-version", 2)
    cli.write("marked/a.jsonl", ""), cli.write("marked/_SUCCESS", "")
    for version, source in enumerate([cli.write("header.csv", "id,v\n"), cli.write("list.json", "[]"), "marked"], 1):
        result = cli.apply("t", source, "--snapshot-version", 2 * version)
        assert (result["deleted"], result["warnings"]) == (2, [])
        cli.apply("t", rows("ab"), "--snapshot-version", 2 * version + 1)
    cli.create(spec(name="free", max_delete_fraction=1))
    cli.apply("free", rows("ab"), "--snapshot-version", 1)
    assert cli.apply("free", "a.jsonl", "--snapshot-version", 2)["deleted"] == 2


def test_a_snapshot_with_an_unfinished_or_missing_part_fails(any_cli):
    cli = any_cli
    cli.create(spec())
    cli.write("out/x-00000-of-00002.jsonl", rows("a"))
    assert "only 1 of the 2 parts" in cli.fails("apply", "t", "out", "--snapshot-version", 1)
    last = cli.write("out/x-00001-of-00002.jsonl.tmp", rows("-b"))
    for source in ["out", "out/*.jsonl"]:
        assert f"{last.name} is still being written" in cli.fails("apply", "t", source, "--snapshot-version", 1)
    hidden = last.rename(last.with_name(f".{last.name}"))
    assert f"{hidden.name} is still being written" in cli.fails("apply", "t", "out", "--snapshot-version", 1)
    hidden.rename(last.with_suffix(""))
    cli.write("out/.notes.tmp", "x"), cli.write("out/_logs.tmp", "x")
    cli.write("out/_temporary/0/x.jsonl", rows("--c"))
    assert "_temporary/0/x.jsonl" in cli.fails("apply", "t", "out", "--snapshot-version", 1)
    cli.write("out/_SUCCESS", "")
    cli.apply("t", "out", "--snapshot-version", 1)
    assert cli.rows("t") == rows("ab")


def test_a_prefix_is_checked_like_a_directory(cli, s3):
    cli.create(spec())
    cli.apply("t", rows("ab"), "--snapshot-version", 1)
    command = ("t", "s3://landing/out/", "--snapshot-version", 2)
    s3.put_object(Key="out/a.jsonl.gz", Body=gzip.compress(b""))
    assert "found an empty file" in cli.fails("apply", *command)
    s3.put_object(Key="out/_SUCCESS", Body=b"")
    s3.put_object(Key="out/b.jsonl.tmp", Body=b"")
    assert "still being written" in cli.fails("apply", *command)
    s3.Object("out/b.jsonl.tmp").delete()
    assert cli.apply(*command)["deleted"] == 2


def test_a_second_resync_needs_a_greater_position(cli):
    cli.create(spec(("seq", "long"), mode="cdc", sequence_by="seq", except_column_list=["seq"]))
    cli.apply("t", rows("ab"), "--snapshot-position", 5)
    corrected = cli.write("corrected.jsonl", rows("x-c"))
    assert "already resynced" in cli.fails("apply", "t", corrected, "--snapshot-position", 5)
    assert cli.rows("t") == rows("ab")
    cli.apply("t", corrected, "--snapshot-position", 6)
    assert cli.rows("t") == rows("x-c")


def test_an_scd_2_table_is_resynced_over_workers(start_cluster):
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env={"TIDEGATE_CLUSTER_BYTES_PER_WORKER": "1"})
    for name in ("worker-1", "worker-2"):
        cluster.start_worker(name)
    cluster.wait(workers=2)
    [node] = cluster.nodes
    streamed = {"mode": "cdc", "sequence_by": "seq", "except_column_list": ["seq"], "keys": ["v"]}
    node.create(spec(("seq", "long"), stored_as_scd_type=2, max_delete_fraction=0.2, **streamed))
    content = rows([f"k{key:02}" for key in range(50)])
    node.apply("t", [row | {"seq": 1} for row in content])
    content[-1]["id"] = -1
    assert counts(node.apply("t", content[10:], "--snapshot-position", 5)) == (1, 11, 0, 39)
    assert node.rows("t", "--as-of", 5, "--columns", "id,v") == content[10:]


@pytest.mark.parametrize("memory", ["1MiB", "1GiB"])
@pytest.mark.parametrize("scd", [1, 2])
def test_a_column_that_a_snapshot_lacks_is_null(cli, scd, memory):
    cli.create(spec(stored_as_scd_type=scd))
    full = cli.write("1.csv", "id,v,region\n" + "".join(f"{key},{key**7},north\n" for key in range(5000)))
    cli.apply("t", full, "--snapshot-version", 1)
    without = cli.write("2a.csv", "id,v\n0,new\n" + "".join(f"{key},{key**7}\n" for key in range(1, 4999)))
    with_column = cli.write("2b.csv", f"id,v,region\n4999,{4999**7},north\n")
    cli.apply("t", without, with_column, "--snapshot-version", 2, "--memory", memory)
    assert [row["region"] for row in cli.rows("t") if row.get("__END_AT") is None] == [None] * 4999 + ["north"]
    assert counts(cli.apply("t", without, "--snapshot-version", 3, "--memory", memory))[3] == 4999


def test_absent_fields_keep_keeps_a_missing_column_and_a_resync_warns_of_it(cli):
    cli.create(spec(absent_fields="keep"))
    cli.apply("t", rows("a"), "--snapshot-version", 1)
    keys = cli.write("keys.csv", "id\n0\n")
    cli.apply("t", keys, "--snapshot-version", 2)
    assert cli.rows("t") == rows("a")
    cli.create(spec(("seq", "long"), name="streamed", mode="cdc", sequence_by="seq"))
    cli.apply("streamed", [{"id": 0, "v": "a", "seq": 1}])
    warnings = cli.apply("streamed", keys, "--snapshot-position", 5)["warnings"]
    assert [(own["code"], own["column"]) for own in warnings] == [("COLUMN_NOT_RESYNCED", "v")]


def scoped(version, region):
    return "--snapshot-version", version, "--snapshot-scope", f"v = '{region}'"


@pytest.mark.parametrize("fields", [{}, {"stored_as_scd_type": 2}, {"delete_mode": "soft"}, {"partition_by": ["v"]}])
def test_a_scoped_snapshot_deletes_only_within_its_scope(any_cli, fields):
    cli = any_cli
    cli.create(spec(**fields))
    cli.apply("t", [*rows("eeeuuuw"), {"id": 7, "v": None}], "--snapshot-version", 1)
    # Key 1 moves from e to u and key 3 from u to e; keys 2 and 5 are deleted.
    cli.apply("t", rows("e--e"), *scoped(2, "e"))
    assert cli.apply("t", rows("-u--u"), *scoped(2, "u"))["ties"] == 0
    current = [row for row in cli.rows("t") if row.get("__END_AT") is None and not row.get("is_deleted")]
    assert {row["id"]: row["v"] for row in current} == {0: "e", 1: "u", 3: "e", 4: "u", 6: "w", 7: None}
    empty = cli.write("empty.csv", "id,v\n")
    for region in "eu":
        cli.apply("t", empty, *scoped(3, region))
    assert [row["id"] for row in cli.rows("t") if row.get("__END_AT") is None and not row.get("is_deleted")] == [6, 7]
    cli.run("verify", "t", "--index")


def test_rejected_scoped_snapshots_change_nothing(cli):
    cli.create({"name": "t", "keys": ["id"], "mode": "snapshot", "max_delete_fraction": 0.5})
    cli.apply("t", rows("eee"), *scoped(2, "e"))
    cli.apply("t", rows("---uuuuuu"), *scoped(2, "u"))
    for content, flags, message in [
        (rows("eeeu"), scoped(3, "e"), "record 4 is outside the snapshot scope"),
        (rows("e"), scoped(3, "e"), "would delete 2 of 3 rows"),
        (rows("eee"), scoped(1, "e"), "OUT_OF_ORDER_SNAPSHOT_VERSION"),
        (rows("ee"), scoped(2, "e"), "another snapshot of the same version"),
        (rows("w"), scoped(2, "w"), "another snapshot of the same version"),
        (rows("eee"), ["--snapshot-version", 3, "--snapshot-scope", "region = 1"], "UNKNOWN_COLUMN"),
    ]:
        done = cli.run("apply", "t", cli.write("bad.jsonl", content), *flags, code=None)
        assert done.returncode != 0 and message in done.stderr
    assert cli.rows("t") == rows("eeeuuuuuu")


def test_a_key_that_two_scopes_have_warns(cli):
    cli.create(spec())
    for content, version, region, codes in [
        ("ee", 1, "e", []),
        ("--u", 1, "u", []),
        ("ee", 2, "e", []),
        ("u-u", 2, "u", ["SCOPE_CHANGED"]),
    ]:
        assert [own["code"] for own in cli.apply("t", rows(content), *scoped(version, region))["warnings"]] == codes
