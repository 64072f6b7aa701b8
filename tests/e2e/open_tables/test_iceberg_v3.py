"""Iceberg v3: deletion vectors, row ids, and the way there and back."""

import json
from pathlib import Path

import fastavro
import iceberg_readers
import pytest
from iceberg_history import V3, build
from open_tables_rig import TYPED, alter, assert_same, check, events, load, spec, typed_events


def metadata(cli):
    url = cli.json("table", "describe", "t")["iceberg"]["metadata_location"]
    return json.loads(Path(url.removeprefix("file://")).read_text())


def records(url):
    with Path(url.removeprefix("file://")).open("rb") as file:
        return list(fastavro.reader(file))


def live_files(snapshot):
    """The files of a snapshot by path, with the row ids that the spec says they inherit."""
    files = {}
    for manifest in records(snapshot["manifest-list"]):
        next_id = manifest.get("first_row_id")
        for entry in records(manifest["manifest_path"]):
            if entry["status"] != 2:
                file = files[entry["data_file"]["file_path"]] = entry["data_file"]
                if next_id is not None and file["first_row_id"] is None:
                    file["first_row_id"], next_id = next_id, next_id + file["record_count"]
    return files


def check_row_ids(table):
    """A file keeps its ids while it stays, and a new one gets ids that its snapshot has reserved."""
    known, reserved = {}, 0
    for snapshot in (own for own in table["snapshots"] if "first-row-id" in own):
        assert snapshot["first-row-id"] >= reserved
        reserved = snapshot["first-row-id"] + snapshot["added-rows"]
        data = {path: file for path, file in live_files(snapshot).items() if file["content"] == 0}
        ids = {
            path: range(own["first_row_id"], own["first_row_id"] + own["record_count"]) for path, own in data.items()
        }
        for path, own in ids.items():
            assert own == known.get(path) or snapshot["first-row-id"] <= own.start < own.stop <= reserved
        assert len(set().union(*ids.values())) == sum(map(len, ids.values()))
        known = ids
    assert table["next-row-id"] == reserved


def codes(cli):
    return [warning["code"] for warning in cli.json("table", "describe", "t")["warnings"]]


@pytest.mark.parametrize(
    "fields", [pytest.param({}, marks=pytest.mark.core), {"partition_by": ["note"]}], ids=["plain", "partitioned"]
)
def test_every_version_equals_delta_across_an_upgrade_a_compaction_and_a_restore(cli, fields):
    expected = build(cli, versions=9, rows=600, **fields)
    location, table = cli.location("t"), metadata(cli)
    snapshots = iceberg_readers.snapshots(location)
    for version, rows in expected.items():
        for reader, read in iceberg_readers.READERS.items():
            assert_same(rows, read(location, snapshots[version]), f"{reader} at version {version}")
    check_row_ids(table)

    before, upgraded = map(live_files, table["snapshots"][3:5])
    assert table["snapshots"][4]["summary"]["operation"] == "replace"
    assert {path for path in before if "deletes" not in path} == {path for path in upgraded if "deletes" not in path}
    assert {own["file_format"] for own in upgraded.values() if own["content"]} == {"PUFFIN"}


def test_types_filters_and_column_changes(cli):
    cli.create(spec(columns=TYPED, iceberg_version=3))
    assert check(cli) == 0
    load(cli, make=typed_events)
    check(cli, filters=["id = 4", "id >= 58"])
    cli.run("table", "alter", "t", "--rename-column", "note", "remark")
    cli.run("table", "alter", "t", "--drop-column", "ratio")
    check(cli)
    check_row_ids(metadata(cli))


def test_only_changed_vectors_are_copied_and_vacuum_deletes_the_others(cli):
    cli.create(V3 | {"deleted_file_retention": "0s", "log_retention": "0s"})
    load(cli)
    cli.apply("t", events([1], 4))
    summary = metadata(cli)["snapshots"][-1]["summary"]
    assert (summary["added-dvs"], summary["removed-dvs"], summary["total-delete-files"]) == ("1", "1", "2")
    assert cli.json("table", "describe", "t")["iceberg"]["written_bytes"] > 0
    cli.run("vacuum", "t")
    check(cli)
    assert len(list(Path(cli.location("t")).glob("_tidegate/iceberg/*.puffin"))) == 2


@pytest.mark.parametrize(
    "lost",
    [["_tidegate/iceberg/*.json"], ["_tidegate/iceberg/*.puffin"], ["metadata/*"], ["metadata/*", "*/iceberg/*"]],
)
def test_row_ids_never_fall_after_a_loss(cli, lost):
    cli.create(V3)
    load(cli)
    before = metadata(cli)["next-row-id"]
    for path in [path for pattern in lost for path in Path(cli.location("t")).glob(pattern)]:
        path.unlink()
    cli.apply("t", events([1], 4))
    check(cli)
    assert metadata(cli)["snapshots"][-1]["first-row-id"] >= before


def test_a_lost_vector_among_many_is_published_again(cli):
    properties = "TBLPROPERTIES ('delta.enableIcebergCompatV3' = 'true')"
    cli.run("sql", f"CREATE TABLE t PARTITIONED BY (p) {properties} AS SELECT id, id % 40 AS p FROM range(800)")
    cli.run("sql", "DELETE FROM t WHERE id < 40; INSERT INTO t VALUES (900, 1)")
    assert len(metadata(cli)["snapshots"]) > 1
    vectors = list(Path(cli.location("t")).glob("_tidegate/iceberg/*.puffin"))
    assert len(vectors) == 40
    vectors[0].unlink()
    cli.run("sql", "INSERT INTO t VALUES (901, 1)")
    check(cli)


