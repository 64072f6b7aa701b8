"""The change formats besides Debezium's envelope, and the samples in docs/samples."""

import datetime
import io
import json
from decimal import Decimal
from pathlib import Path

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from change_events import records, spec, values, warnings

SAMPLES = Path(__file__).resolve().parents[3] / "docs/samples"
FORMATS = ["debezium", "debezium-flat", "dms", "envelope", "maxwell", "canal", "goldengate", "sqlserver-cdc", "flat"]


def sample(name):
    return next((SAMPLES / name).glob("events.*"))


def create(cli, name, source=None, **options):
    cli.create(spec(source=dict(format=name) | (source or {}), **options))


def parquet(rows):
    out = io.BytesIO()
    pq.write_table(pa.Table.from_pylist(rows), out)
    return out.getvalue()


@pytest.mark.parametrize("name", [*FORMATS, "avro", "airbyte", "fivetran"])
@pytest.mark.core
def test_a_sample_gives_its_table_and_can_be_redelivered(cli, name):
    cli.run("table", "create", "-f", SAMPLES / name / "spec.yaml")
    assert warnings(cli.apply("customers", sample(name))) == []
    again = cli.apply("customers", cli.write(f"resent-{sample(name).name}", sample(name).read_bytes()), "--force")
    assert (again["inserted"], again["updated"], again["deleted"]) == (0, 0, 0)
    assert cli.rows("customers") == [json.loads((SAMPLES / name / "expected.jsonl").read_text())]


@pytest.mark.parametrize("table", ["debezium", "flat"])
def test_a_file_of_another_format_is_named(cli, table):
    cli.run("table", "create", "-f", SAMPLES / table / "spec.yaml")
    for name in set(FORMATS) - {table}:
        assert f"looks like format {name}," in cli.fails("apply", "customers", sample(name))


def test_an_invalid_file_of_the_right_format_keeps_its_hint(cli):
    create(cli, "flat", sequence_by="id")
    assert "looks like" not in cli.fails("apply", "t", cli.write("rows.jsonl", [dict(id="x")]))


def test_dms_without_headers_and_with_a_late_full_load(cli):
    create(cli, "dms", dict(commit_time_column="at", table="shop.t"))
    early, late = "2026-05-01 10:00:00.000000", "2026-05-01 11:00:00.000000"
    cli.write("out/shop/t/LOAD00000001.csv", f"{late},1,z\n{late},2,z\n{late},3,NULL\n")
    cli.write("out/shop/t/2026/05/01/20260501-100000001.csv", f"U,{early},1,y\nD,{early},2,\nU,{early},1,x\n")
    cli.write("out/shop/t/2026/05/01/20260501-100000002.csv", f"U,{early},1,a\n")
    cli.write("out/shop/other/LOAD00000001.csv", "x,y,z,1,2,3\n")
    cli.apply("t", "out")
    assert values(cli) == {1: "a", 3: None}


@pytest.mark.parametrize("position", [dict(commit_time="2026-05-02T08:00:00Z"), dict(change_seq="20260502080000")])
def test_a_second_dms_full_load_stops_and_can_resync(cli, position):
    create(cli, "dms", dict(commit_time_column="at", change_seq_column="seq" if "change_seq" in position else None))
    cli.apply("t", cli.write("LOAD00000001.csv", "at,id,v\n2026-05-01 08:00:00,1,x\n"))
    cli.apply("t", cli.write("changes.csv", f"Op,at,id,v,seq\nI,2026-05-01 09:00:00,2,z,{'2026050109':0<35}\n"))
    reload = cli.write("LOAD00000001.csv", "at,id,v\n2026-05-02 08:00:00,2,a\n")
    assert "error[RESNAPSHOT]" in cli.fails("apply", "t", reload)
    cli.apply("t", reload, "--snapshot", "--snapshot-position", json.dumps(position))
    assert values(cli) == {2: "a"}


