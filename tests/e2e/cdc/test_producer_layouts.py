"""What DMS, Maxwell and SQL Server write under settings other than the simplest."""

import json

import pytest
from change_events import records, spec, values, warnings

CHANGES = "20260501-101500123.csv"
TRANSACTIONS = "CDC_TXN-20260501101500123.csv"


def create(cli, name, source=None, **options):
    cli.create(spec(source=dict(format=name) | (source or {}), **options))


@pytest.mark.parametrize("directory, table", [("out", "shop.t"), ("out/shop", "shop.t"), ("out/shop/t", None)])
@pytest.mark.core
def test_a_parallel_load_belongs_to_the_table_above_its_partitions(cli, directory, table):
    create(cli, "dms", dict(table=table))
    cli.write("out/shop/t/east/LOAD00000001.csv", "1,a\n")
    cli.write("out/shop/t/2025/LOAD00000001.csv", "2,b\n")
    cli.write("out/shop/t/SEGMENT1_LOAD00000001.csv", "3,c\n")
    assert warnings(cli.apply("t", directory)) == []
    assert values(cli) == {1: "a", 2: "b", 3: "c"}


@pytest.mark.parametrize("segment", ["{}/", "SEGMENT{}_"])
def test_only_a_repeated_segment_is_a_second_full_load(cli, segment):
    create(cli, "dms", dict(table="shop.t", commit_time_column="at"))
    cli.run("table", "acknowledge", "t", "--code", "SECOND_SNAPSHOT", "--always")
    for hour, (name, codes) in enumerate([("a", []), ("b", []), ("a", ["SECOND_SNAPSHOT"])]):
        cli.write(f"{hour}/shop/t/{segment.format(name)}LOAD00000001.csv", f"2026-05-01 0{hour}:00:00,{hour},a\n")
        assert warnings(cli.apply("t", str(hour))) == codes


def test_a_full_load_without_times_is_a_second_one_if_its_rows_differ(cli):
    create(cli, "dms")
    cli.run("table", "acknowledge", "t", "--code", "SECOND_SNAPSHOT", "--always")
    for rows, is_second in [("1,a\n2,b\n", False), ("1,a\n2,b\n", False), ("1,a\n", True)]:
        result = cli.apply("t", cli.write("LOAD00000001.csv", rows), "--force")
        assert ("SECOND_SNAPSHOT" in warnings(result)) == is_second


def test_a_schema_named_like_the_table_is_skipped_with_a_warning(cli):
    create(cli, "dms", dict(table="t"))
    cli.write("out/t/t/LOAD00000001.csv", "1,a\n")
    cli.write("out/t/other/LOAD00000001.csv", "2,b\n")
    assert (warnings(cli.apply("t", "out")), values(cli)) == (["FILES_SKIPPED"], {1: "a"})


@pytest.mark.parametrize("header", [None, False, True])
def test_a_transaction_file_gives_each_table_its_own_records(cli, header):
    create(cli, "dms", dict(table="shop.t", header=header, commit_time_column="at"))
    at = "2026-05-01 10:15:00.000000"
    lines = [f'I,notes,shop,{at},x,"1,5","a\nI,t,shop,{at},9,z"', f"I,t,shop,{at},1,z", f"I,t,audit,{at},2,z"]
    lines += [f'U,t,shop,{at},1,"a,b"', f"I,t,shop,{at},3,z", f"D,t,shop,{at},3,z"]
    result = cli.apply("t", cli.write(TRANSACTIONS, "\n".join(lines) + "\n"))
    assert (result["other"], warnings(result)) == (dict(other_table=2), [])
    assert cli.rows("t") == [dict(id=1, v="a,b")]


def test_a_transaction_file_needs_a_table_and_a_schema(cli):
    file = cli.write(TRANSACTIONS, "I,t,shop,1,a\nI,u,shop,1,b\n")
    create(cli, "dms")
    assert "source.table" in cli.fails("apply", "t", file)
    cli.create(dict(name="u", keys=["id"], source=dict(format="dms", table="shop.u")))
    assert "PreserveTransactions" in cli.fails("apply", "u", file, code=2)


