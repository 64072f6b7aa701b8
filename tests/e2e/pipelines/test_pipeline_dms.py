"""The layouts of AWS DMS in which a directory or topic is not one table."""

import json

import pytest
from pipeline_events import events_applied, once, pipeline

TYPED = {"keys": ["id"], "schema": [{"name": "id", "type": "long"}, {"name": "v", "type": "string"}]}


def landing(cli, match):
    source = {"format": "dms", "path": "in", "settle": "0s"}
    return pipeline(cli, source, [{"match": match, "name": "{schema}.{table}"}], defaults=TYPED)


def values(cli, table):
    return {row["id"]: row["v"] for row in cli.rows(table)}


@pytest.mark.parametrize("folder", ["", "task/"])
@pytest.mark.core
def test_a_parallel_load_and_transaction_files_reach_their_tables_once(cli, folder):
    file = landing(cli, f"{folder}sales/*")
    cli.write(f"in/{folder}sales/orders/east/LOAD00000001.csv", "1,z\n")
    cli.write(f"in/{folder}sales/orders/west/LOAD00000001.csv", "2,z\n")
    assert list(once(cli, file)) == ["sales.orders"]
    changes = 'U,orders,sales,1,"a\nb"\nI,log,audit,x,y,z\nI,items,sales,7,c\r\nD,orders,sales,2,z\n'
    cli.write(f"in/{folder}changes/CDC_TXN-20260501101500123.csv", changes)
    for _ in range(2):
        assert sorted(once(cli, file)) == ["sales.items", "sales.orders"]
    assert (values(cli, "sales.orders"), values(cli, "sales.items")) == ({1: "a\nb"}, {7: "c"})
    assert events_applied(cli, "sales.orders") == 4


@pytest.mark.parametrize("folder", ["", "task/"])
def test_change_files_show_which_directories_are_tables(cli, folder):
    cli.write(f"in/{folder}sales/orders/east/LOAD00000001.csv", "1,a\n")
    cli.write(f"in/{folder}sales/items/LOAD00000001.csv", "2,b\n")
    cli.write(f"in/{folder}sales/items/2026/05/01/20260501-101500123.csv", "3,c\n")
    assert sorted(once(cli, landing(cli, "task/*" if folder else "*"))) == ["sales.items", "sales.orders"]
    assert (values(cli, "sales.orders"), values(cli, "sales.items")) == ({1: "a"}, {2: "b", 3: "c"})


@pytest.mark.parametrize("way", ["pipeline", "one batch", "load last"])
def test_a_change_wins_a_tie_with_the_full_load(cli, way):
    table = {"name": "t", "keys": ["id"], "sequence_by": "s"}
    load = cli.write("in/d/t/LOAD00000001.csv", "Op,id,s,v\nI,1,5,open\nI,2,5,open\nI,3,5,open\n")
    changes = cli.write("in/d/t/20260501-100000000.csv", "Op,id,s,v\nU,1,5,paid\nD,2,5,open\n")
    if way == "pipeline":
        once(cli, pipeline(cli, {"format": "dms", "path": "in", "settle": "0s"}, [table], trigger={"max_files": 1}))
    else:
        cli.create(table | {"source": {"format": "dms"}})
        for source in [load.parent] if way == "one batch" else [changes, load]:
            cli.run("apply", "t", source)
    assert values(cli, "t") == {1: "paid", 3: "open"}


def messages():
    def message(table, operation, second, **parts):
        metadata = {"record-type": "data" if "data" in parts else "control", "operation": operation}
        metadata |= {"schema-name": "sales", "table-name": table, "timestamp": f"2026-05-01T10:00:0{second}Z"}
        return parts | {"metadata": metadata}

    definition = {"table-def": {"primary-key": ["id"]}}
    return [
        *(message(table, "create-table", 0, control=definition) for table in ["awsdms_status", "orders", "items"]),
        message("orders", "load", 1, data={"id": 1, "v": "z"}),
        message("items", "insert", 2, data={"id": 1, "v": "b"}),
        message("orders", "update", 3, data={"id": 2, "v": "a"}, before={"id": 1}),
    ]


def test_one_topic_of_messages_syncs_all_tables(cli, kafka):
    kafka.send("shop.dms", [(b"sales", json.dumps(one, indent=1).encode()) for one in messages()], 0)
    assert sorted(once(cli, pipeline(cli, kafka.source("dms")))) == ["items", "orders"]
    assert (values(cli, "orders"), values(cli, "items")) == ({2: "a"}, {1: "b"})


def test_messages_that_firehose_concatenated_sync_all_tables(cli):
    cli.write("in/2026/05/01/10/stream-1-2026-05-01-10-00-00", "".join(map(json.dumps, messages())))
    assert sorted(once(cli, landing(cli, "sales/*"))) == ["sales.items", "sales.orders"]
    assert (values(cli, "sales.orders"), values(cli, "sales.items")) == ({2: "a"}, {1: "b"})
