"""An erased or hidden value does not survive as a bound in a footer, the log, a checkpoint or an Iceberg manifest."""

import io
import struct
from datetime import UTC, datetime
from pathlib import Path

import fastavro
import pytest
from erasure_rig import codes, decompressed, files_below

COLUMNS = {"id": "long", "seq": "long", "name": "string", "born": "timestamp", "pay": "long"}
BORN = datetime(1931, 7, 19, 3, 4, 5, tzinfo=UTC)
MICROS = int(BORN.timestamp()) * 1_000_000
PAY = 987_654_321_987_654_321
# Each value is the least or the greatest of its column, and the key is neither.
ANN = {"id": 50, "seq": 1, "name": "zz-ann-4711", "born": BORN.isoformat(), "pay": PAY}
FORMS = [str(value).encode() for value in [ANN["name"], BORN.date(), MICROS, PAY]]
FORMS += [struct.pack("<q", value) for value in [MICROS, PAY]]


def load(cli, **settings: object) -> None:
    schema = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
    spec = {"name": "t", "schema": schema, "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "seq = 2"}
    properties = {"delta.dataSkippingStatsColumns": "id,name,born,pay"}
    cli.create(spec | {"properties": properties, "checkpoint": {"commits": 1}} | settings)
    other = {"seq": 1, "name": "bob", "born": "1990-01-01T00:00:00Z", "pay": 1}
    cli.apply("t", [ANN if key == ANN["id"] else other | {"id": key} for key in range(100)])


def binary_values(value: object) -> bytes:
    if isinstance(value, dict | list):
        return b"\n".join(map(binary_values, value.values() if isinstance(value, dict) else value))
    return value if isinstance(value, bytes) else b""


def kinds_with_values(cli) -> set[str]:
    kinds = set()
    for name, data in files_below(cli.cwd / "data"):
        content = decompressed(name, data)
        if name.endswith(".avro"):
            content += binary_values(list(fastavro.reader(io.BytesIO(data))))
        if any(form in content for form in FORMS):
            kinds.add("checkpoint" if ".checkpoint." in name else Path(name).suffix)
    return kinds


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.core
def test_an_erased_value_is_no_bound(cli, is_deleted: bool) -> None:
    load(cli, iceberg=True)
    assert kinds_with_values(cli) >= {".parquet", ".json", "checkpoint", ".avro"}
    commit = cli.cwd / f"data/lake/t/_delta_log/{1:020}.json"
    original = commit.read_bytes()
    if is_deleted:
        cli.apply("t", [{"id": ANN["id"], "seq": 2}])
    cli.run("erase", "t", "--key", ANN["id"])
    assert kinds_with_values(cli) == set()
    commit.write_bytes(original)
    assert commit.name in cli.fails("verify", "t", "--erased", code=None)


def test_an_erased_value_is_no_bound_of_an_interval(cli) -> None:
    load(cli, cluster_by=["born"])
    cli.run("optimize", "t", "--full")
    cli.run("erase", "t", "--key", ANN["id"])
    assert kinds_with_values(cli) == set()


@pytest.mark.parametrize(
    "settings",
    [{"iceberg": True}, {"column_mapping": "name"}, {"cluster_by": ["name"]}, {"cluster_by": ["born"]}],
    ids=["iceberg", "mapped", "clustered-by-masked", "clustered-by-excluded"],
)
def test_a_hidden_value_is_no_bound(cli, settings: dict) -> None:
    load(cli, **settings)
    cli.run("table", "hide", "t", "--mask", "name=null", "--mask", "pay=null", "--exclude", "born")
    assert kinds_with_values(cli) == set()


def test_the_bounds_of_a_vacuumed_row_are_reported(cli) -> None:
    load(cli, deleted_file_retention="0s")
    cli.apply("t", [{"id": ANN["id"], "seq": 2}])
    cli.run("optimize", "t", "--full")
    cli.run("vacuum", "t")
    assert "ERASURE_UNVERIFIED" in codes(cli.json("erase", "t", "--where", f"pay = {PAY}"))
    cli.run("table", "hide", "t", "--derived")
    assert kinds_with_values(cli) == set()