def test_a_broken_record_of_a_transaction_file_is_not_another_tables(cli):
    create(cli, "dms", dict(table="shop.t"), on_invalid="quarantine")
    result = cli.apply("t", cli.write(TRANSACTIONS, "I,t,shop,1,a\nt,shop,2,b\nI,t,shop,3\n"))
    assert (result["quarantined"], values(cli)) == (2, {1: "a"})


@pytest.mark.parametrize("header", ["", "id,v\n"])
def test_changes_without_operations_outrank_the_full_load(cli, header):
    create(cli, "dms")
    assert warnings(cli.apply("t", cli.write(CHANGES, header + "1,a\n"))) == []
    cli.apply("t", cli.write("LOAD00000001.csv", header + "1,z\n2,b\n"))
    assert values(cli) == {1: "a", 2: "b"}


@pytest.mark.parametrize("content", ["D,1\n", "kind,id,v\nD,1,a\n", "v,id\nD,1\n"])
def test_an_operation_is_never_taken_for_a_value(cli, content):
    create(cli, "dms", columns=dict(v="string", id="long"))
    assert "header" in (error := cli.fails("apply", "t", cli.write(CHANGES, content))) or "op_column" in error


@pytest.mark.parametrize(
    "content, rows", [("k,id\n", {"k": "id"}), ("id,v\nk,a\n", {"k": "a"}), ("V,ID\na,k\n", {"k": "a"})]
)
def test_a_value_that_names_a_column_is_no_header(cli, content, rows):
    create(cli, "dms", columns=dict(id="string", v="string"))
    cli.apply("t", cli.write("LOAD00000001.csv", content))
    assert values(cli) == rows


def test_a_first_row_that_may_be_a_header_needs_the_setting(cli):
    columns, file = dict(id="string", v="string"), cli.write("LOAD00000001.csv", "ID,Idaho\nWA,Washington\n")
    create(cli, "dms", columns=columns)
    assert "source.header" in cli.fails("apply", "t", file)
    cli.create(spec("u", columns, dict(format="dms", header=False)))
    cli.apply("u", file)
    assert values(cli, "u") == dict(ID="Idaho", WA="Washington")


@pytest.mark.parametrize("key", ["long", "integer", "string"])
def test_a_before_image_column_moves_the_row(cli, key):
    create(cli, "dms", dict(unavailable_value="?"), columns=dict(id=key, v="string"), except_column_list=["BI_id"])
    cli.apply("t", cli.write("LOAD00000001.csv", "id,v\n1,a\n2,b\n3,c\n"))
    result = cli.apply("t", cli.write(CHANGES, "Op,id,v,BI_id\nU,4,?,1\nU,2,x,2\nU,3,y,\nI,1,z,\nU,5,w,3\n"))
    assert warnings(result) == []
    assert {int(key): v for key, v in values(cli).items()} == {1: "z", 2: "x", 4: "a", 5: "w"}
    assert list(cli.rows("t")[0]) == ["id", "v"]


def test_a_before_image_may_hold_part_of_a_key_under_another_prefix(cli):
    columns = dict(id="long", v="string", old_v="string")
    create(cli, "dms", dict(before_prefix="old_"), keys=["id", "v"], columns=columns)
    cli.apply("t", cli.write(CHANGES, "I,1,a,\nI,2,a,\nU,1,b,a\n"))
    assert values(cli) == {1: "b", 2: "a"}


def test_a_column_that_only_resembles_a_before_image_deletes_nothing(cli):
    create(cli, "dms")
    cli.apply("t", cli.write(CHANGES, "Op,id,v,bi_id\nI,1,a,7\nU,2,b,1\n"))
    assert values(cli) == {1: "a", 2: "b"}


