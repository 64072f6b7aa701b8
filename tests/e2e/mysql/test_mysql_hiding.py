"""Masks and exclusions follow MySQL's statements. Without them, a table stops."""

import pytest
from support import mirror_hiding as hiding
from support.mirror_hiding import HIDING, SWAP, alter, create_people, email, entry, sync, values, write_file
from support.polled_changes import LENIENT


def test_hiding_follows_columns(db):
    hiding.assert_hiding_follows_columns(db, {})


@pytest.mark.sampled(1)
@pytest.mark.parametrize("defaults", [{}, {"poll": {}}], ids=["logged", "polled"])
def test_hiding_follows_tables(db, defaults):
    hiding.assert_hiding_follows_tables(db, defaults)


def test_row_ids_reveal_nothing(db):
    hiding.assert_row_ids_reveal_nothing(db)


def test_a_copied_column_stops_the_table(db):
    hiding.assert_a_copied_column_stops_the_table(db)


def test_errors_quote_no_value(db):
    # MariaDB has no UUID_TO_BIN. An overflow takes the same path.
    failing = "~0 + length(ssn)" if db.server.is_mariadb else "UUID_TO_BIN(ssn)"
    hiding.assert_errors_quote_no_value(db, failing)


@pytest.mark.core
def test_hiding_follows_an_online_schema_change(db):
    create_people(db)
    write_file(db, entry(db, "*"), entry(db, "people", **HIDING))
    sync(db)
    for table in ("_people_gho", "backup"):
        db.sql(f"CREATE TABLE {table} LIKE people; INSERT INTO {table} SELECT * FROM people")
    alter(db, "CHANGE email note text, CHANGE note email text, CHANGE ssn tax text FIRST", table="_people_gho")
    sync(db)
    db.sql("RENAME TABLE people TO archive, _people_gho TO people")
    sync(db)
    for table, column in [("people", "note"), ("archive", "email"), ("backup", "email")]:
        assert values(db, f"shop.{table}", column) == [email(1), email(2)]


def test_a_retired_table_gets_no_swapped_columns(db):
    create_people(db)
    write_file(db, entry(db, "people", **HIDING))
    sync(db)
    alter(db, *SWAP)
    db.sql("UPDATE people SET city = 'Bergen'; DROP TABLE people")
    sync(db)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("defaults", [{}, {"poll": {}}], ids=["skipped", "polled"])
def test_a_swap_without_statements_stops_the_table_until_one_command(db, cli, defaults):
    create_people(db)
    write_file(db, entry(db, "people", **HIDING), defaults=defaults)
    sync(db)
    alter(db, *SWAP)
    cli.run("pipeline", "recopy", "shop")
    for _ in range(2):
        assert "column note may hold hidden values" in sync(db, code=2)
    cli.run("table", "hide", "shop.people", "--mask", "note=hash")
    sync(db)
    assert values(db, "shop.people", "note") == [email(1), email(2)]


@pytest.mark.parametrize("defaults", [{}, {"poll": {}}], ids=["logged", "polled"])
def test_an_excluded_table_replaces_only_its_original(db, defaults):
    hiding.assert_an_excluded_table_replaces_only_its_original(db, defaults)


def test_a_polled_table_stops_when_a_migration_restores_its_definition(db, cli):
    create_people(db)
    alter(db, "DROP note")
    write_file(db, entry(db, "people", poll={}, **HIDING))
    sync(db)
    alter(db, "DROP city", "RENAME COLUMN ssn TO city", "ADD ssn varchar(40)")
    for _ in range(2):
        assert "column city may hold hidden values" in sync(db, code=2)
    cli.run("table", "hide", "shop.people", "--exclude", "city")
    sync(db)
    assert cli.rows("shop.people")[0] == {"id": 1, "email": email(1)}


