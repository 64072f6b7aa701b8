"""Masks, filters and erasures in a mirror whose source has the default replica identity."""

import hmac
import json

import pytest

SECRET = "0123456789abcdef"
PEOPLE = """
    CREATE TABLE people (id int PRIMARY KEY, email text, phone text, region text, story text);
    ALTER TABLE people ALTER story SET STORAGE EXTERNAL;
    INSERT INTO people SELECT n, 'mail-' || n, '555', 'eu', repeat(n::text, 9000) FROM generate_series(1, 3) n"""


def hashed(text):
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


def statuses(db):
    return [row["status"] for row in db.cli.json("pipeline", "verify", "shop", code=None)]


@pytest.mark.core
def test_masks_apply_to_the_copy_the_log_and_comparisons(db):
    db.cli.env["MASK"] = SECRET
    db.sql(PEOPLE + "; CREATE TABLE heap (email text); INSERT INTO heap VALUES ('a'), ('b')")
    masks = "mask: {email: hash, phone: 'null', story: hash}, mask_secret: 'env:MASK'"
    db.pipeline(f"[{{match: 'public.*', name: 'shop.{{table}}', {masks}}}]")
    db.sync()
    db.sql("UPDATE people SET email = 'new' WHERE id = 1; UPDATE heap SET email = 'c' WHERE email = 'a'")
    db.sync()
    first = {"id": 1, "email": hashed("new"), "phone": None, "region": "eu", "story": hashed("1" * 9000)}
    assert db.cli.rows("shop.people")[0] == first
    assert {row["email"] for row in db.cli.json("read", "shop.heap")} == {hashed("b"), hashed("c")}
    assert statuses(db) == ["equal", "equal"]


def test_an_erased_row_stays_out_although_the_source_has_it(db):
    db.sql(PEOPLE)
    db.sync()
    receipt = db.cli.json("erase", "shop.people", "--key", 1, "--block")
    assert [warning["code"] for warning in receipt["warnings"]] == ["ERASED_KEY_IN_SOURCE"]
    db.cli.run("erase", "shop.people", "--key", 2)
    db.sql("UPDATE people SET region = 'us' WHERE id = 1")
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.people")
    db.sync()
    assert [row["id"] for row in db.cli.rows("shop.people")] == [3]
    assert "ERASED_KEY_IN_SOURCE" in db.warnings("shop.people")


def test_rows_enter_and_leave_a_filter_with_the_values_that_the_log_lacks(db):
    condition = "region = 'eu' AND length(story) = 9000"
    db.sql(PEOPLE + "; UPDATE people SET region = 'us' WHERE id > 1; CREATE TABLE plain (LIKE people INCLUDING ALL)")
    db.sql("INSERT INTO plain SELECT * FROM people")
    filters = {"people": condition, "plain": "region = 'eu'"}
    db.pipeline(
        json.dumps([{"match": f"public.{name}", "name": f"shop.{name}", "filter": filters[name]} for name in filters])
    )
    for change in [
        "SELECT FROM {0}",
        "UPDATE {0} SET region = 'eu' WHERE id = 2; UPDATE {0} SET email = 'new' WHERE id < 3",
        "UPDATE {0} SET region = 'us' WHERE id = 1; UPDATE {0} SET region = 'eu' WHERE id = 1",
        "UPDATE {0} SET region = 'eu', id = 4 WHERE id = 3; UPDATE {0} SET region = NULL WHERE id = 2",
        "UPDATE {0} SET region = 'eu' WHERE id = 2; DELETE FROM {0} WHERE id = 2",
    ]:
        db.sql("; ".join(change.format(name) for name in filters))
        db.sync()
        for name in filters:
            expected = db.sql(f"SELECT json_agg(t ORDER BY id) FROM {name} t WHERE {filters[name]}")
            assert db.cli.rows(f"shop.{name}") == json.loads(expected), change
    assert statuses(db) == ["equal", "equal"]


def test_a_receipt_names_the_other_targets_of_the_source(db):
    db.sql(PEOPLE + "; CREATE TABLE other (id int PRIMARY KEY)")
    history = "{match: public.people, name: shop.history, stored_as_scd_type: 2}"
    db.pipeline(f"[{{match: 'public.*', name: 'shop.{{table}}'}}, {history}]")
    db.sync()
    receipt = db.cli.json("erase", "shop.people", "--key", 1, code=1)
    assert [table["table"] for table in receipt["downstream"]] == ["shop.history"]