def message(operation, second, data=None, table="t", committed=None, **more):
    def time(second):
        return f"2026-05-01T10:00:{second:02}.000000Z"

    metadata = {"timestamp": time(second), "record-type": "data" if data else "control", "operation": operation}
    metadata |= {"schema-name": "shop", "table-name": table}
    metadata |= {"commit-timestamp": time(committed)} if committed else {}
    return dict(data=data, metadata=metadata) | more


@pytest.mark.parametrize("order", [list, reversed])
def test_dms_messages_give_the_same_rows_in_any_order(cli, order):
    create(cli, "dms", dict(table="shop.t"))
    messages = [
        message("create-table", 0, table="awsdms_apply_exceptions"),
        message("create-table", 0),
        *(message("load", 30, dict(id=key, v="z")) for key in (1, 2, 3)),
        message("update", 31, dict(id=1, v="y"), committed=5, old={}),
        message("update", 32, dict(id=1), committed=5, old={}),
        message("update", 33, dict(id=4, v="a"), committed=6, old=dict(id=2)),
        message("delete", 34, dict(id=3), committed=7),
        message("insert", 35, dict(id=9, v="z"), table="other"),
    ]
    for one in order(messages):
        cli.apply("t", [one])
    assert values(cli) == {1: None, 4: "a"}


def test_dms_messages_in_kafka_records_truncate_and_use_before_image_columns(cli):
    create(cli, "dms")
    messages = [
        message("insert", 1, dict(id=9, v="z")),
        message("truncate-table", 2),
        message("insert", 3, dict(id=1, v="z")),
        message("update", 3, dict(id=2, v="a", BI_id=1)),
    ]
    assert warnings(cli.apply("t", records(map(json.dumps, messages)))) == []
    assert values(cli) == {2: "a"}


@pytest.mark.parametrize("operation, codes", [("create-table", []), ("rename-column", ["SOURCE_DDL"])])
def test_dms_control_messages_stop_only_with_the_rows_of_a_second_load(cli, operation, codes):
    create(cli, "dms")
    assert warnings(cli.apply("t", [message("create-table", 0), message("load", 1, dict(id=1, v="a"))])) == []
    assert warnings(cli.apply("t", [message(operation, 9), message("insert", 10, dict(id=2, v="b"))])) == codes
    cli.apply("t", [message("create-table", 20)])
    assert "error[RESNAPSHOT]" in cli.fails("apply", "t", cli.write("load.jsonl", [message("load", 21, dict(id=1))]))


def maxwell(kind, ts, data=None, **more):
    commit = {} if kind.startswith("bootstrap") else dict(xid=ts, commit=True)
    return dict(database="d", table="t", type=kind, ts=ts, data=data or {}) | commit | more


@pytest.mark.parametrize("cuts", [[], [2], [1, 2, 3, 4, 5]])
def test_a_bootstrap_ranks_at_its_start(cli, cuts):
    create(cli, "maxwell")
    events = [
        maxwell("insert", 50, dict(id=1, v="missed its update")),
        maxwell("bootstrap-start", 100),
        maxwell("bootstrap-insert", 130, dict(id=1, v="a")),
        maxwell("bootstrap-insert", 130, dict(id=2, v="z")),
        maxwell("update", 100, dict(id=2, v="b"), old=dict(v="z")),
    ]
    for start, end in zip([0, *cuts], [*cuts, None], strict=True):
        if events[start:end]:
            cli.apply("t", events[start:end])
    assert values(cli) == {1: "a", 2: "b"}


def test_a_bootstrap_without_its_start_ranks_below_changes_and_a_second_one_is_reported(cli):
    create(cli, "maxwell")
    cli.apply("t", [maxwell("delete", 110, dict(id=1)), maxwell("bootstrap-insert", 130, dict(id=1, v="z"))])
    assert values(cli) == {}
    cli.run("table", "acknowledge", "t", "--code", "SECOND_SNAPSHOT", "--always")
    for start, codes in [(200, []), (300, ["SECOND_SNAPSHOT"])]:
        batch = [maxwell("bootstrap-start", start), maxwell("bootstrap-insert", start, dict(id=2, v=str(start)))]
        assert (warnings(cli.apply("t", batch)), values(cli)) == (codes, {2: str(start)})


