"""The copy and the stream give the rows that the database has."""

import pytest
from postgres_types import COLUMNS, TYPES, rows


@pytest.mark.core
def test_every_type_is_copied_and_streamed_whatever_the_role_settings(db, cli):
    settings = ["DateStyle = 'German'", "TimeZone = 'Asia/Kolkata'", "bytea_output = escape", "extra_float_digits = -3"]
    db.admin("".join(f"ALTER ROLE {db.name} SET {setting};" for setting in settings))
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY, {COLUMNS}); INSERT INTO t VALUES {rows(0)}")
    db.sql(f"CREATE TABLE keyless (id int, {COLUMNS}); ALTER TABLE keyless REPLICA IDENTITY FULL")
    db.sql("INSERT INTO keyless TABLE t")
    db.sync()
    db.sql("ALTER TYPE mood ADD VALUE 'calm' BEFORE 'sad'")
    db.sql(f"INSERT INTO t VALUES {rows(5)}; DELETE FROM keyless WHERE id < 4; INSERT INTO keyless TABLE t")
    db.sync()
    db.assert_mirrored("t", "keyless")
    assert db.recopies() == {}
    assert [line["status"] for line in cli.json("pipeline", "verify", "shop")] == ["equal", "equal"]
    created = [event["message"] for event in cli.json("pipeline", "events", "shop") if event["table"] == "shop.t"]
    assert ", ".join(f"c{number} {delta}" for number, (_, delta, _) in enumerate(TYPES)) in created[0]


def found_by(db, error):
    """The rows that the query in an error's hint returns."""
    return sorted(db.sql(error.rpartition("to find the row, run:")[2].partition(";")[0]).splitlines())


def test_the_error_for_an_invalid_key_leads_to_its_row(db):
    db.sql("""
        CREATE TABLE t (day date PRIMARY KEY, n numeric(3));
        INSERT INTO t VALUES ('0001-01-01', 3), ('9999-12-31', 1), ('infinity', 2)""")
    assert found_by(db, db.sync(code=1)) == ["infinity|2"]
    db.sql("DELETE FROM t WHERE n <> 1")
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.t")
    db.sync()
    db.assert_mirrored("t")


def test_values_that_delta_cannot_represent_follow_the_policy(db, cli):
    db.sql("""
        CREATE TABLE t (id int PRIMARY KEY, d date, ts timestamptz, n numeric(5, 2), a int[]);
        INSERT INTO t VALUES (1, 'infinity', '0044-03-15 12:00:00+00 BC', 'NaN', '{{1},{2}}');
        INSERT INTO t VALUES (2, '12345-01-01', '-infinity', 1, '[0:1]={1,2}');
        INSERT INTO t (id) VALUES (3)""")
    db.pipeline(
        "[{name: nulls, on_unrepresentable: null}, {name: kept, on_unrepresentable: quarantine}, {name: strict}]"
    )
    error = db.sync(code=1)
    assert "INVALID_VALUE" in error
    assert [row[0] for row in found_by(db, error)] == ["1", "2"]
    assert [list(row.values()) for row in cli.rows("nulls")][:2] == [
        [1, "9999-12-31", None, None, None],
        [2, None, "0001-01-01T00:00:00.000000Z", "1.00", [1, 2]],
    ]
    assert set(db.warnings("nulls")) == {"SET_TO_NULL"}
    assert ([row["id"] for row in cli.rows("kept")], len(cli.json("rejects", "kept"))) == ([3], 2)


@pytest.mark.core
def test_large_values_key_changes_truncates_and_partitions(db):
    db.sql("""
        CREATE TABLE docs (id int PRIMARY KEY, n int, body text);
        CREATE TABLE long_keys (id text PRIMARY KEY, n int);
        ALTER TABLE long_keys ALTER id SET STORAGE EXTERNAL;
        CREATE TABLE emptied (id int PRIMARY KEY);
        CREATE TABLE by_index (id int PRIMARY KEY, code text NOT NULL UNIQUE);
        ALTER TABLE by_index REPLICA IDENTITY USING INDEX by_index_code_key;
        CREATE TABLE parts (id int, day int, body text, PRIMARY KEY (day, id)) PARTITION BY LIST (day);
        CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1);
        CREATE TABLE part2 (body text, day int NOT NULL, id int NOT NULL);
        ALTER TABLE parts ATTACH PARTITION part2 FOR VALUES IN (2);
        INSERT INTO docs SELECT n, 0, large(n) FROM generate_series(1, 5) n;
        INSERT INTO long_keys VALUES (left(large(1), 2300), 0);
        INSERT INTO emptied VALUES (1), (2);
        INSERT INTO by_index VALUES (1, 'a'), (2, 'b');
        INSERT INTO parts SELECT n, 1 + n % 2, large(n) FROM generate_series(1, 4) n""")
    db.sync()
    db.sql("""
        UPDATE docs SET n = 1; UPDATE docs SET id = 11 WHERE id = 1; UPDATE docs SET id = 21 WHERE id = 11;
        UPDATE docs SET id = 1 WHERE id = 2; DELETE FROM docs WHERE id = 3;
        BEGIN; DELETE FROM docs; ROLLBACK;
        UPDATE long_keys SET n = 1;
        BEGIN; INSERT INTO emptied VALUES (3); TRUNCATE emptied; INSERT INTO emptied VALUES (2); COMMIT;
        UPDATE by_index SET code = 'c' WHERE id = 1; UPDATE by_index SET id = 5 WHERE id = 2;
        CREATE TABLE part3 PARTITION OF parts FOR VALUES IN (3);
        UPDATE parts SET day = day + 1 WHERE id < 3""")
    assert "warning" not in db.sync()
    db.assert_mirrored("docs", "long_keys", "emptied", "by_index", "parts")
    assert db.recopies() == {}


