"""Masks and exclusions follow PostgreSQL's table and column numbers."""

import pytest
from privacy.erasure_rig import files_below, holders
from support import mirror_hiding as hiding
from support.mirror_hiding import HIDING, MARKER, alter, create_people, email, entry, sync, values, write_file
from support.mirror_recovery import lose_metadata


def test_hiding_follows_columns(db):
    hiding.assert_hiding_follows_columns(db, {"polled": {"poll": {}}})


@pytest.mark.sampled(1)
@pytest.mark.parametrize("defaults", [{}, {"poll": {}}], ids=["logged", "polled"])
def test_hiding_follows_tables(db, defaults):
    hiding.assert_hiding_follows_tables(db, defaults)


def test_row_ids_reveal_nothing(db):
    hiding.assert_row_ids_reveal_nothing(db, "REPLICA IDENTITY FULL")


def test_a_copied_column_stops_the_table(db):
    hiding.assert_a_copied_column_stops_the_table(db)


def test_errors_quote_no_value(db):
    hiding.assert_errors_quote_no_value(db, "ssn::bigint")


def test_a_retired_table_gets_no_shifted_columns(db):
    create_people(db)
    write_file(db, entry(db, "people", **HIDING))
    sync(db)
    alter(db, "DROP city", "ADD other varchar(40)")
    db.sql("UPDATE people SET note = 'new'; DROP TABLE people")
    sync(db)


@pytest.mark.core
def test_a_detached_partition_keeps_the_masks_of_its_table(db, cli):
    cli.env["MASK"] = hiding.SECRET
    db.sql(f"""CREATE TABLE people (id int PRIMARY KEY, email text, ssn text) PARTITION BY LIST (id);
        CREATE TABLE early PARTITION OF people DEFAULT; INSERT INTO people VALUES (1, '{MARKER}-mail1', '{MARKER}')""")
    write_file(db, entry(db, "*"), entry(db, "people", **HIDING))
    sync(db)
    alter(db, "DETACH PARTITION early")
    sync(db)
    assert cli.rows("shop.early") == [{"id": 1, "email": email(1)}]


def test_masks_and_exclusions_add_up(db, cli):
    create_people(db)
    people = entry(db, "people", mask={"note": None}, except_column_list=["SSN"])
    write_file(db, people, defaults=HIDING | {"except_column_list": ["city", "absent"]})
    sync(db)
    assert cli.rows("shop.people")[0] == {"id": 1, "email": email(1), "note": None}


def test_a_new_column_stops_a_polled_table_while_no_source_has_a_hidden_name(db, cli):
    db.sql("CREATE TABLE people (id int PRIMARY KEY); CREATE TABLE t (id int PRIMARY KEY)")
    db.sql("INSERT INTO people VALUES (1)")
    write_file(db, entry(db, "*"), defaults={"except_column_list": ["ssn"], "poll": {}})
    sync(db)
    alter(db, f"ADD ssn text DEFAULT '{MARKER}'", "RENAME ssn TO tax_id", "ADD n int DEFAULT 7")
    db.sql("INSERT INTO people (id) VALUES (2); INSERT INTO t VALUES (1)")
    for _ in range(2):
        assert "--allow-column tax_id" in sync(db, code=None)
    assert cli.rows("shop.t") == [{"id": 1}]
    cli.run("table", "hide", "shop.people", "--exclude", "tax_id")
    assert "--allow-column n`" in sync(db, code=None)
    cli.run("table", "alter", "shop.people", "--allow-column", "n")
    sync(db)
    assert cli.rows("shop.people") == [{"id": 1, "n": 7}, {"id": 2, "n": 7}]

    alter(db, "ADD ssn text", table="t")
    sync(db)
    alter(db, "RENAME ssn TO number", table="t")
    sync(db)
    alter(db, "ADD m int DEFAULT 8")
    sync(db)
    assert values(db, "shop.people", "m") == [8, 8]


def test_a_name_that_matches_nothing_fails_before_the_first_copy(db, cli):
    create_people(db)
    alter(db, "REPLICA IDENTITY FULL")
    mistakes = {
        "snn": {"except_column_list": ["snn"]},
        "e_mail": {"mask": {"e_mail": "hash"}},
        "email": {"transform": "SELECT id, email AS contact FROM source"},
    }
    write_file(db, *(entry(db, "people", name=name, **(HIDING | mistake)) for name, mistake in mistakes.items()))
    output = sync(db, code=1)
    assert all(f"names the column {name}," in output for name in mistakes)
    assert cli.json("table", "list") == []


