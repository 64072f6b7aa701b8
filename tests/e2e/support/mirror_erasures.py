"""Erasures in a mirror that is behind its source, for both databases."""

import json

from support.live_files import paths_below


def target(db, source, name, **settings):
    return {"match": db.pattern.strip("'").replace("*", source), "name": f"shop.{name}"} | settings


def emails(db, table):
    return sorted(row["email"] for row in db.cli.json("read", f"shop.{table}"))


def assert_backlog_is_dropped(db):
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    tables = {"history": {"stored_as_scd_type": 2}, "soft": {"delete_mode": "soft"}}
    db.pipeline(json.dumps([target(db, "people", name, **settings) for name, settings in tables.items()]))
    db.sync()
    db.sql("UPDATE people SET email = 'ann again' WHERE id = 1; INSERT INTO people VALUES (3, 'eve')")
    db.sql("DELETE FROM people WHERE id = 1")
    for table in tables:
        # The node's own clock is years behind.
        erase = ["erase", f"shop.{table}", "--key", 1, "--key", 3, "--allow-remains"]
        receipt = db.cli.json(*erase, env={"TIDEGATE_CLOCK": "1000000000"})
        assert receipt["clock"] == "database"
    db.sql("INSERT INTO people VALUES (1, 'another')")
    db.sync()
    for table in tables:
        assert emails(db, table) == ["another", "bob"]
        assert db.cli.json("verify", f"shop.{table}", "--erased")["returned_count"] == 1


def assert_a_reject_with_a_text_key_is_followed(db):
    db.sql("CREATE TABLE people (login varchar(9) PRIMARY KEY, email varchar(9), n int)")
    db.sql("INSERT INTO people VALUES ('a', 'ann', 1), ('b', 'bob', 1)")
    expectations = [{"name": "counted", "expect": "n >= 0", "on_violation": "quarantine"}]
    db.pipeline(json.dumps([target(db, "people", name, expectations=expectations) for name in ["first", "second"]]))
    db.sync()
    db.sql("UPDATE people SET n = -1 WHERE login = 'a'")
    db.sync()
    assert len(db.cli.json("rejects", "shop.second")) == 1
    db.cli.run("erase", "shop.first", "--where", "email = 'ann'", "--cascade")
    assert (emails(db, "second"), db.cli.json("rejects", "shop.second")) == (["bob"], [])


def assert_rows_without_a_key_stay_erased(db):
    db.sql("CREATE TABLE visits (email text, n int); INSERT INTO visits VALUES ('ann', 1), ('bob', 1), ('eve', 1)")
    db.sync()
    db.sql("UPDATE visits SET n = 2 WHERE email = 'ann'; INSERT INTO visits VALUES ('ann', 3), ('bob', 3)")
    [row_id] = [row["_row_id"] for row in db.cli.json("read", "shop.visits") if row["email"] == "eve"]
    assert "ERASURE_INCOMPLETE" not in db.cli.run("erase", "shop.visits", "--where", "email = 'ann'").stderr
    assert "a change of columns" in db.cli.run("erase", "shop.visits", "--key", json.dumps(row_id), code=1).stderr
    db.sync()
    assert emails(db, "visits") == ["bob", "bob"]
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.visits")
    assert "ERASED_KEY_IN_SOURCE" in db.sync()
    assert emails(db, "visits") == ["bob", "bob"]
    db.sql("DELETE FROM visits WHERE email = 'eve'")
    db.sql("ALTER TABLE visits ADD COLUMN more int DEFAULT 7")
    db.sync()
    assert emails(db, "visits") == ["bob", "bob"]


def assert_polls_bring_nobody_back(db):
    last = 987654321
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text)")
    db.sql(f"INSERT INTO people VALUES (1, 'bob'), ({last}, 'ann')")
    db.pipeline(json.dumps([target(db, "people", "people", poll={"column": "id"})]))
    db.sync()
    receipt = db.cli.json("erase", "shop.people", "--key", last, code=1)
    assert any("checkpoint" in warning["message"] for warning in receipt["warnings"])
    db.sql("UPDATE people SET email = 'ann again' WHERE id > 1")
    db.sync()
    db.cli.run("pipeline", "verify", "shop")
    assert emails(db, "people") == ["bob"]
    backups = [path for path in paths_below(db.cli.cwd / "data/lake/tidegate-pipelines") if path.is_file()]
    assert backups and not any(str(last) in path.read_text() for path in backups)


def assert_backlog_ends_at_a_position(db, update_in_the_future) -> None:
    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")
    db.sync()
    update_in_the_future("UPDATE people SET email = 'ann again' WHERE id = 1")
    assert db.cli.json("erase", "shop.people", "--key", 1, "--key", 2)["source_position"] > 0
    db.sql("UPDATE people SET email = 'another' WHERE id = 2")
    db.sync()
    assert emails(db, "people") == ["another"]
    offline = db.cli.run("erase", "shop.people", "--key", 2, code=1, env={"PG_URL": "", "MYSQL_URL": ""})
    assert "failed to read the position" in offline.stderr


def assert_other_targets_follow(db) -> None:
    def run_other(*tables: dict) -> str:
        file = db.cli.write("other.yaml", f"name: other\nsource: {db.source}\ntables: {json.dumps(tables)}\n")
        url = db.url.replace("127.0.0.1", "localhost")
        return db.cli.run("pipeline", "run", "-f", file, "--once", env={"PG_URL": url, "MYSQL_URL": url}).stderr

    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text)")
    db.sql("INSERT INTO people VALUES (1, 'ann'), (2, 'bob'), (3, 'cy'), (4, 'dee')")
    db.pipeline(json.dumps([target(db, "people", name) for name in ["first", "second"]]))
    db.sync()
    db.cli.run("pipeline", "recopy", "shop", "--table", "shop.first")
    db.sync()
    db.cli.run("erase", "shop.first", "--key", 1, code=1)
    db.cli.run("erase", "shop.second", "--key", 2, code=1)
    db.pipeline(json.dumps([target(db, "people", name) for name in ["first", "renamed"]]))
    db.cli.run("sql", "DROP TABLE shop.second")
    db.sync()
    late = target(db, "people", "late")
    assert "ERASURE_INCOMPLETE" not in run_other(late)
    assert emails(db, "renamed") == emails(db, "late") == ["cy", "dee"]
    db.cli.run("pipeline", "verify", "other")

    receipt = db.cli.json("erase", "shop.first", "--key", 3, "--cascade")
    assert {table["table"] for table in receipt["downstream"]} == {"shop.renamed", "shop.late"}
    db.sql("UPDATE people SET email = 'another' WHERE id = 1")
    merged = target(db, "people", "merged", merge=True, properties={"hiddenColumns.strict": "false"})
    assert "ERASURE_INCOMPLETE" in run_other(late, merged)
    assert emails(db, "late") == ["another", "dee"]
