"""A wrong URL or a misspelled selection is reported, and can be corrected."""

import pytest
from postgres_server import Database

TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1), (2, 2);"
MIRROR = ("mirror", "env:PG_URL", "--name", "shop")


def warning_codes(cli):
    return [warning["code"] for warning in cli.json("pipeline", "status", "shop")["warnings"]]


@pytest.mark.core
def test_polls_do_not_continue_from_the_watermark_of_another_database(db, cli):
    db.sql(TABLE)
    db.pipeline("[{match: public.t, name: shop.t, poll: {column: n, overlap: 0s}}]")
    db.sync()
    staging = Database(db.server, f"staging_{db.name}", cli)
    staging.sql(TABLE + "UPDATE t SET n = n + 100")
    for _ in range(2):
        assert "SOURCE_RESET" in staging.sync(code=1)
    db.assert_mirrored("t")
    cli.env["PG_URL"] = db.url
    db.sql("UPDATE t SET n = n + 1")
    db.sync()
    db.assert_mirrored("t")

    cli.env["PG_URL"] = staging.url
    cli.run("pipeline", "recopy", "shop")
    staging.sync()
    staging.assert_mirrored("t")


def test_another_host_name_changes_nothing_and_another_database_obeys_the_delete_limit(db, cli):
    db.sql(TABLE)
    db.pipeline("[{match: public.t, name: shop.t, poll: {column: n}, max_delete_fraction: 0.5}]")
    db.sync()
    cli.env["PG_URL"] = db.url.replace("127.0.0.1", "localhost")
    db.sync()
    assert warning_codes(cli) == []
    staging = Database(db.server, f"staging_{db.name}", cli)
    staging.sql(TABLE + "DELETE FROM t")
    cli.run("pipeline", "recopy", "shop")
    assert "TOO_MANY_DELETES" in staging.sync(code=None)
    db.assert_mirrored("t")


def test_a_drop_with_another_url_prints_the_sql_for_the_first_database(db, cli):
    db.sql(TABLE)
    db.sync()
    Database(db.server, f"staging_{db.name}", cli)
    db.sql(cli.run("pipeline", "drop", "shop").stderr.partition("run there: ")[2])
    assert (db.slots(), db.admin("SELECT pubname FROM pg_publication")) == ([], "")


def test_a_file_that_matches_nothing_is_rejected_and_costs_no_copy(db, cli):
    db.sql(TABLE)
    db.sync()
    db.sql("UPDATE t SET n = 0")
    db.pipeline("[{match: public.typo}]")
    for _ in range(2):
        assert "no entry in `tables` matches" in db.sync(code=2)
    db.pipeline()
    assert "copying" not in db.sync()
    db.assert_mirrored("t")
    assert warning_codes(cli) == []


@pytest.mark.core
def test_a_new_mirror_replaces_the_rows_of_another_database_only_on_request(db, cli):
    db.sql(TABLE)
    cli.run(*MIRROR, "--once")
    cli.run("pipeline", "drop", "shop")
    cli.env["PG_URL"] = db.url.replace("127.0.0.1", "localhost")
    db.sql("DELETE FROM t WHERE id = 1")
    cli.run(*MIRROR, "--once", "--replace-tables")
    cli.run("pipeline", "drop", "shop")

    crm = Database(db.server, f"crm_{db.name}", cli)
    crm.sql(TABLE + "UPDATE t SET n = 7")
    for _ in range(2):
        assert "--replace-tables" in cli.run(*MIRROR, "--once", code=1).stderr
    db.assert_mirrored("t")
    cli.run(*MIRROR, "--once", "--replace-tables")
    crm.assert_mirrored("t")


def test_a_new_selection_is_stored_while_the_database_is_down(db, cli, serve, eventually):
    db.sql(TABLE)
    cli.run(*MIRROR, "--once")
    db.sql("CREATE TABLE later (id int PRIMARY KEY); INSERT INTO later VALUES (1)")
    db.server.sql(f"ALTER DATABASE {db.name} ALLOW_CONNECTIONS false")
    db.cli = node = serve(data="data")
    node.env["PG_URL"] = db.url
    assert "could not be listed" in node.run(*MIRROR, "--tables", "later").stderr
    db.server.sql(f"ALTER DATABASE {db.name} ALLOW_CONNECTIONS true")
    eventually(lambda: db.differences("later") == [])
