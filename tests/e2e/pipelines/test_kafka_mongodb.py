"""The events of Debezium's MongoDB connector."""

import itertools
import json
from pathlib import Path

import pytest
from mongodb_documents import documents
from pipeline_events import dump, once, pipeline

CLOCK = itertools.count(1_790_000_000_000)
ANN = {"_id": 1, "email": "ann@example.com", "total": 1.5}


def event(op, key, after=None, before=None, **source):
    """A record as the connector sends it now."""
    now = next(CLOCK)
    source = {"connector": "mongodb", "ts_ms": now, "db": "shop", "collection": "a", "ord": 1} | source
    images = {"before": before and json.dumps(before), "after": after and json.dumps(after)}
    return {"id": json.dumps(key)}, images | {"source": source, "op": op, "ts_ms": now}


def stored(cli, table="a"):
    return [json.loads(row["doc"]) for row in cli.rows(table)]


def codes(cli):
    return [warning["code"] for warning in cli.json("table", "describe", "a")["warnings"]]


@pytest.fixture
def feed(cli, kafka):
    def send(*records, code=0, **settings):
        kafka.send("shop.a", records, 0)
        return once(cli, pipeline(cli, kafka.source(), defaults=settings), code=code)["a"]

    return send


@pytest.mark.core
@pytest.mark.parametrize("is_file", [False, True])
def test_a_capture_gives_the_documents_of_its_collection(cli, kafka, is_file):
    capture = json.loads(Path(__file__).with_name("captures").joinpath("debezium-mongodb.json").read_text())
    records = enumerate(capture["records"])
    if is_file:
        lines = [dict(topic="kinds.shop.things", partition=p, offset=n, key=k, value=v) for n, (p, k, v) in records]
        cli.write("landing/1.jsonl", lines)
        source = {"format": "debezium", "path": "landing", "settle": "0s"}
    else:
        for _, (partition, *parts) in records:
            kafka.send("shop.things", [[part and part.encode() for part in parts]], partition)
        source = kafka.source()
    once(cli, pipeline(cli, source))
    assert documents(stored(cli, "things")) == documents(capture["documents"])


def test_a_view_derives_typed_columns(cli, feed):
    feed(event("c", 1, ANN))
    cli.run("sql", "CREATE MATERIALIZED VIEW totals AS SELECT _id::bigint AS id, doc:total::double AS total FROM a")
    assert cli.rows("totals") == [{"id": 1, "total": 1.5}]


def test_the_order_is_the_connectors_whatever_the_clock_of_the_primary(cli, feed):
    feed(event("c", 1, ANN))
    feed(event("u", 1, {"_id": 1}, ts_ms=1))
    assert (stored(cli), codes(cli)) == ([{"_id": 1}], [])


def test_the_partition_orders_changes_after_the_connectors_clock_went_back(cli, feed):
    earlier = event("u", 1, {"_id": 1})
    feed(event("c", 1, ANN), earlier)
    assert (stored(cli), codes(cli)) == ([{"_id": 1}], [])


def test_a_lone_tombstone_deletes_its_document(cli, feed):
    feed(event("c", 1, ANN), event("c", "1", {"_id": "1"}))
    feed(({"id": "1.0"}, None))
    assert stored(cli) == [{"_id": "1"}]


def test_an_update_without_its_document_names_the_setting(cli, feed):
    assert "capture.mode" in feed(event("c", 1, ANN), event("u", 1), code=1)["error"]["message"]
    assert feed(on_invalid="quarantine")["quarantined"] == 1
    assert stored(cli) == [ANN]


def test_a_second_snapshot_needs_a_policy(cli, feed):
    feed(event("r", 1, ANN, snapshot="true"), event("u", 1, ANN))
    assert feed(event("r", 1, {"_id": 1}, snapshot="true"), code=1)["error"]["code"] == "RESNAPSHOT"
    feed(source={"on_resnapshot": "upsert"})
    assert (stored(cli), codes(cli)) == ([{"_id": 1}], [])


def test_an_accepted_snapshot_may_fill_several_batches_but_covers_no_later_one(cli, feed):
    def copied(key):
        return event("r", key, {"_id": key}, snapshot="true", ord=-1)

    feed(copied(1))
    feed(event("u", 1, ANN), copied(1), code=1)
    cli.run("table", "acknowledge", "a", "--code", "SECOND_SNAPSHOT")
    feed()
    feed(copied(2), event("u", 1, ANN))
    assert feed(copied(1), code=1)["error"]["code"] == "RESNAPSHOT"


@pytest.mark.parametrize("second_start", [{"ts_ms": 1_790_000_029_000}, {"ord": -1}])
def test_a_snapshot_that_starts_again_needs_a_policy(cli, feed, second_start):
    for key in 1, 2:
        feed(event("r", key, {"_id": key}, snapshot="true", ts_ms=1_790_000_000_000))
    again = event("r", 2, {"_id": 2}, snapshot="true", **second_start)
    assert feed(again, code=1)["error"]["code"] == "RESNAPSHOT"


