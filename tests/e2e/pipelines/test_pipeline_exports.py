"""Landing zones of full exports."""

import gzip
import os
import time

import pytest
from pipeline_events import once, pipeline


def exports(cli, **fields):
    entry = {"name": "t", "keys": ["id"], "mode": "snapshot", "column_list": ["id", "v"]}
    return pipeline(cli, {"path": "in", "settle": "0s"}, [entry | fields])


def history(cli):
    return [(row["id"], row["v"], row["__START_AT"], row["__END_AT"]) for row in cli.rows("t")]


def abandon(*paths):
    for path in paths:
        os.utime(path, (time.time() - 601,) * 2)


def late(cli):
    return [own["count"] for own in cli.json("table", "describe", "t")["warnings"] if own["code"] == "LATE_EXPORT"]


@pytest.mark.parametrize(
    ("fields", "names", "versions"),
    [
        ({}, ["z_2026-03-02.csv", "a_20260310.csv"], [20260302, 20260310]),
        (
            {"snapshot_version_type": "date"},
            ["2026/03/02/part-00000.csv", "year=2026/month=03/day=10/000001.csv"],
            ["2026-03-02", "2026-03-10"],
        ),
        (
            {"snapshot_version_type": "timestamp"},
            ["t-2026-03-02T09.csv", "t-20260302_101500.csv"],
            ["2026-03-02T09:00:00.000000Z", "2026-03-02T10:15:00.000000Z"],
        ),
        ({"version_pattern": "v2-run{version}.*"}, ["v2-run9.csv", "v2-run10.csv"], [9, 10]),
    ],
)
@pytest.mark.core
def test_exports_are_applied_once_in_the_order_of_their_versions(cli, fields, names, versions):
    cli.write(f"in/{names[1]}", "id,v\n1,a\n3,c\n")
    first = cli.write(f"in/{names[0]}", "id,v\n1,a\n2,b\n")
    file = exports(cli, stored_as_scd_type=2, **fields)
    assert once(cli, file)["t"]["batches"] == 2
    os.utime(first, (1, 1))
    assert once(cli, file)["t"]["batches"] == 0
    assert history(cli) == [(1, "a", versions[0], None), (2, "b", *versions), (3, "c", versions[1], None)]
    assert late(cli) == []


def test_a_late_part_completes_the_latest_export(cli):
    file = exports(cli, stored_as_scd_type=2, version_pattern="{version}/*")
    for name, row in [("1/a", "1,a"), ("1/b", "2,b"), ("1/c", "3,c"), ("2/a", "1,x")]:
        cli.write(f"in/{name}.csv", f"id,v\n{row}\n")
    assert once(cli, file)["t"]["batches"] == 2
    for name, row in [("2/b", "2,b"), ("2/c", "3,y")]:
        cli.write(f"in/{name}.csv", f"id,v\n{row}\n")
        once(cli, file)
    assert history(cli) == [(1, "a", 1, 2), (1, "x", 2, None), (2, "b", 1, None), (3, "c", 1, 2), (3, "y", 2, None)]
    assert late(cli) == []
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("fields", [{}, {"stored_as_scd_type": 2}, {"delete_mode": "soft"}, {"ties": "greatest_value"}])
def test_a_correction_replaces_the_latest_export(cli, fields):
    file = exports(cli, version_pattern="{version}/*", **fields)
    cli.write("in/1/a.csv", "id,v\n1,a\n2,b\n3,c\n")
    for content in ["1,z\n2,z\n4,z\n5,z", "1,a\n2,y\n3,c\n5,z", "1,a\n3,c\n4,d\n5,z"]:
        cli.write("in/2/a.csv", f"id,v\n{content}\n")
        once(cli, file)
        current = [row for row in cli.rows("t") if row.get("__END_AT") is None and not row.get("is_deleted")]
        assert [f"{row['id']},{row['v']}" for row in current] == content.split()
    if "stored_as_scd_type" in fields:
        assert history(cli) == [
            (1, "a", 1, None),
            (2, "b", 1, 2),
            (3, "c", 1, None),
            (4, "d", 2, None),
            (5, "z", 2, None),
        ]
    assert cli.json("table", "describe", "t")["warnings"] == []
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("corrected", ["a.csv", "other.csv"])
def test_the_original_of_a_corrected_export_can_be_put_back(cli, corrected):
    file, path = exports(cli), None
    for name, keys in [("a.csv", [1, 2]), (corrected, [3])] * 2 + [("a.csv", [1, 2])]:
        if path:
            path.unlink()
        path = cli.write(f"in/20260302/{name}", "id,v\n" + "".join(f"{key},a\n" for key in keys))
        # A restored backup also has its earlier time.
        os.utime(path, (len(keys),) * 2)
        cli.write("in/20260302/_SUCCESS", "")
        assert (once(cli, file)["t"]["batches"], [row["id"] for row in cli.rows("t")]) == (1, keys)
    path.touch()
    assert (once(cli, file)["t"]["batches"], late(cli)) == (0, [])


