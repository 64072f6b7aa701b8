"""The state of each source table, and the pipeline file as the desired state."""

import json
import os
import random
import time
from pathlib import Path

import pytest
from postgres_server import PASSWORD
from support.sample_seed import SEED

MIRROR = ("mirror", "env:PG_URL", "--name", "shop", "--once")
EVERY_TABLE = {"match": "public.*", "name": "shop.{table}"}
STEPS = int(os.environ.get("TIDEGATE_TEST_MIRROR_STEPS", "12"))


def create(db, *tables):
    for table in tables:
        rows = "SELECT n, 'v' || n FROM generate_series(1, 6) n"
        db.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, v text); INSERT INTO {table} {rows}; ANALYZE {table}")


def publish_list(db, tables):
    """Gives the mirror a role that may read only some tables, which a publication lists. Returns the role."""
    role = f"reader_{db.name}"
    db.admin(f"CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{PASSWORD}'; GRANT SELECT ON {tables} TO {role}")
    db.admin(f"CREATE PUBLICATION tidegate FOR TABLE {tables}")
    db.cli.env["PG_URL"] = db.url.replace(f"//{db.name}:", f"//{role}:")
    return role


def write_file(db, *entries, **sections):
    file = {"name": "shop", "source": {"postgres": {"url": "env:PG_URL"}}, "trigger": {"interval": "100ms"}}
    return db.cli.write("shop.yaml", json.dumps(file | {"tables": [EVERY_TABLE, *entries]} | sections))


def entry(table, **settings):
    return {"match": f"public.{table}", "name": f"shop.{table}", **settings}


def sources(cli):
    listed = cli.json("pipeline", "status", "shop").get("source_tables", [])
    return {source["table"].removeprefix("shop."): source for source in listed}


def states(cli):
    return {table: source["state"] for table, source in sources(cli).items()}


def run_remedy(db, source):
    db.admin(source["remedy"].removeprefix("run as an administrator:"))


def plan(cli):
    steps = cli.json("pipeline", "validate", "-f", "shop.yaml")["plan"]
    return {(step["table"], step["action"]): step for step in steps}


def test_a_replaced_table_is_stale_and_a_new_one_is_shown_until_their_sql_is_run(db, cli):
    create(db, "a", "b", "c")
    publish_list(db, "a, b, c")
    db.sync()
    create(db, "added")
    assert "ADD TABLE" in db.sync()
    assert states(cli) == {"a": "following", "added": "not_followed", "b": "following", "c": "following"}
    cli.run("pipeline", "verify", "shop")
    cli.fails("pipeline", "verify", "shop", "--table", "shop.added")

    create(db, "new_a")
    db.sql("UPDATE new_a SET v = 'new'; DROP TABLE a, b; ALTER TABLE new_a RENAME TO a")
    assert set(plan(cli)) == {("shop.a", "fail"), ("shop.added", "skip"), ("shop.b", "retire")}
    for _ in range(2):
        assert "no longer receives the changes of public.a" in db.sync(code=1)
    assert states(cli) == {"a": "not_followed", "added": "not_followed", "b": "retired", "c": "following"}
    assert [table for table, source in sources(cli).items() if source["stale"]] == ["a"]
    cli.fails("pipeline", "verify", "shop")

    for table in ("a", "added"):
        run_remedy(db, sources(cli)[table])
    cli.run("table", "drop", "shop.b", "--yes")
    db.sync()
    assert states(cli) == {"a": "following", "added": "following", "c": "following"}
    db.assert_mirrored("a", "added")


def test_a_stopped_mirror_has_no_known_lag(db, cli):
    create(db, "a")
    db.sync()
    db.sql("DELETE FROM a")
    (table,) = cli.json("pipeline", "status", "shop")["tables"]
    assert (table["lag_seconds"], table["lag_events"]) == (None, None)


