"""Which of two tied events wins after a query, and when a tie stops its table."""

import re
import shlex

import pytest
from change_events import pg, records, spec, values

DELETING = {"name": "t", "keys": ["id"], "sequence_by": "at", "apply_as_deletes": "op = 'D'"}
BRONZE = "CREATE TABLE bronze (id INT, at INT, v STRING); CREATE TABLE names (v STRING, name STRING)"
# Neither the greatest value nor the least is the last.
CHANGES = "id,at,v\n1,5,open\n1,5,paid\n1,5,billed\n1,5,closed\n"


def flow(query):
    create = "CREATE OR REFRESH STREAMING TABLE t"
    return f"{create}; CREATE FLOW f AS AUTO CDC INTO t FROM ({query}) KEYS (id) SEQUENCE BY at"


def load(cli, text, *options, **checks):
    cli.files += 1
    return cli.run("apply", "t", cli.write(f"{cli.files}.csv", text), *options, **checks)


@pytest.fixture
def bronze(cli):
    cli.run("sql", f"{BRONZE}; INSERT INTO names VALUES ('closed', 'x'), ('paid', 'y'), ('paid', 'z')")
    cli.apply("bronze", cli.write("changes.csv", CHANGES))


@pytest.mark.usefixtures("bronze")
@pytest.mark.parametrize(
    "query",
    [
        pytest.param("SELECT b.* FROM STREAM(bronze) b LEFT JOIN names n ON b.v = n.v", marks=pytest.mark.core),
        "WITH kept AS (SELECT * FROM STREAM(bronze) WHERE id > 0) SELECT id, at, lower(v) AS v FROM kept",
        "SELECT id, at, explode(array(v)) AS v FROM STREAM(bronze)",
    ],
)
def test_a_query_keeps_the_order_of_its_stream(cli, query):
    cli.run("sql", flow(query))
    assert values(cli) == {1: "closed"}


@pytest.mark.core
def test_a_tie_without_an_order_stops_only_if_it_decides_a_row(cli):
    script = flow("SELECT * FROM STREAM(bronze)")
    cli.run(
        "sql", f"{BRONZE}; INSERT INTO bronze VALUES (1, 5, 'a'), (1, 5, 'b'), (1, 6, 'c'), (2, 5, 'd'), (2, 5, 'd')"
    )
    cli.run("sql", script)
    cli.run("sql", "INSERT INTO bronze VALUES (3, 5, 'y'), (3, 5, 'x')")
    error = cli.fails("sql", script)
    assert "nothing in their input orders this tie" in error
    assert values(cli) == {1: "c", 2: "d"}

    cli.run(*shlex.split(re.search("`tidegate ([^`]*)`", error)[1]))
    cli.run("sql", script)
    assert values(cli) == {1: "c", 2: "d", 3: "y"}


@pytest.mark.parametrize(
    ("meaning", "rows"), [pytest.param("delete", {}, marks=pytest.mark.core), ("old_image", {1: "a"})]
)
def test_a_setting_decides_a_tied_delete_with_other_values(cli, meaning, rows):
    cli.create(DELETING)
    changes = cli.write("changes.csv", "id,at,op,v\n1,5,I,a\n1,5,D,b\n")
    error = cli.fails("apply", "t", changes)
    assert "tied_deletes" in error and meaning in error
    cli.run("sql", f"ALTER TABLE t SET TBLPROPERTIES ('tidegate.tied_deletes' = '{meaning}')")
    cli.apply("t", changes)
    assert values(cli) == rows


@pytest.mark.core
def test_a_table_remembers_that_its_source_sends_old_images(cli):
    cli.create(DELETING)
    load(cli, "id,at,op,v\n1,4,I,a\n2,4,I,a\n")
    load(cli, "id,at,op,v\n1,5,I,b\n1,5,D,a\n2,5,I,b\n")
    load(cli, "id,at,op,v\n2,5,D,a\n")
    assert values(cli) == {1: "b", 2: "b"}


@pytest.mark.parametrize("options", [{"delete_mode": "soft"}, {"stored_as_scd_type": 2}], ids=["soft", "history"])
def test_a_delete_with_the_seven_digit_time_of_its_row_deletes(cli, options):
    cli.create(DELETING | options)
    for op in "ID":
        load(cli, f"id,at,op,v\n1,2026-03-01T10:00:00.1234567Z,{op},a\n")
    assert not [row for row in cli.rows("t") if not row.get("is_deleted") and not row.get("__END_AT")]


def test_the_lines_of_a_maxwell_file_decide_within_a_second(cli):
    cli.create(spec(source={"format": "maxwell"}))
    change = {"database": "d", "table": "t", "type": "insert", "ts": 1, "commit": True}
    cli.apply("t", [change | {"xid": xid, "data": {"id": 1, "v": v}} for xid, v in [(51, "b"), (50, "a")]])
    assert values(cli) == {1: "a"}


def test_a_late_full_load_of_dms_loses_its_ties_within_a_batch(cli):
    cli.create({"name": "t", "keys": ["id"], "source": {"format": "dms", "commit_time_column": "at"}})
    changes = cli.write("in/20260301-100001000.csv", "Op,at,id,v\nD,2026-03-01 10:00:00,1,a\n")
    rows = cli.write("in/LOAD00000001.csv", "Op,at,id,v\nI,2026-03-01 10:00:00,1,a\nI,2026-03-01 10:00:00,2,b\n")
    cli.apply("t", changes, rows)
    assert values(cli) == {2: "b"}


@pytest.mark.core
def test_equal_rows_of_one_position_stay_apart_if_a_batch_ends_between_them(cli):
    cli.create(spec(mode="append"))
    rows = [pg("c", 1, "tea", 90, 100) | {"transaction": {"id": "7:100", "total_order": number}} for number in (1, 2)]
    for offset, batch in enumerate([rows[:1], rows[1:], rows]):
        cli.apply("t", records(batch, first=10 * offset))
        assert len(cli.rows("t")) == min(offset + 1, 2)