def test_dms_parquet_with_a_change_sequence(cli):
    create(cli, "dms", dict(change_seq_column="seq", metadata_columns=dict(op="op")))
    changes = [dict(Op="U", id=1, v=v, seq=str(10**34 + n)) for v, n in [("a", 2), ("z", 1)]]
    cli.apply("t", cli.write("20260501-100000001.parquet", parquet(changes)))
    cli.apply("t", cli.write("LOAD00000001.parquet", parquet([dict(id=key, v="z", seq="") for key in (1, 2)])))
    assert cli.rows("t") == [dict(id=1, v="a", op="U"), dict(id=2, v="z", op=None)]
    renamed = cli.write("20260501-100000002.parquet", parquet([dict(kind="D", id=1, seq="9")]))
    assert "source.op_column" in cli.fails("apply", "t", renamed)


def test_a_change_table_in_parquet_orders_by_bytes(cli):
    create(cli, "sqlserver-cdc")
    steps = [(255, 2, "a"), (255, 1, "z"), (3, 4, "z"), (3, 3, "y")]
    rows = [{"__$start_lsn": bytes(9) + bytes([n]), "__$operation": op, "id": 1, "v": v} for n, op, v in steps]
    assert cli.apply("t", cli.write("changes.parquet", parquet(rows)))["other"] == dict(before_image=1)
    assert values(cli) == {1: "a"}


def test_flattened_events_in_parquet(cli):
    create(cli, "debezium-flat")
    steps = [("u", 1, "__debezium_unavailable_value", 9), ("c", 1, "a", 1), ("d", 2, None, 3), ("c", 2, "b", 2)]
    cli.apply("t", cli.write("e.parquet", parquet([dict(id=k, v=v, __op=op, __lsn=n) for op, k, v, n in steps])))
    assert cli.rows("t") == [dict(id=1, v="a")]


@pytest.mark.parametrize("by", [None, "_source_offset", "v"])
def test_a_flattened_tombstone_deletes(cli, by):
    create(cli, "debezium-flat", sequence_by=by)
    batch = [record | dict(key=dict(id=1)) for record in records([dict(id=1, v="a", __op="c", __lsn=1), None])]
    assert (warnings(cli.apply("t", batch)), values(cli)) == ([], {})


def test_an_envelope_with_other_names_and_equal_timestamps(cli):
    names = dict(operation_field="kind", timestamp_field="at", before_field="old", after_field="new")
    create(cli, "envelope", names, on_invalid="quarantine")
    events = [
        dict(kind="INSERT", at=5, new=dict(id=1, v="z")),
        dict(kind="update", at=5, old=dict(id=1, v="z"), new=dict(id=2, v="y")),
        dict(kind="U", at=5, new=dict(id=2, v="a")),
        dict(kind="purge", at=6, new=dict(id=2, v="x")),
    ]
    assert cli.apply("t", records(map(json.dumps, events)))["quarantined"] == 1
    assert values(cli) == {2: "a"}


def test_maxwell_key_change_and_bootstrap(cli):
    create(cli, "maxwell")
    events = [
        dict(type="update", xid=9, commit=True, data=dict(id=2, v="a"), old=dict(id=1)),
        dict(type="update", xid=9, xoffset=0, data=dict(id=1, v="a"), old=dict(v="z")),
        dict(type="bootstrap-start", data={}),
        dict(type="bootstrap-insert", data=dict(id=1, v="z")),
        dict(type="table-alter"),
    ]
    cli.apply("t", [dict(database="d", table="t", ts=100) | event for event in events])
    assert values(cli) == {2: "a"}


def test_canal_types_several_rows_and_truncate(cli):
    create(cli, "canal", columns=dict(id="long"))
    types = dict(id="int", price="decimal(6,2)", zip="char(5)", data="blob")
    row = dict(price="1.5", zip="02139", data="\xff\x00")
    events = [
        dict(type="INSERT", data=[row | dict(id="9")]),
        dict(type="TRUNCATE", isDdl=True),
        dict(type="INSERT", data=[row | dict(id="1"), row | dict(id="2")]),
        dict(type="UPDATE", data=[row | dict(id="3")], old=[dict(id="2")]),
    ]
    cli.apply("t", [dict(database="d", table="t", es=1000, id=1, mysqlType=types) | event for event in events])
    assert cli.rows("t") == [dict(id=key, price="1.50", zip="02139", data="/wA=") for key in (1, 3)]