@pytest.mark.parametrize("defaults", [{}, {"poll": {"column": "id"}}], ids=["logged", "polled"])
def test_an_edit_is_applied_or_rejected_without_a_change_of_rows(db, cli, defaults):
    create(db, "a", "b")
    write_file(db, defaults=defaults)
    db.sync()
    write_file(db, entry("a", except_column_list=["v"]), entry("b", iceberg=True), defaults=defaults)
    assert "INVALID_ALTER" in db.sync(code=None)
    assert states(cli) == {"a": "failed", "b": "following"}
    assert list(Path(cli.location("shop.b")).glob("metadata/*.json"))
    assert cli.run("pipeline", "verify", "shop", code=None).returncode != 0

    write_file(db, entry("b", iceberg=True), defaults=defaults)
    spec = cli.json("table", "describe", "shop.b")["spec"]["spec"]
    cli.run("table", "alter", "shop.b", "-f", "-", stdin=json.dumps(spec | {"iceberg": False, "max_rejects": 3}))
    db.sync()
    assert states(cli) == {"a": "following", "b": "following"}
    spec = cli.json("table", "describe", "shop.b")["spec"]["spec"]
    assert (spec["iceberg"], spec["max_rejects"]) == (True, 3)


@pytest.mark.core
def test_the_plan_lists_what_the_next_run_does(db, cli):
    create(db, "a", "b", "c", "d")
    write_file(db, entry("d", iceberg=True))
    assert [key for key, step in plan(cli).items() if step["rows"]] == [(f"shop.{t}", "create") for t in "abcd"]
    db.sync()
    assert plan(cli) == {}

    write_file(db, entry("a", filter="id > 2"), entry("b", iceberg=True), exclude=["c"])
    steps = plan(cli)
    assert list(steps) == [("shop.a", "copy"), ("shop.b", "rewrite"), ("shop.c", "retire"), ("shop.d", "keep")]
    assert "iceberg" in steps["shop.d", "keep"]["reason"]
    assert all(step["bytes"] > 0 for step in steps.values())
    assert steps["shop.c", "retire"]["rows"] == 6
    db.sync()
    assert list(db.recopies()) == ["shop.a"]
    assert list(plan(cli)) == [("shop.c", "skip"), ("shop.d", "keep")]


def test_an_excluded_table_leaves_the_publication_and_stays_excluded(db, cli):
    create(db, "a", "worker_locks")
    cli.run(*MIRROR)
    cli.run(*MIRROR, "--exclude", "*_locks")
    # PostgreSQL rejects this statement for a published table.
    db.sql("ALTER TABLE worker_locks SET UNLOGGED; DELETE FROM worker_locks WHERE id = 1")
    cli.run(*MIRROR)
    assert states(cli) == {"a": "following", "worker_locks": "excluded"}
    cli.run("pipeline", "verify", "shop")
    cli.fails(*MIRROR, "--exclude", "")
    run_remedy(db, sources(cli)["worker_locks"])
    cli.run(*MIRROR)
    db.assert_mirrored("a", "worker_locks")


def test_mirror_keeps_the_settings_that_its_flags_cannot_express(db, cli):
    create(db, "a", "b")
    write_file(db, entry("a", filter="id > 4"), {"match": "public.a", "name": "history", "stored_as_scd_type": 2})
    db.sync()
    db.sql("UPDATE a SET v = 'x' WHERE id = 5; UPDATE a SET v = 'y' WHERE id = 5")
    assert "the entry for history" in cli.run(*MIRROR, "--tables", "a").stderr
    assert [row["id"] for row in cli.rows("shop.a")] == [5, 6]
    assert [row["v"] for row in cli.rows("history") if row["id"] == 5] == ["v5", "x", "y"]
    assert states(cli) == {"a": "following", "b": "excluded", "history": "following"}
    assert db.recopies() == {}


def test_mirror_makes_no_second_table_with_the_columns_that_an_entry_hides(db, cli):
    create(db, "a")
    write_file(db, tables=[{"match": "public.a", "name": "crm.a", "except_column_list": ["v"]}])
    db.sync()
    cli.run(*MIRROR)
    assert [table["name"] for table in cli.json("table", "list")] == ["crm.a"]


def test_a_column_whose_name_yaml_reads_as_a_boolean_can_be_excluded(db, cli):
    db.sql("CREATE TABLE a (id int PRIMARY KEY, y int, no int); INSERT INTO a VALUES (1, 2, 3)")
    db.pipeline("[{match: a, name: shop.a, except_column_list: [y, no]}]")
    db.sync()
    cli.run(*MIRROR)
    assert cli.rows("shop.a") == [{"id": 1}]