def test_recovery_of_a_polled_table_needs_its_filter_and_has_no_hidden_watermark(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n bigint); INSERT INTO t VALUES (1, 77777777777), (2, 1)")
    polled = entry(db, "t", poll={"column": "n"}, except_column_list=["n"])
    write_file(db, polled | {"filter": "id = 1"})
    sync(db)
    lose_metadata(db)
    assert hiding.holders(["7777777777"], hiding.files_below(cli.cwd / "data")) == []
    cli.run("recover")
    write_file(db, polled)
    assert "another filter" in sync(db, code=2)
    write_file(db, polled | {"filter": "id = 1"})
    sync(db)
    assert values(db, "shop.t", "id") == [1]


def test_a_renamed_table_does_not_store_a_new_copy_of_a_hidden_column(db):
    create_people(db)
    write_file(db, entry(db, "*"), entry(db, "people", **HIDING))
    sync(db)
    db.sql("ALTER TABLE people ADD contact text; UPDATE people SET contact = email; ALTER TABLE people RENAME TO users")
    assert "column contact may hold hidden values" in sync(db, code=2)


def test_swapped_masked_columns_get_the_stricter_mask(db):
    create_people(db)
    write_file(db, entry(db, "people", mask={"note": None}, stored_as_scd_type=2), defaults=HIDING)
    sync(db)
    alter(db, *hiding.SWAP)
    sync(db)
    assert values(db, "shop.people", "email", "__END_AT IS NULL") == [None, None]


def test_a_rebuilt_table_and_an_heir_are_hidden_and_an_unrelated_table_is_not(db):
    create_people(db)
    write_file(db, entry(db, "*"), entry(db, "people", **HIDING))
    sync(db)
    db.sql("""CREATE TABLE people_new (LIKE people INCLUDING ALL); INSERT INTO people_new TABLE people;
        CREATE TABLE shops (id int PRIMARY KEY, email text); INSERT INTO shops VALUES (1, 'info')""")
    sync(db)
    db.sql("""DROP TABLE people; ALTER TABLE people_new RENAME TO people;
        CREATE TABLE staff (PRIMARY KEY (id)) INHERITS (people); INSERT INTO staff TABLE people""")
    sync(db)
    assert values(db, "shop.staff", "email") == [email(1), email(2)]
    assert values(db, "shop.shops", "email") == ["info"]


def test_an_excluded_table_replaces_only_its_original(db):
    hiding.assert_an_excluded_table_replaces_only_its_original(db, {})


def test_defaults_are_hidden(db):
    hiding.assert_defaults_are_hidden(db)


def test_a_view_cannot_reveal_a_column(db):
    hiding.assert_a_view_cannot_reveal_a_column(db)


@pytest.mark.slow
def test_a_running_mirror_stops_before_it_stores_a_replaced_view(db, eventually):
    create_people(db)
    view = "CREATE OR REPLACE VIEW shown AS SELECT id, email, ssn, {} AS note FROM people"
    db.sql(view.format("note"))
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING))
    sync(db)
    with db.running() as log:
        db.sql("UPDATE people SET note = 'seen'")
        eventually(lambda: "seen" in str(db.read("shown")))
        db.sql(view.format("ssn"))
        eventually(lambda: "column note may hold hidden values" in log())
    sync(db, code=2)


@pytest.mark.slow
def test_the_watermark_of_a_masked_column_is_not_stored(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n bigint); INSERT INTO t VALUES (1, 918273645001)")
    polled = entry(db, "t", poll={"column": "n", "overlap": "0s", "count": False})
    write_file(db, polled)
    sync(db)
    assert "still has its latest value" in cli.fails("table", "hide", "shop.t", "--mask", "n=null")
    sync(db)
    assert cli.json("table", "hide", "shop.t")["warnings"] == []
    db.sql("INSERT INTO t VALUES (2, 918273645002)")
    sync(db)
    assert values(db, "shop.t", "id") == [1, 2]
    assert holders(["91827364500"], files_below(cli.cwd / "data")) == []
    write_file(db, polled | {"name": "slim", "except_column_list": ["n"]})
    assert "a sequence column is not hidden" in sync(db)


@pytest.mark.slow
def test_a_view_can_drop_a_hidden_column(db):
    create_people(db)
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING))
    for selection in ("email, city, ssn, note", "city, note"):
        hiding.create_views(db, selection)
        sync(db)
    assert values(db, "shop.shown", "note") == ["note1", "note2"]


