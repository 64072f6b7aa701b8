"""Masked values never reach the lake or its rejects."""

import hmac
import json

import pyarrow
import pyarrow.parquet
import pytest
from erasure_rig import files_below, holders

SECRET = "0123456789abcdef"
MASKS = {"mask": {"email": "hash", "phone": "null"}, "mask_secret": "env:MASK"}
COLUMNS = {"id": "long", "seq": "long", "email": "string", "phone": "long"}


def hashed(text):
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


def spec(name="t", **fields):
    schema = [{"name": column, "type": kind} for column, kind in COLUMNS.items()]
    return {"name": name, "schema": schema, "keys": ["id"], "sequence_by": "seq"} | MASKS | fields


@pytest.fixture(autouse=True)
def secret(cli):
    cli.env["MASK"] = SECRET


@pytest.mark.core
def test_values_are_masked_in_rows_and_rejects_of_every_format(any_cli):
    cli = any_cli
    cli.create(
        spec(on_invalid="quarantine", expectations=[{"name": "low", "expect": "id < 9", "on_violation": "quarantine"}])
    )
    event = {"id": 1, "seq": 1, "email": "ann@plain", "phone": 555123456}
    cli.apply("t", [event, event | {"id": 2, "email": None}, event | {"id": "x"}, event | {"id": 9}])
    cli.apply(
        "t", cli.write("a.csv", "id,seq,email,phone\n3,1,ann@plain,555123456\n,1,ann@plain,555123456\n4,ann@plain\n")
    )
    cli.apply("t", cli.write("a.jsonl", '{"id": 5, "seq": 1}\n{"id": 6, "email": "ann@plain"\n'))
    pyarrow.parquet.write_table(
        pyarrow.Table.from_pylist([event | {"id": 7}, event | {"id": None}]), cli.cwd / "a.parquet"
    )
    cli.apply("t", "a.parquet")
    email = hashed("ann@plain")
    found = [(row["id"], row["email"], row["phone"]) for row in cli.rows("t")]
    assert found == [(1, email, None), (2, None, None), (3, email, None), (5, None, None), (7, email, None)]
    assert len(cli.json("rejects", "t")) == 6
    assert holders(["ann@plain", "555123456"], files_below(cli.cwd / "data", cli.cwd / "node")) == []

    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec(on_invalid="quarantine")))
    cli.run("rejects", "replay", "t")
    assert cli.rows("t")[-1] == {"id": 9, "seq": 1, "email": email, "phone": None}


def test_a_changed_secret_or_mask_is_refused(cli):
    cli.create(spec())
    batch = cli.write("a.jsonl", [{"id": 1, "seq": 1, "email": "a"}])
    assert "MASK" in cli.fails("apply", "t", batch, env={"MASK": ""}, code=None)
    cli.apply("t", batch)
    other = cli.write("b.jsonl", [{"id": 2, "seq": 1, "email": "a"}])
    assert "is not the secret" in cli.fails("apply", "t", other, env={"MASK": SECRET[::-1]}, code=None)
    assert "cannot change" in cli.fails("table", "alter", "t", "-f", "-", stdin=json.dumps(spec(mask={})), code=None)
    assert "with masks" in cli.fails("sql", "UPDATE t SET email = 'b'", code=None)
    assert [row["email"] for row in cli.rows("t")] == [hashed("a")]


def test_hashed_keys_join_and_are_erased_by_their_plain_value(cli):
    for table, keys in [("people", ["email"]), ("orders", ["id"])]:
        cli.create(spec(table, keys=keys))
        cli.apply(table, [{"id": key, "seq": 1, "email": email} for key, email in enumerate(["ann", table])])
    assert cli.json("sql", "SELECT o.id FROM orders o JOIN people p USING (email)") == [{"id": 0}]
    assert cli.json("erase", "people", "--key", "ann")["rows_deleted"] == 1
    assert cli.json("erase", "people", "--key", json.dumps(hashed("people")))["rows_deleted"] == 1


def test_a_renamed_column_does_not_lose_its_mask(cli):
    cli.create(spec())
    cli.apply("t", cli.write("a.csv", "id,seq,email,phone\n1,1,ann@plain,5\n"))
    renamed = cli.write("b.csv", "id,seq,mail,phone\n2,1,ann@plain,5\n")
    assert "column mail is new" in cli.fails("apply", "t", renamed, code=2)
    cli.run("table", "alter", "t", "--rename-column", "email", "mail")
    cli.apply("t", renamed)
    assert [row["mail"] for row in cli.rows("t")] == [hashed("ann@plain")] * 2


def test_a_default_is_masked(cli):
    fields = spec(mask={"email": "hash", "nick": "hash"}) | {"properties": {"column.nick.optional": "true"}}
    fields["schema"][2]["default"] = "nobody"
    cli.create(fields)
    cli.apply("t", [{"id": 1, "seq": 1}])
    fields["schema"].append({"name": "nick", "type": "string", "default": "none"})
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(fields))
    assert [(row["email"], row["nick"]) for row in cli.rows("t")] == [(hashed("nobody"), hashed("none"))]


def test_a_restore_keeps_the_mask_of_a_later_column(cli):
    fields = {"name": "t", "keys": ["id"], "sequence_by": "seq"}
    cli.create(fields)
    cli.apply("t", [{"id": 1, "seq": 1}])
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(fields | MASKS))
    cli.run("restore", "t", "--version", 1)
    cli.apply("t", [{"id": 1, "seq": 2, "email": "ann@plain", "phone": "555"}])
    assert cli.rows("t") == [{"id": 1, "seq": 2, "email": hashed("ann@plain"), "phone": None}]


def test_a_mask_of_a_nested_field_fails_the_batch(cli):
    cli.create(spec(mask={"contact.email": "hash"}))
    batch = cli.write("a.jsonl", [{"id": 1, "seq": 1, "contact": {"email": "ann@plain"}}])
    assert "mask the whole column contact" in cli.fails("apply", "t", batch, code=2)
    assert holders(["ann@plain"], files_below(cli.cwd / "data")) == []


def test_a_dump_is_masked_before_it_is_compared(cli):
    cli.create(spec())
    dump = cli.write("dump.jsonl", [{"id": 1, "seq": 1, "email": "ann@plain", "phone": 555}])
    cli.apply("t", dump)
    assert cli.json("verify", "t", "--against", dump)["equal"] == 1
