"""A sequence column that inference made a string orders events by value, or stops its table."""

import pytest

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq"}
DELETES = {"apply_as_deletes": "v = 'gone'"}
HISTORY = {"stored_as_scd_type": 2}


def event(seq, value, key=1):
    return {"id": key, "seq": seq, "v": value}


def warnings(result):
    return [(warning["code"], warning.get("column")) for warning in result.get("warnings", [])]


def current(cli):
    rows = cli.rows("t")
    return sorted((row["id"], row["v"]) for row in rows if row.get("__END_AT") is None and not row.get("is_deleted"))


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("9", "10"),
        ("2026-05-01T10:00:00Z", "2026-05-01T10:00:00.250Z"),
        ("2026-01-01T10:00:00+05:30", "2026-01-01T06:00:00Z"),
        ("2026-05-01T10:00:00.1234567Z", "2026-05-01T10:00:00.12345675Z"),
        ("01-MAY-2026", "01-JUN-2026"),
        ("00000027", "0000002a"),
        ("2026-05-01T10:00:00.0000000Z", "2026-05-01T10:00:00.0000001Z"),
        ("1714557600.5", "1714557601.25"),
    ],
)
@pytest.mark.core
def test_the_later_value_wins_and_the_column_stays_text(cli, earlier, later):
    cli.create(SPEC)
    assert warnings(cli.apply("t", [event(earlier, "old"), event(later, "new", key=2)])) == []
    assert warnings(cli.apply("t", [event(later, "new"), event(earlier, "old", key=2)])) == []
    assert cli.rows("t") == [event(later, "new"), event(later, "new", key=2)]


def test_each_member_of_a_sequence_compares_by_value(cli):
    cli.create(SPEC | {"sequence_by": ["day", "seq", "step"]})
    first = {"day": "2026-05-01", "step": "insert"}
    cli.apply("t", [event("10", "new") | first, event("9", "old") | first | {"step": "update_after"}])
    assert current(cli) == [(1, "new")]


def test_identifiers_of_any_width_break_ties(cli):
    cli.create(SPEC | {"sequence_by": ["seq", "eid"]})
    cli.apply("t", [event(1, "old") | {"eid": "evt_9x"}, event(2, "new") | {"eid": "evt_10k"}])
    assert current(cli) == [(1, "new")]


@pytest.mark.parametrize("sequence_by", [["seq"], ["seq", "step"]])
def test_digits_beyond_microseconds_leave_ties_to_the_source(cli, sequence_by):
    cli.create(SPEC | DELETES | {"sequence_by": sequence_by})
    second, precise = "2026-05-01T10:00:00Z", "2026-05-01T10:00:00.1234567Z"
    for own in [(second, "z"), (precise, "a", 2), (second, "new"), (precise, "gone", 2), (precise, "b", 3)]:
        cli.apply("t", [event(*own) | {"step": 1}])
    assert current(cli) == [(1, "new"), (3, "b")]


def test_workers_report_the_forms_of_their_text(start_cluster):
    cluster = start_cluster(voters=1, roles={0: "meta,coordinator"})
    cluster.start_worker("worker")
    cluster.wait(workers=1)
    cli = cluster.nodes[0]
    cli.create(SPEC)
    cli.apply("t", [event("099", "old") | {"box": {"fee": None}}])
    cli.apply("t", [event("1000", "new") | {"box": {"fee": 2.5}}])
    cli.apply("t", [event("999", "late")])
    assert [(row["v"], row["box"]) for row in cli.rows("t")] == [("new", {"fee": 2.5})]


def test_a_history_is_bounded_by_values(cli):
    cli.create(SPEC | HISTORY)
    cli.apply("t", [event("10", "new"), event("9", "old")])
    assert sorted((row["__START_AT"], row["__END_AT"]) for row in cli.rows("t")) == [(9, 10), (10, None)]