def test_the_plan_predicts_another_source_a_merge_and_a_rejected_key(db, cli):
    create(db, "a", "b")
    db.sql("ALTER TABLE b REPLICA IDENTITY FULL; DELETE FROM b WHERE id = 1")
    write_file(db, {"match": "a", "name": "moved"})
    db.sync()
    write_file(db, {"match": "b", "name": "moved"}, entry("a", merge=True))
    assert list(plan(cli)) == [("moved", "copy"), ("shop.a", "copy")]
    db.sync()
    assert [source["state"] for source in cli.json("pipeline", "status", "shop")["source_tables"]] == ["following"] * 3
    assert db.differences("b", "SELECT * FROM moved") == []
    write_file(db, entry("b", keys=["v"]))
    assert "tidegate table drop shop.b" in db.sync(code=None)
    assert db.warnings("shop.b") == []


def test_a_wildcard_does_not_copy_the_hidden_columns_of_a_renamed_table(db, cli):
    create(db, "a")
    write_file(db, entry("a", except_column_list=["v"]))
    db.sync()
    db.sql("ALTER TABLE a RENAME TO old")
    create(db, "a")
    db.sync()
    cli.run("pipeline", "recopy", "shop")
    assert states(cli) == {"a": "copying", "old": "copying"}
    db.sync()
    assert cli.rows("shop.old") == [{"id": key} for key in range(1, 7)]
    write_file(db, *(entry(table, except_column_list=["v"]) for table in ("a", "old")))
    db.sync()
    assert cli.rows("shop.old") == [{"id": key} for key in range(1, 7)]


def test_a_column_that_replaces_a_hidden_one_stops_the_table(db, cli):
    create(db, "a")
    write_file(db, entry("a", except_column_list=["v"]))
    db.sync()
    db.sql("ALTER TABLE a ADD w text; UPDATE a SET w = v; ALTER TABLE a DROP v")
    assert "column w may hold hidden values" in db.sync(code=None)
    assert cli.rows("shop.a") == [{"id": key} for key in range(1, 7)]


