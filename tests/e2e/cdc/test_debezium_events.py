"""Placeholders, replica identities, connectors and `source.table`."""

import base64
import hashlib
import json
import uuid

import pytest
from change_events import event, pg, records, spec, values, warnings


@pytest.mark.parametrize("setting", ["__debezium_unavailable_value", "n/a: größer", "hex:fbff00c0fe"])
@pytest.mark.core
def test_every_form_of_the_placeholder_keeps_the_stored_value(cli, setting):
    raw = bytes.fromhex(setting[4:]) if setting.startswith("hex:") else setting.encode()
    text, encoded = raw.decode(errors="replace"), base64.b64encode(raw).decode()
    signed = [byte - 256 * (byte > 127) for byte in raw]
    forms = dict(
        text=("string", "x", text),
        bytes=("binary", "AQI=", encoded),
        base64=("string", "AQI=", encoded),
        url_safe=("string", "AQI=", base64.urlsafe_b64encode(raw).decode()),
        hex=("string", "0102", raw.hex()),
        texts=("array<string>", ["x"], [text]),
        blobs=("array<binary>", ["AQI="], [encoded]),
        integers=("array<long>", [1], signed),
        dates=("array<date>", ["2026-01-01"], signed),
        uuids=("array<string>", ["x"], [str(uuid.UUID(bytes=hashlib.md5(raw).digest(), version=3))]),
        hstore=("map<string,string>", {"k": "v"}, {text: text}),
        hstore_json=("string", "{}", json.dumps({text: text})),
    )
    types, stored, unchanged = ({name: form[n] for name, form in forms.items()} for n in range(3))
    cli.create(spec(columns=dict(id="long", v="string") | types, source=dict(unavailable_value=setting)))
    cli.apply("t", [pg("c", 1, "", 1, 2) | dict(after=dict(id=1, v="a") | stored)])
    cli.apply("t", [pg("u", 1, "", 3, 4) | dict(after=dict(id=1, v="b") | unchanged)])
    assert cli.rows("t") == [dict(id=1, v="b") | stored]


@pytest.mark.parametrize("kind, filler", [("string", ""), ("long", 0)])
def test_a_delete_with_a_filler_key_is_rejected(cli, kind, filler):
    cli.create(spec(columns=dict(id="long", v=kind), keys=["v"]))
    delete = pg("d", 7, filler, 1, 2)
    for line in delete, dict(key=dict(id=7), value=delete):
        assert "replica identity" in cli.fails("apply", "t", cli.write("delete.jsonl", [line]))
    assert warnings(cli.apply("t", [dict(key=dict(id=7), value=pg("u", 7, "1", 3, 4))])) == ["KEY_NOT_IDENTITY"]


@pytest.mark.parametrize("keys, source", [(["id"], {}), (["v"], dict(check_delete_keys=False))])
def test_a_real_key_may_look_like_a_filler(cli, keys, source):
    cli.create(spec(keys=keys, source=source))
    cli.apply("t", [pg("c", 0, "", 1, 2)])
    assert cli.apply("t", [dict(key=dict(id=0), value=pg("d", 0, "", 3, 4))])["deleted"] == 1


def test_an_unknown_connector_needs_a_sequence(cli):
    batch = cli.write("events.jsonl", records([event("c", 1, v, connector="vitess") for v in "za"]))
    cli.create(spec("kept", on_invalid="quarantine"))
    assert "UNKNOWN_CONNECTOR" in warnings(cli.apply("kept", batch))
    cli.create(spec("derived"))
    assert 'connector "vitess"' in cli.fails("apply", "derived", batch)
    cli.create(spec(sequence_by="_source_offset"))
    cli.apply("t", batch)
    assert values(cli) == {1: "a"}


def test_soft_delete_has_a_feed_from_version_zero(cli):
    cli.create(spec(delete_mode="soft"))
    cli.apply("t", [pg("c", 1, "a", 1, 2), pg("d", 1, "", 3, 4)])
    [row] = cli.json("changes", "t", "--from", 0)
    assert (row["v"], row["is_deleted"], row["deleted_at"]["lsn"]) == ("a", True, 4)


@pytest.mark.parametrize(
    "table, expected",
    [
        ("public.sales_*", ["sales_1", "sales_2"]),
        (["sales_2", "shop.other"], ["sales_2", "other"]),
        (" PUBLIC.Other ", ["other"]),
        ("public.Twin", ["Twin"]),
    ],
)
def test_source_table(cli, table, expected):
    cli.create(spec(source=dict(table=table)))
    names = ["sales_1", "sales_2", "other", "twin", "Twin"]
    cli.apply("t", [pg("c", key, name, 1, 2 + key, table=name) for key, name in enumerate(names)])
    assert list(values(cli).values()) == expected


def test_transaction_metadata_keeps_identical_rows_of_one_position(cli):
    def copied(number, v):
        return pg("c", 1, v, 90, 100) | dict(transaction=dict(id="7:100", total_order=number))

    cli.create(spec(mode="append"))
    rows = [copied(1, "tea"), copied(2, "jam"), copied(3, "tea")]
    assert warnings(cli.apply("t", records(rows))) == []
    cli.apply("t", records(rows * 2, first=3))
    assert sorted(row["v"] for row in cli.rows("t")) == ["jam", "tea", "tea"]
