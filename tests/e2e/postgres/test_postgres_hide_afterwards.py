"""`table hide` and the guard of new columns in a mirror."""

import json
import shlex

import pytest

TABLES = """
    CREATE TABLE people (id int PRIMARY KEY, email text, ssn text, n int);
    INSERT INTO people SELECT n, 's3cr3t@' || n, 's3cr3t-' || n, 0 FROM generate_series(1, 3) n;
    CREATE TABLE visits AS TABLE people"""
HIDDEN = {"mask": {"email": "hash"}, "mask_secret": "env:MASK", "except_column_list": ["ssn"]}
OPTIONS = ["--mask", "email=hash", "--exclude", "ssn", "--mask-secret", "env:MASK"]


@pytest.fixture
def rig(repo, monkeypatch, cli):
    monkeypatch.syspath_prepend(repo / "tests/e2e/privacy")
    import hidden_rig

    cli.env["MASK"] = hidden_rig.SECRET
    return hidden_rig


def entries(settings: dict) -> str:
    return json.dumps([{"match": "public.people", "name": "shop.people"} | settings])


@pytest.mark.core
def test_columns_are_hidden_while_the_mirror_runs(db, rig, serve, eventually) -> None:
    db.sql(TABLES)
    db.cli = node = serve()
    node.run("pipeline", "create", "-f", db.pipeline())
    eventually(lambda: db.differences("people") == db.differences("visits") == [])
    old_ids = [row["_row_id"][:32] for row in node.rows("shop.visits")]
    expected = [(key, rig.hashed(f"s3cr3t@{key}"), 2, False) for key in (1, 2)]

    def rows(table: str) -> list[tuple]:
        return sorted((row["id"], row["email"], row["n"], "ssn" in row) for row in node.rows(f"shop.{table}"))

    for table in ("people", "visits"):
        db.sql(f"UPDATE {table} SET n = 1")
        node.run("table", "hide", f"shop.{table}", *OPTIONS)
        db.sql(f"UPDATE {table} SET n = 2; DELETE FROM {table} WHERE id = 3")
    eventually(lambda: rows("people") == rows("visits") == expected)
    # The last batch may still have its temporary files.
    eventually(lambda: rig.holders([rig.MARKER, *old_ids], rig.files_below(node.cwd / "node")) == [])


def test_an_edited_file_names_the_command_and_a_later_copy_of_the_column_stops_the_table(db, rig) -> None:
    def failure() -> str:
        return db.cli.fails("pipeline", "run", "-f", db.pipeline(entries(HIDDEN)), "--once", code=None)

    db.sql(TABLES)
    db.pipeline(entries({}))
    db.sync()
    assert shlex.split(failure().split("`")[1]) == ["tidegate", "table", "hide", "shop.people", *OPTIONS]
    db.cli.run("table", "hide", "shop.people", *OPTIONS)
    db.sql("ALTER TABLE people ADD tax_id text; UPDATE people SET n = 1")
    db.sync()
    assert "NEW_CLEAR_COLUMN" in db.warnings("shop.people")
    db.sql("UPDATE people SET tax_id = ssn")
    assert "column tax_id may hold hidden values" in failure()
    db.sql("ALTER TABLE people ALTER n TYPE text")
    assert "column tax_id may hold hidden values" in failure()
    assert rig.leaks(db.cli) == []
    db.cli.run("table", "hide", "shop.people", "--mask", "tax_id=hash")
    db.sync()
    assert db.cli.rows("shop.people")[0]["tax_id"] == rig.hashed("s3cr3t-1")
    assert rig.leaks(db.cli) == []


def test_row_ids_are_recognized_if_the_source_has_a_column_of_their_name(db, rig) -> None:
    db.sql("""CREATE TABLE visits (_row_id text, email text); ALTER TABLE visits REPLICA IDENTITY FULL;
              INSERT INTO visits VALUES ('ann', 's3cr3t@1'), ('bob', 's3cr3t@2')""")
    db.sync()
    digests = [row["_row_id_"][:32] for row in db.cli.rows("shop.visits")]
    db.cli.run("table", "hide", "shop.visits", "--exclude", "email")
    assert rig.holders([rig.MARKER, *digests], rig.files_below(db.cli.cwd / "data")) == []

    db.cli.run("sql", "CREATE TABLE names AS SELECT _row_id AS name FROM shop.visits")
    db.cli.run("erase", "shop.visits", "--where", "_row_id = 'ann'", "--cascade")
    assert db.cli.json("read", "names") == [{"name": "bob"}]