def test_what_failed_writers_left_does_not_stop_a_complete_export(cli):
    file = exports(cli)
    cli.write("in/20260301/a.csv", "id,v\n1,a\n")
    abandon(cli.write("in/20260302/a.csv", ""), cli.write("in/20260303/a.csv.part", "id,v\n1"))
    assert "remove it to skip it" in cli.fails("pipeline", "run", "-f", file, "--once")
    cli.write("in/20260303/a.csv", "id,v\n1,b\n")
    once(cli, file)
    assert (cli.rows("t"), late(cli)) == ([{"id": 1, "v": "b"}], [1])


def test_an_export_with_other_parts_needs_a_new_marker(cli):
    file = exports(cli)
    parts = [cli.write(f"in/20260302/{key}.csv", f"id,v\n{key},a\n") for key in (1, 2)]
    once(cli, file)
    for path in parts:
        path.unlink()
    path = cli.write("in/20260302/other.csv", "id,v\n2,b\n")
    assert once(cli, file)["t"]["batches"] == 0
    cli.write("in/20260302/_SUCCESS", "")
    once(cli, file)
    assert cli.rows("t") == [{"id": 2, "v": "b"}]
    cli.write("in/20260302/other.csv.gz", gzip.compress(path.read_bytes()))
    path.unlink()
    assert (once(cli, file)["t"]["batches"], late(cli)) == (0, [])


@pytest.mark.parametrize("sign", ["marker", "b.csv.tmp", "_temporary/0/b.csv"])
def test_an_incomplete_export_waits_and_then_stops_until_a_later_one_is_complete(cli, sign):
    def land(day, *names):
        return [cli.write(f"in/t/2026-03-0{day}/{name}", f"id,v\n{day},a\n") for name in names]

    file = exports(cli)
    land(1, "a.csv", *["_SUCCESS"] * (sign == "marker"))
    once(cli, file)
    paths = land(2, "a.csv", *[sign] * (sign != "marker"))
    assert "when it is complete" in cli.run("pipeline", "run", "-f", file, "--once").stderr
    abandon(*paths)
    error = once(cli, file, code=1)["t"]["error"]
    assert (error["code"], sign.replace("marker", "_SUCCESS") in error["message"]) == ("TABLE_WOULD_DIFFER", True)
    assert cli.rows("t") == [{"id": 1, "v": "a"}]
    land(3, "a.csv", "_SUCCESS")
    assert once(cli, file)["t"]["batches"] == 1
    assert (cli.rows("t"), late(cli)) == ([{"id": 3, "v": "a"}], [1])


def test_a_writer_may_give_up_its_marker(cli):
    file = exports(cli)
    cli.write("in/20260301/a.csv", "id,v\n1,a\n"), cli.write("in/20260301/_SUCCESS", "")
    once(cli, file)
    abandon(cli.write("in/20260302/a.csv", "id,v\n2,a\n"))
    cli.write("in/20260303/a.csv", "id,v\n3,a\n")
    once(cli, file, code=1)
    cli.run("table", "acknowledge", "t", "--code", "INCOMPLETE_EXPORT")
    assert (once(cli, file)["t"]["batches"], cli.rows("t")) == (2, [{"id": 3, "v": "a"}])


