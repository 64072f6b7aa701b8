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
    staging.sync()
    assert warning_codes(cli) == ["SOURCE_DATABASE_CHANGED"]
    cli.env["PG_URL"] = db.url
    db.sync()
    db.assert_mirrored("t")


def test_another_host_name_changes_nothing_and_another_database_obeys_the_delete_limit(db, cli):
    db.sql(TABLE)
    db.pipeline("[{match: public.t, name: shop.t, poll: {column: n}, max_delete_fraction: 0.5}]")
    db.sync()
    cli.env["PG_URL"] = db.url.replace("127.0.0.1", "localhost")
    db.sync()
    assert warning_codes(cli) == []
    staging = Database(db.server, f"staging_{db.name}", cli)
    staging.sql(TABLE + "DELETE FROM t")
    assert "TOO_MANY_DELETES" in staging.sync(code=None)
    db.assert_mirrored("t")


def test_a_drop_with_another_url_prints_the_sql_for_the_first_database(db, cli):
    db.sql(TABLE)
    db.sync()
    Database(db.server, f"staging_{db.name}", cli)
    db.sql(cli.run("pipeline", "drop", "shop").stderr.partition("run there: ")[2])
    assert (db.slots(), db.admin("SELECT pubname FROM pg_publication")) == ([], "")


def test_a_file_that_matches_nothing_leaves_a_warning_until_it_is_corrected(db, cli):
    db.sql(TABLE)
    db.sync()
    db.pipeline("[{match: public.typo}]")
    db.sync()
    assert warning_codes(cli) == ["UNMATCHED_RULE"]
    db.assert_mirrored("t")
    db.pipeline()
    db.sync()
    assert warning_codes(cli) == []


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
