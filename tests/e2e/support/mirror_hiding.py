"""Hidden columns through migrations, for the tests of both databases."""

import hmac
import json

from privacy.erasure_rig import files_below, holders

from support.mirror import Mirror

SECRET = "0123456789abcdef"
MARKER = "zqsecret"
HIDING = {"mask": {"email": "hash"}, "mask_secret": "env:MASK", "except_column_list": ["ssn"]}
COLUMNS = "email varchar(40), city varchar(40), ssn varchar(40), note varchar(40)"
SWAP = ["RENAME COLUMN email TO tmp", "RENAME COLUMN note TO email", "RENAME COLUMN tmp TO note"]


def hashed(text: str) -> str:
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


def email(key: int) -> str:
    """What the lake may hold of a person's address."""
    return hashed(f"{MARKER}-mail{key}")


def create_people(db: Mirror, table: str = "people", key: str = "PRIMARY KEY") -> None:
    db.cli.env["MASK"] = SECRET
    rows = ", ".join(f"({n}, '{MARKER}-mail{n}', 'Oslo', '{MARKER}-ssn{n}', 'note{n}')" for n in (1, 2))
    db.sql(f"CREATE TABLE {table} (id int {key}, {COLUMNS}); INSERT INTO {table} VALUES {rows}")


def entry(db: Mirror, table: str, **settings: object) -> dict:
    return {"match": db.pattern.replace("*", table), "name": "shop.{table}"} | settings


def write_file(db: Mirror, *entries: dict, **fields: object) -> None:
    db.pipeline(json.dumps(entries) + "".join(f"\n{name}: {json.dumps(value)}" for name, value in fields.items()))


def alter(db: Mirror, *clauses: str, table: str = "people") -> None:
    db.sql(";".join(f"ALTER TABLE {table} {clause}" for clause in clauses))


def sync(db: Mirror, code: int | None = 0) -> str:
    """Runs the pipeline, and searches its output and all files for hidden values."""
    output = db.sync(code=code)
    assert holders([MARKER], [*files_below(db.cli.cwd / "data"), ("output", output.encode())]) == []
    return output


def values(db: Mirror, table: str, column: str, condition: str = "true") -> list:
    return [row[column] for row in db.cli.json("sql", f"SELECT {column} FROM {table} WHERE {condition} ORDER BY id")]


def assert_hiding_follows_columns(db: Mirror, kinds: dict[str, dict]) -> None:
    create_people(db)
    kinds = kinds | {"plain": {}, "history": {"stored_as_scd_type": 2}, "merged": {"merge": True}}
    entries = [entry(db, "people", name=name, **HIDING, **settings) for name, settings in kinds.items()]
    listed = {"column_list": ["id", "email", "city", "note"], "except_column_list": None}
    entries.append(entry(db, "people", name="listed", **(HIDING | listed)))
    write_file(db, *entries)
    sync(db)
    alter(db, *SWAP, "DROP COLUMN city", "RENAME COLUMN ssn TO city")
    sync(db)
    write_file(db, *entries, defaults={"max_rejects": 5})
    db.sql(f"UPDATE people SET note = '{MARKER}-mail3' WHERE id = 2")
    sync(db)
    for table in [*kinds, "listed"]:
        current = "__END_AT IS NULL" if table == "history" else "true"
        assert values(db, table, "note", current) == [email(1), email(3)], table
    assert "HIDING_FOLLOWED" in db.warnings("plain")
    assert values(db, "history", "note__dropped", "note__dropped IS NOT NULL")[0] == "note1"
    db.cli.run("table", "drop", "plain", "--yes")
    sync(db)
    assert db.cli.rows("plain")[0] == {"id": 1, "note": email(1), "email": hashed("note1")}


def assert_hiding_follows_tables(db: Mirror, defaults: dict) -> None:
    create_people(db)
    db.sql(f"CREATE TABLE tokens (token varchar(40) PRIMARY KEY); INSERT INTO tokens VALUES ('{MARKER}')")
    write_file(db, entry(db, "*"), entry(db, "people", **HIDING), exclude=["tokens"], defaults=defaults)
    sync(db)
    db.cli.run("erase", "shop.people", "--key", 2)
    alter(db, "RENAME TO customers")
    sync(db)
    assert db.cli.rows("shop.customers") == [{"id": 1, "email": email(1), "city": "Oslo", "note": "note1"}]
    alter(db, "RENAME TO sessions", table="tokens")
    assert "tokens, which is excluded" in sync(db)
    assert [table["name"] for table in db.cli.json("table", "list")] == ["shop.customers", "shop.people"]
    receipt = db.cli.json("erase", "shop.customers", "--key", 1, code=1)
    assert [table["table"] for table in receipt["downstream"]] == ["shop.people"]


def assert_row_ids_reveal_nothing(db: Mirror, *preparation: str) -> None:
    create_people(db, key="")
    db.sql(f"INSERT INTO people VALUES (1, '{MARKER}-mail3', 'Oslo', '{MARKER}-ssn3', 'note1')")
    for clause in preparation:
        alter(db, clause)
    db.cli.env["OTHER"] = SECRET[::-1]
    kinds = {"one": HIDING, "other": HIDING | {"mask_secret": "env:OTHER"}}
    kinds["slim"] = {"except_column_list": ["email", "ssn"]}
    write_file(db, *(entry(db, "people", name=name, **settings) for name, settings in kinds.items()))
    sync(db)
    one, other, slim = ({row_id[:32] for row_id in values(db, table, "_row_id", "id = 1")} for table in kinds)
    assert (len(one), len(slim)) == (2, 1) and one.isdisjoint(other)
    db.sql(f"DELETE FROM people WHERE email = '{MARKER}-mail3'; UPDATE people SET ssn = '{MARKER}' WHERE id = 2")
    sync(db)
    assert values(db, "one", "email") == [email(1), email(2)]
    assert values(db, "slim", "id") == [1, 2]
    assert db.recopies() == {}