def test_an_older_export_is_skipped_with_a_warning(cli):
    file = exports(cli)
    cli.write("in/2026-03-02/a.csv", "id,v\n1,a\n")
    once(cli, file)
    cli.write("in/2026-03-01/a.csv", "id,v\n2,late\n")
    once(cli, file)
    assert (cli.rows("t"), late(cli)) == ([{"id": 1, "v": "a"}], [1])
    cli.write("in/2026-03-03/a.csv", "id,v\n3,c\n")
    once(cli, file)
    cli.run("table", "acknowledge", "t")
    once(cli, file)
    assert (cli.rows("t"), late(cli)) == ([{"id": 3, "v": "c"}], [])


def test_a_file_without_a_version_stops_its_table(cli):
    cli.write("in/part-1.csv", "id,v\n1,a\n")
    error = once(cli, exports(cli), code=1)["t"]["error"]
    assert (error["code"], "part-1.csv" in error["message"]) == ("NULL_SNAPSHOT_VERSION", True)
    wrong = exports(cli, mode="cdc", version_pattern="{version}")
    assert "require mode snapshot" in cli.fails("pipeline", "validate", "-f", wrong, code=2)


def test_each_partition_directory_replaces_only_its_own_rows(cli):
    file = exports(cli, scope_by=["region"], column_list=["id", "v", "region"])
    cli.write("in/region=eu/2026-03-02.csv", "id,v\n1,a\n2,b\n")
    cli.write("in/region=o%27hare/2026-03-02.csv", "id,v\n3,c\n")
    once(cli, file)
    cli.write("in/region=__HIVE_DEFAULT_PARTITION__/2026-03-02.csv", "id,v\n4,d\n")
    cli.write("in/region=eu/2026-03-03.csv", "id,v\n1,x\n")
    once(cli, file)
    assert [tuple(row.values()) for row in cli.rows("t")] == [(1, "x", "eu"), (3, "c", "o'hare"), (4, "d", None)]


def test_an_export_of_zero_bytes_needs_its_marker(cli):
    file = exports(cli)
    for name in ["2026-03-01/b.jsonl", "2026-03-02/done", "undated.jsonl"]:
        cli.write(f"in/{name}", "")
    cli.write("in/2026-03-01/a.jsonl", [{"id": 1, "v": "a"}])
    assert (once(cli, file)["t"]["batches"], cli.rows("t")) == (1, [{"id": 1, "v": "a"}])
    cli.write("in/2026-03-02/a.jsonl", "")
    assert once(cli, file, code=1)["t"]["error"]["code"] == "INVALID_RECORD"
    cli.write("in/2026-03-02/_SUCCESS", "")
    once(cli, file)
    assert cli.rows("t") == []
    cli.write("in/2026-03-02/a.jsonl", [{"id": 2, "v": "b"}])
    once(cli, file)
    # A file that is truncated to be written again is newer than its marker.
    cli.write("in/2026-03-02/a.jsonl", "")
    assert once(cli, file)["t"]["batches"] == 0
    cli.write("in/2026-03-02/a.jsonl", [{"id": 2, "v": "b"}])
    cli.write("in/2026-03-03/_SUCCESS", "")
    os.utime(cli.cwd / "in/2026-03-03/_SUCCESS", (1, 1))
    for name in ["a.csv", "a.parquet"]:
        cut = cli.write(f"in/2026-03-03/{name}", "")
        error = once(cli, file, code=1)["t"]["error"]
        assert (error["code"], name in error["message"]) == ("INVALID_RECORD", True)
        cut.unlink()
    assert (cli.rows("t"), late(cli)) == ([{"id": 2, "v": "b"}], [])


