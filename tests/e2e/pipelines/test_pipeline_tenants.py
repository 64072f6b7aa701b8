"""Change events of several tenants in one table."""

import pytest
from pipeline_events import dump, once, pipeline


@pytest.fixture(params=["kafka", "files"])
def deliver(request, cli, kafka):
    """Sends records, and runs a pipeline with one entry."""
    source = kafka.source() if request.param == "kafka" else {"format": "debezium", "path": "in", "settle": "0s"}

    def run(records, entry, code=0):
        if request.param == "kafka":
            kafka.send("shop.all", records, 0)
        else:
            cli.files += 1
            cli.write(f"in/{cli.files}.jsonl", dump(records))
        return once(cli, pipeline(cli, source, [entry]), code=code)

    return run


def truncate(db, schema):
    _, event = db.change("a", 0, None, schema)
    return None, event | {"op": "t", "before": None}


def tenants(cli):
    return [(row["_source_table"].split(".")[1], row["id"], row["v"]) for row in cli.rows("a")]


def warnings(cli):
    return [own["code"] for own in cli.json("table", "describe", "a")["warnings"]]


WILDCARD = {"match": "t_*.a", "name": "a"}
SCHEMA = [{"name": "id", "type": "long"}, {"name": "v", "type": "long"}]


@pytest.mark.parametrize(
    "entry", [pytest.param(WILDCARD, marks=pytest.mark.core), WILDCARD | {"schema": SCHEMA}, {"merge": True}]
)
def test_equal_keys_deletes_and_truncates_stay_with_their_tenant(cli, db, deliver, entry):
    deliver([db.change("a", key, 1, "t_1") for key in (1, 2)], entry)
    late = db.change("a", 3, 2, "t_2")
    deliver(
        [*(db.change("a", key, 2, "t_2") for key in (1, 2)), db.change("a", 1, None, "t_2"), ({"id": 1}, None)], entry
    )
    assert tenants(cli) == [("t_1", 1, 1), ("t_1", 2, 1), ("t_2", 2, 2)]
    assert cli.rows("a")[0]["_source_table"] == "shop.t_1.a"
    early = db.change("a", 4, 1, "t_1")
    deliver([truncate(db, "t_2"), db.change("a", 5, 2, "t_2")], entry)
    deliver([late, early], entry)
    assert tenants(cli) == [("t_1", 1, 1), ("t_1", 2, 1), ("t_1", 4, 1), ("t_2", 5, 2)]
    assert "SECOND_SOURCE" not in warnings(cli)
    cli.run("verify", "a")


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_second_source_stops_a_table_without_the_source_in_its_key(cli, db, deliver, is_accepted):
    deliver([db.change("a", 1, 1, "east")], {"name": "a"})
    for records in [db.change("a", 1, 2, "west")], [db.change("a", 2, 3, "east")]:
        assert deliver(records, {"name": "a"}, code=1)["a"]["error"]["code"] == "TABLE_WOULD_DIFFER"
    assert cli.rows("a") == [{"id": 1, "v": 1}]
    if is_accepted:
        cli.run("table", "acknowledge", "a", "--code", "SECOND_SOURCE")
    deliver([db.change("a", 3, 4, "west")], {"name": "a"} | ({} if is_accepted else {"merge": False}))
    assert [row["v"] for row in cli.rows("a")] == [2, 3, 4]
    assert ("SECOND_SOURCE" in warnings(cli)) == is_accepted