CALLER = "CREATE FUNCTION g(int) RETURNS text LANGUAGE "
CALLS = {
    "direct": ("", "f(id)"),
    "string": (CALLER + "sql AS 'SELECT public.F($1)'", "g(id)"),
    "parsed": (CALLER + "sql RETURN f($1)", "g(id)"),
    "dynamic": (
        CALLER + "plpgsql AS $$DECLARE r text; "
        "BEGIN EXECUTE 'SELECT public.' || chr(102) || '(1)' INTO r; RETURN r; END$$",
        "g(id)",
    ),
    "view": (f"CREATE VIEW w AS SELECT f(1) AS x; {CALLER} sql AS 'SELECT x FROM public.w'", "g(id)"),
    "operator": ("CREATE OPERATOR !! (RIGHTARG = int, FUNCTION = f)", "!! id"),
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("call", CALLS)
def test_a_replaced_function_stops_the_view_that_reaches_it(db, call):
    create_people(db)
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS text LANGUAGE sql AS 'SELECT {} FROM public.people LIMIT 1'"
    caller, expression = CALLS[call]
    db.sql(f"{function.format('city')}; {caller}")
    hiding.create_views(db, f"email, ssn, {expression} AS city")
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING))
    sync(db)
    if call != "dynamic":
        db.sql("CREATE FUNCTION unrelated() RETURNS int RETURN 1; ALTER TABLE people ADD extra int")
    db.sql(function.format("city"))
    sync(db)
    db.sql(function.format("email"))
    assert "may hold hidden values" in sync(db, code=2)


def test_a_rename_stops_a_view_that_reads_a_whole_row(db):
    create_people(db)
    db.sql("CREATE VIEW shown AS SELECT id, email, ssn, to_jsonb(p) ->> 'note' AS note FROM people p")
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING))
    sync(db)
    hiding.alter(db, *hiding.SWAP)
    assert "column note may hold hidden values" in sync(db, code=2)


@pytest.mark.parametrize("name", ["note", "code"])
def test_a_merged_table_stops_at_a_copy_under_a_stored_name(db, name):
    hiding.assert_a_merged_table_stops_at_a_copy_under_a_stored_name(db, name)


def test_the_values_of_one_tenant_do_not_clear_the_column_of_another(db):
    tenants = ["people_1", "people_2"]
    for tenant in tenants:
        create_people(db, tenant)
    write_file(db, entry(db, "people_*", name="people", **HIDING))
    sync(db)
    for tenant in tenants:
        alter(db, "ADD COLUMN code text", table=tenant)
    db.sql("UPDATE people_1 SET code = 'code' || id")
    sync(db)
    alter(db, "ALTER code TYPE text USING ssn", "DROP COLUMN ssn", table="people_2")
    assert "--allow-column code" in sync(db, code=2)


def test_hiding_one_copy_does_not_clear_another_under_a_stored_name(db):
    create_people(db)
    write_file(db, entry(db, "people", **HIDING))
    sync(db)
    db.sql("ALTER TABLE people ADD tmp text, ADD code text; UPDATE people SET tmp = ssn, code = md5(ssn)")
    alter(db, "DROP ssn", "DROP note", "RENAME tmp TO note")
    sync(db, code=2)
    db.cli.run("table", "hide", "shop.people", "--exclude", "code")
    assert "--allow-column note" in sync(db, code=2)


def test_a_second_run_keeps_the_selection_of_the_first(db, cli):
    db.sql("CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE users (id int PRIMARY KEY, password text)")
    for options, tables in [(["--tables", "orders"], 1), ([], 1), ([], 1), (["--tables", "*"], 2)]:
        cli.run("mirror", "env:PG_URL", "--once", *options)
        assert len(cli.json("table", "list")) == tables


@pytest.mark.parametrize("is_allowed", [False, True])
def test_a_new_column_is_withheld_while_a_default_exclusion_matches_nothing(db, cli, is_allowed):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)")
    file = db.pipeline()
    file.write_text(file.read_text() + "defaults: {except_column_list: [ssn]}\n")
    db.sync()
    db.sql("ALTER TABLE t ADD tax_id text; UPDATE t SET v = 2, tax_id = '078-05-1120'")
    assert "--allow-column tax_id`" in db.sync()
    db.sql("INSERT INTO t VALUES (2, 2, '219-09-9999')")
    db.sync()
    assert cli.rows("shop.t") == [{"id": 1, "v": 2}, {"id": 2, "v": 2}]
    assert "COLUMN_WITHHELD" in db.warnings("shop.t")
    cli.run("pipeline", "verify", "shop")

    cli.run(
        "table", *(["alter", "shop.t", "--allow-column"] if is_allowed else ["hide", "shop.t", "--exclude"]), "tax_id"
    )
    db.sync()
    assert [row.get("tax_id") for row in cli.rows("shop.t")] == (
        ["078-05-1120", "219-09-9999"] if is_allowed else [None] * 2
    )
    assert "COLUMN_WITHHELD" not in db.warnings("shop.t")