@pytest.mark.parametrize(
    "first, second, code",
    [
        ("x_20260301_0900", "x_20260301_1700", "AMBIGUOUS_EXPORT"),
        ("region=us/20260301", "region=eu/20260302", "AMBIGUOUS_EXPORT"),
    ],
)
def test_an_export_that_may_mean_something_else_warns(cli, first, second, code):
    cli.write(f"in/{first}.jsonl", [{"id": 1, "v": "a"}])
    once(cli, exports(cli))
    cli.write(f"in/{second}.jsonl", [{"id": 2, "v": "b"}])
    once(cli, exports(cli))
    assert code in [own["code"] for own in cli.json("table", "describe", "t")["warnings"]]


@pytest.mark.parametrize(
    ("names", "is_complete"),
    [
        (["x-00000-of-00003", "x-00002-of-00003"], False),
        (["part_1_of_2_cafe"], False),
        (["x-00000-of-00002", "x-00001-of-00002"], True),
        ([f"part-{number}-of-12" for number in range(1, 13)], True),
        (["part-00000", "part-00002", "week-07-of-2026"], True),
    ],
)
def test_an_export_waits_if_its_names_show_a_missing_part(cli, names, is_complete):
    cli.write("in/20260301/all.jsonl", [{"id": 1, "v": "a"}])
    for key, name in enumerate(names):
        # An empty part counts too.
        cli.write(f"in/20260302/{name}.jsonl", [{"id": key, "v": "b"}] * (key != 1))
    assert once(cli, exports(cli))["t"]["batches"] == 1 + is_complete
    assert cli.json("table", "describe", "t")["warnings"] == []


def test_an_export_with_only_a_marker_warns_until_it_gets_a_file(cli):
    file = exports(cli)
    for name, content in [("01/_SUCCESS", ""), ("01/a.csv", "id,v\n1,a\n"), ("02/_SUCCESS", "{}")]:
        cli.write(f"in/2026-03-{name}", content)
    once(cli, file)
    (warning,) = cli.json("table", "describe", "t")["warnings"]
    assert (warning["code"], len(cli.rows("t"))) == ("AMBIGUOUS_EXPORT", 1)
    assert "2026-03-02/_SUCCESS" in str(warning)
    cli.run("table", "acknowledge", "t")
    cli.write("in/2026-03-02/a.csv", "id,v\n")
    (cli.cwd / "in/2026-03-01/a.csv").unlink()
    once(cli, file)
    assert (cli.rows("t"), cli.json("table", "describe", "t")["warnings"]) == ([], [])


@pytest.mark.parametrize("directory", ["t/2026-03-02/", "./t/2026-03-02", "t/2026-03-02/tmp/..", "t/2026-03-02\t"])
def test_an_export_with_an_unaddressable_part_deletes_no_rows(cli, s3, directory):
    entry = {"name": "t", "keys": ["id"], "mode": "snapshot", "column_list": ["id", "v"]}
    file = pipeline(cli, {"path": "s3://landing/in", "settle": "0s"}, [entry])
    s3.put_object(Key="in/t/2026-03-01/a.csv", Body="id,v\n1,1\n2,1\n3,1\n")
    once(cli, file)
    s3.put_object(Key="in/t/2026-03-02/a.csv", Body="id,v\n1,1\n2,1\n")
    s3.put_object(Key=f"in/{directory}/b.csv", Body="id,v\n3,1\n")
    assert "cannot be read" in cli.fails("pipeline", "run", "-f", file, "--once")
    assert len(cli.rows("t")) == 3


def test_the_directory_of_the_version_is_no_column(cli):
    entry = {"name": "t", "keys": ["id"], "mode": "snapshot", "stored_as_scd_type": 2}
    file = pipeline(cli, {"path": "in", "settle": "0s"}, [entry])
    for day in 1, 2, 3:
        cli.write(f"in/region=eu/dt=2026-03-0{day}/a.csv", "id,v\n1,a\n")
        once(cli, file)
    assert cli.rows("t") == [{"id": 1, "v": "a", "region": "eu", "__START_AT": 20260301, "__END_AT": None}]