def test_a_shard_key_tells_equal_ids_apart(cli, feed):
    eu, us, moved = ({"_id": 1, "home": {"region": region}} for region in ("eu", "us", "za"))
    source = {"shard_key": ["home.region"]}
    feed(event("c", 1, eu), event("c", 1, us), source=source)
    assert stored(cli) == [eu, us]
    feed(event("u", 1, moved, us), event("d", 1, None, eu), ({"id": "1"}, None), source=source)
    assert (stored(cli), codes(cli)) == ([moved], [])
    assert "with_pre_image" in feed(event("d", 1), source=source, code=1)["error"]["message"]


def in_transaction(number, *changes):
    return [event(op, 1, after, lsid='{"id": 7}', txnNumber=number) for op, after in changes]


@pytest.mark.parametrize("first_batch", [1, 2, 4])
def test_a_move_to_another_shard_stops_the_table_if_its_delete_comes_last(cli, feed, first_batch):
    east, west = ({"_id": 1, "depot": depot} for depot in ("east", "west"))
    records = [event("c", 1, east), *in_transaction(1, ("c", west), ("u", east), ("d", None))]
    for batch in filter(None, [records[:first_batch], records[first_batch:]]):
        error = feed(*batch, code=int(records[-1] in batch))["error"]
    assert error["code"] == "TABLE_WOULD_DIFFER" and "source.shard_key" in error["hint"]
    assert len(stored(cli)) == (first_batch < 4)
    cli.run("table", "acknowledge", "a", "--code", "DOCUMENT_MOVED")
    feed()
    assert stored(cli) == [] and "DOCUMENT_MOVED" in codes(cli)


@pytest.mark.parametrize("scd_type", [1, 2])
def test_other_transactions_and_their_resends_apply(cli, feed, scd_type):
    def current():
        return [json.loads(row["doc"]) for row in cli.rows("a") if row.get("__END_AT") is None]

    one, two = ({"_id": 1, "n": n} for n in (1, 2))
    for number, changes, expected in [
        (1, [("c", one), ("d", None)], []),
        (2, [("c", one)], [one]),
        (2, [("c", one)], [one]),
        (3, [("d", None), ("c", two)], [two]),
        (3, [("d", None), ("c", two)], [two]),
        (4, [("d", None)], []),
    ]:
        feed(*in_transaction(number, *changes), stored_as_scd_type=scd_type)
        assert (current(), codes(cli)) == (expected, [])


def test_an_id_that_is_inserted_twice_is_reported(cli, feed):
    first = event("c", 1, ANN)
    feed(first, first)
    assert codes(cli) == []
    feed(event("c", 2, {"_id": 2}), event("c", 2, {"_id": 2}))
    assert codes(cli) == ["SHARED_KEY"]


@pytest.mark.parametrize("hiding", [{"mask": {"email": "null"}}, {"except_column_list": ["email"]}])
def test_a_field_cannot_be_hidden(cli, kafka, hiding):
    kafka.send("shop.a", [event("c", 1, ANN)], 0)
    file = pipeline(cli, kafka.source(), defaults=hiding)
    assert "field.exclude.list" in cli.fails("pipeline", "run", "--once", "-f", file, code=2)
    cli.create({"name": "b", "keys": ["_id", "_id_type"], "source": {"format": "debezium"}} | hiding)
    done = cli.run("apply", "b", cli.write("events.jsonl", dump([event("c", 1, ANN)])), code=None)
    assert "field.exclude.list" in done.stderr


def test_a_whole_document_can_be_hidden(cli, feed):
    key, partial = event("u", 1, None, ANN)
    partial["updateDescription"] = {"updatedFields": json.dumps(ANN)}
    feed(event("c", 1, ANN), (key, partial), mask={"doc": "null"}, on_invalid="quarantine")
    assert cli.rows("a") == [{"_id": "1", "_id_type": "number", "doc": None}]
    assert "ann@" not in str(cli.json("rejects", "a"))


@pytest.mark.parametrize("first_batch", range(1, 6))
def test_equal_changes_within_one_millisecond_are_all_applied(cli, feed, first_batch):
    insert, delete = event("c", 1, ANN), event("d", 1)
    delete[1]["ts_ms"] = insert[1]["ts_ms"]
    records = [insert, delete] * 3
    feed(*records[:first_batch])
    assert stored(cli) == [ANN] * (first_batch % 2)
    feed(*records[first_batch:])
    assert (stored(cli), codes(cli)) == ([], [])


def test_one_id_in_two_partitions_is_ordered_without_a_warning(cli, kafka):
    insert, delete, again = event("c", 1, ANN), event("d", 1), event("c", 1.0, {"_id": 1.0})
    kafka.send("shop.a", [again], 0)
    kafka.send("shop.a", [insert, delete], 1)
    once(cli, pipeline(cli, kafka.source()))
    assert (stored(cli), codes(cli)) == ([{"_id": 1.0}], [])


def test_one_id_in_two_partitions_within_one_millisecond_warns(cli, kafka):
    insert, delete, again = event("c", 1, ANN), event("d", 1), event("c", 1.0, {"_id": 1.0})
    again[1]["ts_ms"] = delete[1]["ts_ms"]
    kafka.send("shop.a", [again], 0)
    kafka.send("shop.a", [insert, delete], 1)
    once(cli, pipeline(cli, kafka.source()))
    assert "MISORDERED" in codes(cli)
