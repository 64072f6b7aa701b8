"""psql and a shell read each name in a suggestion as that one name."""

import json

import pytest
from postgres_server import PASSWORD
from support.awkward_names import assert_commands_continue_halted_sources, awkward_names, setup_script


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


@pytest.mark.core
def test_psql_reads_the_names_in_the_setup_script(db, cli):
    names = awkward_names(6)
    owner, schema = quoted(db.name + names[0]), quoted(names[1])
    db.admin(f"CREATE ROLE {owner}; CREATE SCHEMA {schema} AUTHORIZATION {owner}")
    for n, name in enumerate(names):
        table, column = f"{schema}.{quoted(name)}", quoted(names[n - 1])
        # Each table needs a statement with its index, and its parent is named in a comment.
        parent = f"{schema}.{quoted('p' + name)}"
        db.admin(f"""
            SET ROLE {owner}; CREATE TABLE {table} ({column} int NOT NULL); INSERT INTO {table} VALUES ({n});
            CREATE UNIQUE INDEX {quoted("i" + name)} ON {table} ({column});
            CREATE TABLE {parent} (id int); CREATE TABLE {schema}.heir_{n} () INHERITS ({parent});
        """)
    role, publication = f"reader_{db.name}", names[2] + "$${function}"
    db.admin(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
    cli.env["PG_URL"] = db.url.replace(f"//{db.name}:", f"//{role}:")
    db.source = json.dumps({"postgres": {"url": "env:PG_URL", "publication": publication}})
    db.pipeline("[{match: '*'}]")

    db.admin(setup_script(db.sync(code=1)))
    published = "SELECT json_agg(tablename ORDER BY tablename) FROM pg_publication_tables WHERE tablename LIKE 'n%'"
    assert json.loads(db.admin(published)) == names
    assert json.loads(db.admin("SELECT json_agg(pubname) FROM pg_publication")) == [publication]
    db.sync()
    targets = {own["source"]: own["table"] for own in cli.json("pipeline", "status", "shop")["source_tables"]}
    for n, name in enumerate(names):
        assert cli.rows(targets[f"{names[1]}.{name}"]) == [{names[n - 1]: n}]


def test_psql_reads_the_names_in_the_query_for_an_invalid_row(db):
    table, column = awkward_names(5)[:2]
    db.sql(f"CREATE TABLE {quoted(table)} (id int PRIMARY KEY, {quoted(column)} numeric(5, 2))")
    db.sql(f"INSERT INTO {quoted(table)} VALUES (1, 1), (2, 'NaN')")
    db.pipeline("[{match: 'public.n*', name: t}]")
    query = db.sync(code=1).partition("to find the row, run: ")[2].partition("\n")[0]
    assert db.sql(query.removesuffix(")")) == "2|NaN"


@pytest.mark.core
def test_a_shell_reads_the_source_of_a_halted_table(db):
    assert_commands_continue_halted_sources(db, quoted)