def test_goldengate_keeps_missing_columns_through_a_key_change(cli):
    create(cli, "goldengate")
    cli.apply("t", [dict(op_type="I", pos="9", after=dict(id=1, v="a"))])
    cli.apply("t", [dict(op_type="U", pos="10", before=dict(id=1), after=dict(id=2, v=None, v_isMissing=True))])
    assert cli.rows("t") == [dict(id=2, v="a")]


INSTANT = datetime.datetime(1969, 5, 1, 10, 0, 0, 123000, datetime.UTC)
AVRO_FIELDS = dict(
    id=("long", -(2**63), -(2**63)),
    text=(["null", "string"], 'é"\n', 'é"\n'),
    ratio=("float", 0.5, 0.5),
    large=("double", float("-inf"), "-Infinity"),
    flag=("boolean", True, True),
    data=(dict(type="fixed", name="Two", size=2), b"\xff\x00", "/wA="),
    again=(["Two", "null"], None, None),
    price=(dict(type="bytes", logicalType="decimal", precision=9, scale=2), Decimal("-1.50"), "-1.50"),
    day=(dict(type="int", logicalType="date"), INSTANT.date(), "1969-05-01"),
    at=(dict(type="long", logicalType="timestamp-millis"), INSTANT, "1969-05-01T10:00:00.123000Z"),
    state=(dict(type="enum", name="State", symbols=["A", "B"]), "B", "B"),
    nested=(dict(type="map", values=dict(type="array", items="int")), dict(a=[1, 2], b=[]), dict(a=[1, 2], b=[])),
    either=(["null", "long", "string"], 7, "7"),
)


def avro(codec):
    out, fields = io.BytesIO(), [dict(name=name, type=field[0]) for name, field in AVRO_FIELDS.items()]
    rows = [{name: field[1] for name, field in AVRO_FIELDS.items()}] * 5
    fastavro.writer(out, dict(type="record", name="shop.Row", fields=fields), rows, codec=codec, sync_interval=100)
    return out.getvalue()


@pytest.mark.parametrize("codec", ["null", "deflate"])
@pytest.mark.core
def test_avro_rows_bring_their_types(any_cli, codec):
    any_cli.create(dict(name="t", mode="append"))
    any_cli.apply("t", any_cli.write("rows", avro(codec)))
    assert any_cli.rows("t") == [{name: field[2] for name, field in AVRO_FIELDS.items()}] * 5


def test_a_broken_avro_file_applies_nothing(cli):
    cli.create(dict(name="t", mode="append", on_invalid="quarantine"))
    whole = avro("null")
    for content, cause in [(whole[:-20], "end of file"), (whole[:-16] + bytes(16), "sync"), (avro("bzip2"), "codec")]:
        assert cause in cli.fails("apply", "t", cli.write("rows.avro", content))
    assert cli.json("table", "describe", "t")["version"] == 0


def test_a_maxwell_change_that_was_overtaken_in_an_earlier_file_or_batch_warns(cli):
    def change(ts, key):
        return dict(database="d", table="t", type="insert", ts=ts, xid=ts, commit=True, data=dict(id=key, v=ts))

    def is_misordered(*files):
        paths = [cli.write(f"{events[0]['ts']}-{len(events)}.jsonl", events) for events in files]
        return "MISORDERED" in [warning["code"] for warning in cli.json("apply", "t", *paths)["warnings"]]

    cli.create(dict(name="t", keys=["id"], source=dict(format="maxwell")))
    assert is_misordered([change(10, 9), change(12, 1)], [change(11, 1)])
    assert not is_misordered([change(22, 2)])
    assert is_misordered([change(21, 2)])