@pytest.mark.parametrize(
    "fields",
    [{}, HISTORY | {"change_data_feed": True}, {"delete_mode": "soft"}, {"ignore_null_updates": True}],
    ids=["plain", "history", "soft", "partial"],
)
@pytest.mark.parametrize(
    "sequences",
    [["097", "098", "099", "1000"], ["2026-05-01", "2026-05-02", "2026-05-03", "2026-05-02T23:30:00-02:00"]],
    ids=["padded", "dates"],
)
def test_a_table_is_rewritten_when_its_text_no_longer_sorts(cli, fields, sequences):
    first, second, third, last = sequences
    cli.create(SPEC | DELETES | fields)
    cli.apply("t", [event(first, "old"), event(first, "old", key=2), event(first, "kept", key=3)])
    cli.apply("t", [event(third, "old"), event(third, "gone", key=2), event(third, None, key=4)])

    assert ("COLUMN_CHANGED", "seq") in warnings(cli.apply("t", [event(last, "new")]))
    cli.apply("t", [event(second, "late"), event(second, "late", key=2), event(last, "new", key=4)])
    assert current(cli) == [(1, "new"), (3, "kept"), (4, "new")]
    assert "new" in [row["v"] for row in cli.json("changes", "t", "--from", 1)]
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("sequences", [["12/31/2025 09:00"], ["v9", "v10"]])
def test_text_without_a_known_order_stops_the_table_until_it_is_acknowledged(cli, sequences):
    cli.create(SPEC)
    file = cli.write("a.jsonl", [event(seq, "a", key) for key, seq in enumerate(sequences)])
    error = cli.fails("apply", "t", file)
    assert "TABLE_WOULD_DIFFER" in error and "column seq" in error and "`format`" in error
    assert cli.rows("t") == []

    cli.run("table", "acknowledge", "t", "--code", "TEXT_SEQUENCE")
    assert warnings(cli.apply("t", file)) == [("TEXT_SEQUENCE", "seq")]


def test_another_width_than_the_stored_one_stops_the_table(cli):
    cli.create(SPEC)
    cli.apply("t", [event("0/FFFFFF", "old")])
    assert "TEXT_SEQUENCE" in cli.fails("apply", "t", cli.write("a.jsonl", [event("0/1000000", "new")]))


def test_text_among_integers_is_an_invalid_event(cli):
    cli.create(SPEC | {"on_invalid": "quarantine"})
    cli.apply("t", [event("9", "old")])
    assert cli.apply("t", [event("n/a", "bad"), event("", "bad"), event("10", "new")])["quarantined"] == 2
    assert current(cli) == [(1, "new")]


def test_a_declared_string_compares_as_text(cli):
    cli.create(SPEC | {"schema": [{"name": name, "type": "string"} for name in ("id", "seq")]})
    assert warnings(cli.apply("t", [event("9", "a", "C101"), event("10", "b", "C101")])) == []
    assert current(cli) == [("C101", "a")]
    assert cli.json("explain", "t", "--key", "C101") == cli.json("explain", "t", "--key", '"C101"')


@pytest.mark.parametrize("kind", [1, 2])
def test_a_sql_flow_compares_strings_from_files_by_value(cli, kind):
    flow = "CREATE FLOW f AS AUTO CDC INTO t FROM STREAM cloud_files('in', 'csv') KEYS (id) SEQUENCE BY seq"
    script = f"CREATE OR REFRESH STREAMING TABLE t; {flow} STORED AS SCD TYPE {kind}"
    for number, (rows, expected) in enumerate([("1,9,old\n1,10,new", "new"), ("1,100,last\n1,99,late", "last")]):
        cli.write(f"in/{number}.csv", f"id,seq,v\n{rows}\n")
        cli.run("sql", script)
        assert current(cli) == [("1", expected)]
    assert cli.json("changes", "t", "--from", 0)


@pytest.mark.parametrize("once", ["", "ONCE"])
@pytest.mark.parametrize(("columns", "expected"), [("", "10"), ("(id BIGINT, seq STRING)", "9")])
def test_a_sql_flow_compares_strings_from_a_table_by_value_unless_they_are_declared(cli, once, columns, expected):
    cli.write("in/1.json", [{"id": 1, "seq": "9"}, {"id": 1, "seq": "10"}])
    files = "STREAM read_files('in', format => 'json')"
    cli.run("sql", f"CREATE OR REFRESH STREAMING TABLE bronze AS SELECT * FROM {files}")
    flow = f"CREATE FLOW f AS AUTO CDC {once} INTO t FROM STREAM(bronze) KEYS (id) SEQUENCE BY seq"
    cli.run("sql", f"CREATE OR REFRESH STREAMING TABLE t {columns}; {flow}")
    assert [row["seq"] for row in cli.rows("t")] == [expected]