@pytest.mark.parametrize("name", ["maxwell", "canal"])
@pytest.mark.parametrize("times, codes", [([1, 3, 2], ["MISORDERED"]), ([1, 2, 3, 2, 3], [])])
def test_a_change_that_waited_for_a_lock_warns_but_a_resent_one_does_not(cli, name, times, codes):
    create(cli, name)
    events = [maxwell("insert", time, dict(id=1, v=str(time))) for time in times]
    if name == "canal":
        events = [dict(table="t", type="INSERT", es=event["ts"], id=1, data=[event["data"]]) for event in events]
    assert warnings(cli.apply("t", events)) == codes


def test_maxwell_keeps_columns_that_a_minimal_image_omits_but_not_omitted_nulls(cli):
    create(cli, "maxwell")
    cli.apply("t", [maxwell("insert", 1, dict(id=key, v="a")) for key in (1, 2, 3)])
    updates = [(dict(id=1), {}), (dict(id=4), dict(old=dict(id=2))), (dict(id=3), dict(old=dict(v="a")))]
    cli.apply("t", [maxwell("update", 2, data, **old) for data, old in updates])
    assert values(cli) == {1: "a", 3: None, 4: "a"}


@pytest.mark.parametrize(
    "lsn, value",
    [
        ("0x0000002A000001F00003", "0x0A0B0C"),
        ("0x0000002A000001F00003", "CgsM"),
        ("0000002A000001F00003", "0A0B0C"),
        ("AAAAKgAAAfAAAw==", "CgsM"),
    ],
)
@pytest.mark.parametrize("is_csv", [True, False])
def test_a_change_table_spells_binary_values_like_its_lsns(cli, lsn, value, is_csv):
    create(cli, "sqlserver-cdc", columns=dict(id="long", v="binary"))
    row = {"__$start_lsn": lsn, "__$operation": "2", "id": "1", "v": value}
    cli.apply("t", cli.write("changes.csv", f"{','.join(row)}\n{','.join(row.values())}\n") if is_csv else [row])
    assert values(cli) == {1: "CgsM"}


@pytest.mark.parametrize("is_csv", [True, False])
def test_a_change_below_a_flattened_snapshot_wins_if_it_arrives_later(cli, is_csv):
    create(cli, "debezium-flat")
    row = {"id": 1, "v": "a", "__op": "r", "__lsn": 7}
    batch = cli.write("rows.csv", "id,v,__op,__lsn\n1,a,r,7\n") if is_csv else [row]
    assert warnings(cli.apply("t", batch)) == []
    cli.apply("t", [row | {"v": "b", "__op": "u", "__lsn": 5}])
    assert values(cli) == {1: "b"}


@pytest.mark.parametrize("name, prefix", [("flat", ""), ("dms", "I,")])
@pytest.mark.parametrize("empty_is_null, empty", [(None, None), (False, "")])
def test_an_empty_cell_is_a_string_where_null_is_spelled_out(cli, name, prefix, empty_is_null, empty):
    source = dict(null_value="\\N", empty_is_null=empty_is_null, header=False)
    columns = dict(id="long", v="string", n="long")
    create(cli, name, source, columns=columns, sequence_by="id" if name == "flat" else None)
    cli.apply("t", cli.write(CHANGES, "".join(f"{prefix}{row}\n" for row in ["1,,", "2,\\N,\\N", '3,"\\N",7'])))
    assert cli.rows("t") == [dict(id=1, v=empty, n=None), dict(id=2, v=None, n=None), dict(id=3, v="\\N", n=7)]