@pytest.mark.slow
def test_a_placeholder_does_not_confirm_a_column(db):
    create_people(db)
    db.sql("INSERT INTO people (id, ssn, note) VALUES " + ", ".join(f"({-key}, 'n/a', 'n/a')" for key in range(300)))
    write_file(db, entry(db, "people", poll={}, **HIDING))
    sync(db)
    alter(db, "DROP note", "RENAME COLUMN ssn TO note", "ADD ssn varchar(40) AFTER city")
    hiding.assert_stops_until_masked(db, "shop.people", "note")


def test_a_bulk_update_beside_ddl_stops_the_table_until_it_is_allowed(db):
    create_people(db)
    write_file(db, entry(db, "people", poll={}, **HIDING))
    sync(db)
    db.sql("UPDATE people SET city = 'Bergen'; OPTIMIZE TABLE people")
    assert "--allow-column city" in sync(db, code=2)
    db.cli.run("table", "alter", "shop.people", "--allow-column", "city")
    sync(db)
    assert values(db, "shop.people", "city") == ["Bergen", "Bergen"]


@pytest.mark.slow
def test_an_unreadable_view_stops_when_a_hidden_column_is_added_again(db):
    create_people(db)
    hiding.create_views(db, "email, city, ssn, note")
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING, **LENIENT))
    sync(db)
    alter(db, "DROP note", "RENAME COLUMN ssn TO note", "ADD ssn varchar(40)")
    hiding.assert_stops_until_masked(db, "shop.shown", "note")


@pytest.mark.slow
def test_defaults_are_hidden(db):
    hiding.assert_defaults_are_hidden(db)


def test_a_view_cannot_reveal_a_column(db):
    db.sql(f"GRANT SHOW VIEW ON {db.name}.* TO {db.name}")
    hiding.assert_a_view_cannot_reveal_a_column(db)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["keyed", "keyless", "sparse"])
def test_a_polled_table_stops_for_exchanged_columns_but_not_for_maintenance(db, kind):
    create_people(db, key="" if kind == "keyless" else "PRIMARY KEY")
    if kind == "sparse":
        db.sql("INSERT INTO people (id) VALUES " + ", ".join(f"({-key})" for key in range(300)))
    write_file(db, entry(db, "people", poll={}, **HIDING))
    sync(db)
    db.sql("OPTIMIZE TABLE people; CREATE INDEX by_city ON people (city); UPDATE people SET note = 'x' WHERE id = 1")
    sync(db)
    db.sql("UPDATE people SET note = 'y' WHERE id > 0")
    sync(db)
    alter(db, "CHANGE note email varchar(40) AFTER id, CHANGE email note varchar(40) AFTER ssn")
    hiding.assert_stops_until_masked(db, "shop.people", "note")
    sync(db)
    assert values(db, "shop.people", "note", "id > 0") == [email(1), email(2)]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("first_rows", ["equal", "unchanged", "only_stored"])
def test_an_exchange_is_found_beyond_the_first_rows(db, first_rows):
    create_people(db)
    pair = {"equal": "'n/a', 'n/a'", "unchanged": "'a', 'b'", "only_stored": "NULL, NULL"}[first_rows]
    db.sql("INSERT INTO people (id, ssn, note) VALUES " + ", ".join(f"({-key}, {pair})" for key in range(300)))
    db.sql("CREATE TABLE later SELECT * FROM people WHERE id > 0")
    if first_rows == "only_stored":
        db.sql("UPDATE people SET city = id; DELETE FROM people WHERE id > 0")
    properties = {} if first_rows != "equal" else {"hiddenColumns.strict": "false"}
    write_file(db, entry(db, "people", poll={}, properties=properties, **HIDING))
    sync(db)
    db.sql("REPLACE INTO people SELECT * FROM later")
    alter(db, "CHANGE note ssn varchar(40) AFTER city, CHANGE ssn note varchar(40) AFTER ssn")
    db.sql("UPDATE people SET ssn = 'a', note = 'b' WHERE ssn = 'b'")
    hiding.assert_stops_until_masked(db, "shop.people", "note")
    sync(db)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_strict", [False, True])