class World:
    """A database and a pipeline file under random changes. The expected states come from the database's catalog."""

    NAMES = ("a", "b", "c", "d")

    def __init__(self, db, rng):
        self.db = db
        self.rng = rng
        self.excluded = set()
        self.settings = {name: {} for name in self.NAMES}
        self.mirrored = set()
        create(db, "a", "b", "c")
        self.role = publish_list(db, "a, b, c")

    def names(self, query):
        return set(self.db.admin(query).split()) & set(self.NAMES)

    def existing(self):
        return self.names("SELECT tablename FROM pg_tables")

    def edit_file(self, table):
        choices = [{}, {"filter": f"id % {self.rng.randrange(2, 4)} = 0"}, {"max_rejects": self.rng.randrange(1, 99)}]
        if table in self.mirrored:
            choices.append({"delete_mode": "soft"})
        if self.rng.random() < 0.3:
            self.excluded ^= {table}
        else:
            self.settings[table] = self.rng.choice(choices)

    def migrate(self, table):
        if table not in self.existing():
            create(self.db, table)
            return
        copy = f"CREATE TABLE new (LIKE {table} INCLUDING ALL); INSERT INTO new TABLE {table}"
        statements = [
            f"ALTER TABLE {table} ADD c{self.rng.getrandbits(30)} int DEFAULT 7",
            f"ALTER TABLE {table} ALTER id TYPE bigint",
            f"BEGIN; {copy}; DROP TABLE {table}; ALTER TABLE new RENAME TO {table}; COMMIT",
            f"DROP TABLE {table}",
        ]
        self.db.sql(self.rng.choice(statements))

    def change_grants(self, table):
        source = sources(self.db.cli).get(table, {})
        published = self.names("SELECT tablename FROM pg_publication_tables")
        if table in published:
            statements = [
                f"ALTER PUBLICATION tidegate DROP TABLE {table}",
                f"REVOKE SELECT ON {table} FROM {self.role}",
                f"GRANT SELECT ON {table} TO {self.role}",
            ]
            self.db.admin(self.rng.choice(statements))
        elif table in self.existing() and source.get("state") == "not_followed":
            run_remedy(self.db, source)

    def step(self):
        for change in self.rng.choices([self.edit_file, self.migrate, self.change_grants], [2, 1, 2], k=2):
            change(self.rng.choice(self.NAMES))
        for table in sorted(self.existing()):
            if self.rng.random() < 0.6:
                self.db.sql(f"UPDATE {table} SET v = '{self.rng.random()}' WHERE id >= {self.rng.randrange(7)}")

    def write_file(self):
        # With a wildcard, an entry does not insist that its table is published.
        entries = [entry(name, **settings) | {"match": f"*.{name}"} for name, settings in self.settings.items()]
        write_file(self.db, *entries, exclude=sorted(self.excluded))

    def allowed_states(self, table):
        is_readable = table in self.names(
            f"SELECT relname FROM pg_class WHERE has_table_privilege('{self.role}', oid, 'SELECT')"
        )
        exists = table in self.existing()
        is_rejected = "delete_mode" in self.settings[table]
        if not exists and table not in self.mirrored:
            return {None}
        if table in self.excluded:
            return {"excluded"}
        if not exists:
            return {"retired", "failed"} if is_rejected else {"retired"}
        if table not in self.names("SELECT tablename FROM pg_publication_tables"):
            return {"not_followed"}
        if is_rejected:
            return {"failed"}
        # The log needs no grant, but a copy does.
        return {"following"} if is_readable else {"following", "failed"}

    def assert_equal(self, table):
        settings = self.settings[table]
        self.db.admin(f"CREATE VIEW expected AS SELECT * FROM {table} WHERE {settings.get('filter', 'true')}")
        assert self.db.differences("expected", f"SELECT * FROM shop.{table}") == [], table
        self.db.admin("DROP VIEW expected")
        if "max_rejects" in settings:
            spec = self.db.cli.json("table", "describe", f"shop.{table}")["spec"]["spec"]
            assert spec["max_rejects"] == settings["max_rejects"]

    def check(self):
        cli = self.db.cli
        run = cli.run("pipeline", "run", "-f", "shop.yaml", "--once", code=None)
        self.mirrored = {table["name"].removeprefix("shop.") for table in cli.json("table", "list")}
        found = sources(cli)
        broken = set()
        for table in self.NAMES:
            state = found.get(table, {}).get("state")
            assert state in self.allowed_states(table), (table, found, run.stderr)
            if state == "following":
                self.assert_equal(table)
            elif state:
                assert found[table]["reason"]
                assert found[table]["remedy"]
            if state == "failed" or (state == "not_followed" and table in self.mirrored):
                broken.add(table)
        assert bool(run.returncode) == bool(broken), (found, run.stderr)

        unreadable = self.names(
            f"SELECT relname FROM pg_class WHERE NOT has_table_privilege('{self.role}', oid, 'SELECT')"
        )
        broken |= {table for table in unreadable if found[table]["state"] == "following"}
        verified = cli.run("pipeline", "verify", "shop", "-o", "json", code=None)
        assert bool(verified.returncode) == bool(broken), (found, verified.stderr)
        results = json.loads(verified.stdout)
        statuses = {result["table"].removeprefix("shop."): result["status"] for result in results}
        for table, source in found.items():
            expected = "equal" if source["state"] == "following" else "skipped"
            assert statuses[table] == ("failed" if table in broken else expected), (table, results)


def test_after_random_edits_migrations_and_grants_each_table_is_equal_or_says_why_not(db):
    rng = random.Random(SEED)
    world = World(db, rng)
    world.write_file()
    world.check()
    for _ in range(STEPS):
        if rng.random() < 0.3:
            # The changes meet a running mirror, which is then killed.
            with db.running():
                time.sleep(rng.uniform(0.2, 1.5))
                world.step()
                time.sleep(rng.uniform(0, 0.5))
        else:
            world.step()
        world.write_file()
        world.check()