def test_tables_without_a_key(db):
    db.sql("""
        CREATE TABLE bag (n int, body text); ALTER TABLE bag REPLICA IDENTITY FULL;
        CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE); ALTER TABLE deferred REPLICA IDENTITY FULL;
        CREATE TABLE log (n int);
        INSERT INTO bag SELECT n % 3, large(1) FROM generate_series(1, 9) n;
        INSERT INTO deferred VALUES (1), (2); INSERT INTO log VALUES (1), (1)""")
    assert "ALTER TABLE public.log REPLICA IDENTITY FULL" in db.sync()
    db.sql("""
        DELETE FROM bag WHERE ctid = (SELECT min(ctid) FROM bag); UPDATE bag SET n = n + 1;
        UPDATE bag SET n = 7 WHERE n = 2;
        UPDATE deferred SET id = id + 1; INSERT INTO log VALUES (1), (2)""")
    db.sync()
    db.assert_mirrored("bag", "deferred", "log")
    assert db.recopies() == {}
    db.sql("UPDATE log SET n = 3 WHERE n = 2")
    db.sync()
    db.assert_mirrored("log")
    db.sql("ALTER TABLE log REPLICA IDENTITY FULL")
    db.sync()
    db.assert_mirrored("log")


def test_a_killed_copy_resumes_while_rows_move_between_its_chunks(db, eventually):
    db.sql("""
        CREATE EXTENSION citext;
        CREATE TABLE t (id citext PRIMARY KEY, n int, body text);
        INSERT INTO t SELECT chr(65 + n % 26 + n / 26 % 2 * 32) || n, n, large(n) FROM generate_series(1, 400) n""")
    db.pipeline(trigger="{interval: 100ms, max_events: 2}")
    with db.running() as diagnostics:
        eventually(lambda: "copied 4 " in diagnostics())
    db.sql(
        "UPDATE t SET id = '0' || id WHERE id > 'x'; UPDATE t SET n = -n; UPDATE t SET id = '0' || id WHERE id < '0z'"
    )
    db.pipeline()
    diagnostics = db.sync()
    assert "resuming the copy" in diagnostics
    assert "warning" not in diagnostics
    db.assert_mirrored("t")


def test_a_new_table_waits_for_a_transaction_that_wrote_before_it_was_published(db, eventually):
    db.sql("CREATE TABLE first (id int PRIMARY KEY); CREATE TABLE late (id int PRIMARY KEY)")
    db.pipeline("[{match: first, name: shop.first}]")
    db.sync()
    db.pipeline()
    with db.transaction("INSERT INTO late VALUES (1)"), db.running() as diagnostics:
        db.sql("INSERT INTO first VALUES (1)")
        eventually(lambda: "waits for open transactions to end: process" in diagnostics())
        db.assert_mirrored("first")
    db.sync()
    db.assert_mirrored("late")


def test_history_and_table_settings_apply(db, cli):
    db.sql(
        "CREATE TABLE t (id int PRIMARY KEY, v text, secret text); INSERT INTO t VALUES (1, 'a', 's'), (2, 'b', 's')"
    )
    db.pipeline("""[
        {name: history, stored_as_scd_type: 2, history_columns: {start_time: since, end_time: until}},
        {name: slim, except_column_list: [secret], source: {columns: {v: value}, metadata_columns: {op: op}}}]""")
    db.sync()
    db.sql("UPDATE t SET v = 'c' WHERE id = 1; UPDATE t SET v = 'd' WHERE id = 1")
    db.sync()
    assert cli.rows("slim") == [{"id": 1, "value": "d", "op": "u"}, {"id": 2, "value": "b", "op": "r"}]
    cli.run("pipeline", "recopy", "shop")
    db.sql("DELETE FROM t WHERE id = 2")
    db.sync()
    versions = [(row["id"], row["v"], row["until"] is None) for row in cli.rows("history")]
    assert versions == [(1, "a", False), (1, "c", False), (1, "d", True), (2, "b", False)]


def test_keys_of_enums_and_composite_types_are_copied_in_ranges(db):
    db.sql("CREATE TYPE letter AS ENUM ('z', 'y', 'x'); CREATE TYPE two AS (a int, b int); CREATE DOMAIN mark letter")
    keys = {"letter": "{x,y,z}", "mark": "{x,y,z}", "two": '{"(1,1)","(1,10)","(1,2)"}'}
    for name, values in keys.items():
        db.sql(f"CREATE TABLE by_{name} (k {name} PRIMARY KEY, r regclass DEFAULT 'by_{name}')")
        db.sql(f"INSERT INTO by_{name} SELECT ('{values}'::{name}[])[n] FROM generate_series(1, 3) n")
    db.pipeline(trigger="{max_events: 2}")
    db.sync()
    for name in keys:
        # The log has the schema in a regclass.
        expected = [{"k": key, "r": f"public.by_{name}"} for key in sorted(db.sql(f"SELECT k FROM by_{name}").split())]
        assert db.cli.rows(f"shop.by_{name}") == expected