def test_an_unreadable_view_warns_and_accepts_bulk_updates(db, is_strict):
    create_people(db)
    hiding.create_views(db, "email, city, ssn, note")
    properties = {} if is_strict else {"hiddenColumns.strict": "false"}
    write_file(db, entry(db, "shown", keys=["id"], poll={}, properties=properties, **HIDING))
    assert "SHOW VIEW" in sync(db, code=2 if is_strict else 0)
    if is_strict:
        db.sql(f"GRANT SHOW VIEW ON {db.name}.* TO {db.name}")
    db.sql("UPDATE people SET city = 'Bergen'")
    sync(db)
    assert values(db, "shop.shown", "city") == ["Bergen", "Bergen"]
    hiding.create_views(db, "email, city, ssn, concat('#', ssn) AS note")
    assert "column note may hold hidden values" in sync(db, code=2)


@pytest.mark.slow
def test_a_replaced_function_stops_the_view_that_reaches_it(db):
    create_people(db)
    db.sql(f"GRANT SHOW VIEW, EXECUTE ON {db.name}.* TO {db.name}")
    function = "CREATE FUNCTION {}(n int) RETURNS text READS SQL DATA RETURN (SELECT {} FROM people WHERE id = n)"
    db.sql(f"{function.format('f', 'city')}; {function.format('g', 'f(n)')}")
    hiding.create_views(db, "email, ssn, g(id) AS city")
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING, **LENIENT))
    assert "SHOW_ROUTINE" in sync(db)
    sync(db)
    db.sql(f"DO sleep(1); DROP FUNCTION f; {function.format('f', 'if(n = 1, ssn, city)')}")
    assert "column city may hold hidden values" in sync(db, code=2)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("privilege", ["PROCESS", "USAGE"])
def test_hiding_follows_a_swap_of_polled_tables_with_equal_definitions(db, privilege):
    db.sql(f"GRANT {privilege} ON *.* TO {db.name}")
    create_people(db)
    db.sql("CREATE TABLE fakes LIKE people; INSERT INTO fakes SELECT id, id, city, id, note FROM people")
    # Both get one creation time.
    db.sql("SET timestamp = 1700000000; ALTER TABLE people FORCE; ALTER TABLE fakes FORCE")
    write_file(db, entry(db, "fakes"), entry(db, "people", **HIDING), defaults={"poll": {}})
    sync(db)
    sync(db)
    assert values(db, "shop.fakes", "email") == ["1", "2"]
    db.sql("RENAME TABLE people TO tmp, fakes TO people, tmp TO fakes")
    sync(db)
    assert values(db, "shop.fakes", "email") == [email(1), email(2)]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("defaults", [{}, {"poll": {}}, {"merge": True}], ids=["logged", "polled", "merged"])
def test_columns_that_are_generated_from_hidden_ones_are_excluded(db, cli, defaults):
    create_people(db)
    alter(db, "ADD a text AS (left(email, 9)), ADD b text AS (a), ADD c text AS (city)")
    write_file(db, entry(db, "people", **HIDING, **defaults))
    assert "generates it from the hidden column email" in sync(db)
    alter(db, "ADD d text AS (left(ssn, 9))")
    sync(db)
    assert set("abcd") & set(cli.rows("shop.people")[0]) == {"c"}
    cli.run("table", "hide", "shop.people", "--exclude", "city")
    assert "generates this column from the hidden column city" in sync(db)
    assert "NEW_CLEAR_COLUMN" not in sync(db)


@pytest.mark.parametrize("name", ["note", "code"])
def test_a_merged_table_stops_at_a_copy_under_a_stored_name(db, name):
    hiding.assert_a_merged_table_stops_at_a_copy_under_a_stored_name(db, name)