@pytest.mark.parametrize(
    ("kind", "source"), [("MATERIALIZED VIEW", "b"), ("STREAMING TABLE", "STREAM(b)")], ids=["view", "flow"]
)
def test_a_definition_that_goes_back_warns(cli, kind, source):
    def define(version):
        properties = f"TBLPROPERTIES ('iceberg' = 'true', 'tidegate.iceberg_version' = '{version}')"
        return cli.run("sql", f"CREATE OR REFRESH {kind} t {properties} AS SELECT id FROM {source}").stderr

    cli.run("sql", "CREATE TABLE b AS SELECT id FROM range(5)")
    assert ["readers get a new table" in define(version) for version in (3, 3, 2)] == [False, False, True]


def test_a_pipeline_goes_back_with_a_warning_and_turns_iceberg_off(cli):
    def run(number, fields):
        cli.write(f"landing/t/{number}.jsonl", [{"id": number}])
        file = {"name": "p", "source": {"path": "landing", "settle": "0s"}, "tables": [{"mode": "append"} | fields]}
        return cli.run("pipeline", "run", "--once", "-f", cli.write("p.yaml", json.dumps(file))).stderr

    run(1, {"iceberg": True, "iceberg_version": 3})
    assert "readers get a new table" in run(2, {"iceberg": True, "iceberg_version": 2})
    run(3, {"iceberg": False})
    assert [row["id"] for row in cli.rows("t")] == [1, 2, 3]


@pytest.mark.parametrize("way", ["alter", "restore", "sql restore", "replace"])
def test_going_back_warns_and_starts_a_new_history(any_cli, eventually, way):
    cli, properties = any_cli, "TBLPROPERTIES ('iceberg' = 'true', 'tidegate.iceberg_interval' = '1ms')"
    cli.run("sql", f"CREATE TABLE t {properties} AS SELECT id FROM range(9); DELETE FROM t WHERE id = 1")
    earlier = cli.json("table", "describe", "t")
    cli.run("sql", "ALTER TABLE t SET TBLPROPERTIES ('tidegate.iceberg_version' = '3')")
    eventually(lambda: cli.json("table", "describe", "t")["iceberg"]["format_version"] == 3)
    assert codes(cli) == []
    if way == "alter":
        done = alter(cli, earlier["spec"]["spec"])
    elif way == "restore":
        done = cli.run("restore", "t", "--version", earlier["version"])
    elif way == "sql restore":
        done = cli.run("sql", f"RESTORE TABLE t TO VERSION AS OF {earlier['version']}")
    else:
        done = cli.run("sql", f"CREATE OR REPLACE TABLE t {properties} AS SELECT 'other' AS v")
    assert "readers get a new table" in done.stderr
    assert codes(cli) == ["ICEBERG_REPLACED"]
    eventually(lambda: cli.json("table", "describe", "t")["iceberg"]["lag_versions"] == 0)
    check(cli)
    table = metadata(cli)
    assert table["format-version"] == 2
    assert not any("first-row-id" in snapshot for snapshot in table["snapshots"])
    if way == "alter":
        assert "new table" not in alter(cli, earlier["spec"]["spec"] | {"iceberg_interval": "2ms"}).stderr


def test_properties_select_the_version(cli):
    def version_after(properties):
        cli.run("sql", f"ALTER TABLE t SET TBLPROPERTIES ({properties})")
        return (cli.json("table", "describe", "t").get("iceberg") or {}).get("format_version")

    v2, v3 = "'delta.enableIcebergCompatV2'", "'delta.enableIcebergCompatV3'"
    cli.run("sql", f"CREATE TABLE t (id INT PRIMARY KEY) TBLPROPERTIES ({v3} = 'true')")
    assert version_after(f"{v2} = 'false'") == 3
    assert version_after(f"{v3} = 'false', {v2} = 'true'") == 2
    assert version_after(f"{v3} = 'true', {v2} = 'false'") == 3
    assert version_after("'tidegate.iceberg' = 'false'") is None
    assert version_after("'tidegate.iceberg_version' = '3', 'iceberg' = 'true'") == 3


def test_invalid_specs_are_refused(cli):
    for fields, message in [
        ({"iceberg_version": 4}, "expected 2 or 3, found 4"),
        ({"iceberg": False}, "requires iceberg"),
    ]:
        assert message in cli.fails("table", "create", "-f", "-", stdin=json.dumps(V3 | fields), code=2)


def test_connect_says_which_version_an_engine_reads(cli):
    cli.create(V3)
    assert "does not read Iceberg v3" in cli.fails("table", "connect", "t", "--engine", "athena", code=2)
    advice = cli.run("table", "connect", "t", "--engine", "duckdb", "--catalog", "http://127.0.0.1:1").stderr
    assert "choose 3" in advice
    printed = cli.run("mirror", "postgres://me@127.0.0.1:1/shop", "--print", "--iceberg-version", 3).stdout
    assert "iceberg: true, iceberg_version: 3" in printed


def test_an_erased_partition_value_leaves_no_puffin_footer(cli):
    cli.create(V3 | {"partition_by": ["note"]})
    cli.apply("t", [event | {"note": "planted" if event["id"] < 2 else "kept"} for event in events(range(6), 1)])
    cli.apply("t", events([0, 5], 2, "d"))

    def holders():
        return [path for path in Path(cli.location("t")).glob("_tidegate/iceberg/*") if b"planted" in path.read_bytes()]

    assert ".puffin" in {path.suffix for path in holders()}
    cli.run("erase", "t", "--key", 0, "--key", 1)
    assert holders() == []
    assert check(cli) == 3