def assert_a_copied_column_stops_the_table(db: Mirror) -> None:
    create_people(db)
    write_file(db, entry(db, "people", **HIDING))
    sync(db)
    alter(db, "ADD contact varchar(40) DEFAULT 'unknown'")
    sync(db)
    db.sql("UPDATE people SET contact = email; ALTER TABLE people DROP email")
    assert "column contact may hold hidden values" in sync(db, code=2)
    alter(db, "RENAME COLUMN contact TO email")
    sync(db)
    assert values(db, "shop.people", "email") == [email(1), email(2)]


def assert_errors_quote_no_value(db: Mirror, failing_expression: str) -> None:
    create_people(db)
    db.sql(f"CREATE VIEW numbers AS SELECT id, {failing_expression} AS n FROM people")
    write_file(db, entry(db, "numbers", keys=["id"], poll={}))
    assert "table shop.numbers" in sync(db, code=None)
    assert db.cli.json("pipeline", "status", "shop", code=None)["source_tables"][0]["state"] == "failed"


def assert_an_excluded_table_replaces_only_its_original(db: Mirror, defaults: dict) -> None:
    for table, column, value in [("t", "v", "old"), ("t_new", "v", "new"), ("tokens", "token", MARKER)]:
        db.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, {column} text); INSERT INTO {table} VALUES (1, '{value}')")
    write_file(db, entry(db, "*"), exclude=["tokens", "*_new"], defaults=defaults)
    sync(db)
    db.sql("DROP TABLE t; ALTER TABLE t_new RENAME TO t")
    sync(db)
    db.sql("DROP TABLE t; ALTER TABLE tokens RENAME TO t")
    for _ in range(2):
        assert "the table that was excluded" in sync(db, code=2)
    assert values(db, "shop.t", "v") == ["new"]


def create_views(db: Mirror, selection: str, table: str = "people") -> None:
    """The view `shown` reads the table through another view."""
    db.sql(
        f"DROP VIEW IF EXISTS shown, inner_view; CREATE VIEW inner_view AS SELECT id, {selection} FROM {table};"
        "CREATE VIEW shown AS SELECT a.*, b.id AS n FROM inner_view a JOIN (SELECT id FROM inner_view) b ON a.id = b.id"
    )


def assert_stops_until_masked(db: Mirror, table: str, column: str) -> None:
    for _ in range(2):
        assert f"column {column} may hold hidden values" in sync(db, code=2)
    db.cli.run("table", "hide", table, "--mask", f"{column}=hash")


def assert_a_view_cannot_reveal_a_column(db: Mirror) -> None:
    create_people(db)
    create_views(db, "email, city, ssn, note")
    write_file(db, entry(db, "shown", keys=["id"], poll={}, **HIDING))
    sync(db)
    alter(db, "RENAME TO persons")
    create_views(db, "email, city, ssn, trim(note) AS note, 1 AS added", "persons WHERE ssn <> ''")
    sync(db)
    alter(db, *SWAP, table="persons")
    create_views(db, "email, lower(note) AS city, ssn, trim(note) AS note, 1 AS added", "persons")
    assert_stops_until_masked(db, "shop.shown", "city")
    assert_stops_until_masked(db, "shop.shown", "note")
    sync(db)
    assert values(db, "shop.shown", "note") == [email(1), email(2)]


def assert_defaults_are_hidden(db: Mirror) -> None:
    create_people(db)
    hidden = HIDING | {"mask": {"email": "hash", "a": "hash", "b": "null"}, "except_column_list": ["ssn", "c"]}
    write_file(db, entry(db, "*", **hidden))
    sync(db)
    db.sql("UPDATE people SET city = 'Bergen' WHERE id = 1")
    alter(db, *(f"ADD {name} varchar(40) DEFAULT '{MARKER}'" for name in "abc"))
    sync(db)
    alter(db, f"ADD d varchar(40) DEFAULT '{MARKER}'")
    db.sync()
    db.cli.run("table", "hide", "shop.people", "--mask", "d=hash")
    assert holders([MARKER], files_below(db.cli.cwd / "data")) == []
    db.sql("INSERT INTO people (id) VALUES (3)")
    sync(db)
    rows = db.cli.json("sql", "SELECT a, b, d FROM shop.people")
    assert rows == [{"a": hashed(MARKER), "b": None, "d": hashed(MARKER)}] * 3


def assert_a_merged_table_stops_at_a_copy_under_a_stored_name(db: Mirror, name: str) -> None:
    """Both tenants have the column `note`, and only the other tenant has `code`."""
    create_people(db, "people_1")
    create_people(db, "people_2")
    write_file(db, entry(db, "people_*", name="people", **HIDING))
    sync(db)
    alter(db, "ADD COLUMN code varchar(40)", table="people_1")
    sync(db)
    db.cli.run("table", "alter", "people", "--allow-column", "note")

    alter(db, "ADD COLUMN tmp varchar(40)", table="people_2")
    db.sql("UPDATE people_2 SET tmp = ssn")
    alter(db, "DROP COLUMN ssn", "DROP COLUMN note", f"RENAME COLUMN tmp TO {name}", table="people_2")
    assert f"--allow-column {name}" in sync(db, code=None)

    db.cli.run("table", "hide", "people", "--exclude", name)
    db.sql("UPDATE people_2 SET city = 'Rome'")
    sync(db)
    assert sorted(values(db, "people", "city")) == ["Oslo", "Oslo", "Rome", "Rome"]
