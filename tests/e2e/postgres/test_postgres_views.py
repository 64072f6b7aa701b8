"""Views over a mirror stay current, and read their tables as of one source transaction."""

import json
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pytest
from deltalake import DeltaTable, QueryBuilder
from postgres_server import Server
from support.webhook_receiver import receiving

ACCOUNTS = "".join(
    f"CREATE TABLE {table} (id int PRIMARY KEY, balance int);"
    f"INSERT INTO {table} SELECT n, 100 FROM generate_series(1, 5) n;"
    for table in "abc"
)
PAIRS = "SELECT id, a.balance + b.balance AS balance FROM shop.a a JOIN shop.b b USING (id)"
TOTAL = "SELECT sum(p.balance + c.balance) AS total, sum(c.balance) AS in_c FROM pairs p JOIN shop.c c USING (id)"


def list_views(db, tables=None, **queries):
    file = db.pipeline(tables)
    views = [{"name": name, "query": query} for name, query in queries.items()]
    db.cli.write("shop.yaml", f"{(db.cli.cwd / file).read_text()}views: {json.dumps(views)}\n")


def warnings(cli, view):
    return {warning["code"]: warning["message"] for warning in cli.json("table", "describe", view)["warnings"]}


def states(cli):
    return {view["name"]: view["state"] for view in cli.json("pipeline", "status", "shop").get("views", [])}


def every_version(cli, view):
    location = cli.location(view)
    for version in range(DeltaTable(location).version() + 1):
        query = QueryBuilder().register("v", DeltaTable(location, version=version))
        yield pyarrow.table(query.execute("SELECT * FROM v").read_all()).to_pylist()


def test_transfers_keep_the_total_in_every_version(db, cli, eventually):
    """`total` reads one table directly and two through a view, while the mirror commits far more often than they."""
    db.sql(ACCOUNTS)
    list_views(db, total=TOTAL, pairs=PAIRS)
    spaced = f"""CREATE OR REFRESH MATERIALIZED VIEW rare TRIGGER ON UPDATE AT MOST EVERY INTERVAL 8 SECONDS AS {PAIRS};
        CREATE OR REFRESH MATERIALIZED VIEW spaced TRIGGER ON UPDATE AS {TOTAL.replace("pairs", "rare")}"""
    stop = threading.Event()

    def transfer():
        dice = random.Random(1)
        while not stop.wait(0.3):
            amount = dice.randrange(1, 50)
            changes = zip(dice.sample("abc", 2), (amount, -amount), strict=True)
            updates = [f"UPDATE {t} SET balance = balance + {n} WHERE id = {dice.randint(1, 5)};" for t, n in changes]
            db.sql(f"BEGIN; {''.join(updates)} COMMIT")

    def version():
        return {table["name"]: table["version"] for table in cli.json("table", "list")}.get("total", -1)

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(transfer)
        try:
            for _ in range(2):
                wanted = version() + 3
                with db.running() as diagnostics:
                    eventually(lambda wanted=wanted: diagnostics() and version() >= wanted)
                    cli.run("sql", f"CREATE OR REFRESH MATERIALIZED VIEW on_request AS {TOTAL}; {spaced}")
        finally:
            stop.set()
        writer.result()
    db.sync()
    versions = list(every_version(cli, "total"))
    for view in ("total", "on_request", "spaced"):
        assert {row["total"] for [row] in every_version(cli, view)} == {1500}, view
    assert len({row["in_c"] for [row] in versions}) > 2
    assert versions[-1][0]["in_c"] == int(db.sql("SELECT sum(balance) FROM c"))
    assert "equals its query" in cli.run("verify", "total").stderr


def test_a_failing_table_holds_only_the_views_that_read_it(db, cli):
    db.sql(ACCOUNTS)
    list_views(db, "[{match: public.*, name: 'shop.{table}', on_truncate: fail}]", total=TOTAL, pairs=PAIRS)
    db.sync()
    db.sql("BEGIN; UPDATE a SET balance = 200; TRUNCATE c; INSERT INTO c SELECT id, 0 FROM a; COMMIT")
    assert "TRUNCATE_REFUSED" in db.sync(code=1)
    assert [row["balance"] for row in cli.rows("pairs")] == [300] * 5
    assert "table shop.c has an error" in warnings(cli, "total")["VIEW_WAITING"]
    assert states(cli) == {"pairs": "current", "total": "waiting"}
    assert "VIEW_WAITING" in cli.run("sql", "REFRESH MATERIALIZED VIEW total").stderr
    assert cli.rows("total") == [{"total": 1500, "in_c": 500}]
    assert "VIEW_INEXACT" in cli.run("sql", f"CREATE MATERIALIZED VIEW on_request AS {TOTAL}").stderr
    cli.run("pipeline", "recopy", "shop", "--table", "shop.c")
    db.sync()
    assert cli.rows("total") == [{"total": 1500, "in_c": 0}]
    assert warnings(cli, "total") == {}
    assert states(cli) == {"on_request": "stale", "pairs": "current", "total": "current"}


def test_a_polled_input_makes_a_view_inexact(db, cli):
    db.sql(ACCOUNTS)
    list_views(db, "[{match: public.a, name: shop.a}, {match: public.b, name: shop.b, poll: {}}]", pairs=PAIRS)
    db.sync()
    db.sql("UPDATE b SET balance = 1")
    db.sync()
    assert [row["balance"] for row in cli.rows("pairs")] == [101] * 5
    assert "table shop.b" in warnings(cli, "pairs")["VIEW_INEXACT"]


def test_an_excluded_or_dropped_input_is_reported(db, cli):
    db.sql(ACCOUNTS)
    db.sync()
    views = {"pairs": PAIRS, "gold": "SELECT sum(balance) AS total FROM pairs"}
    for name, query in views.items():
        cli.run("sql", f"CREATE MATERIALIZED VIEW {name} TRIGGER ON UPDATE AS {query}")
    cli.write("shop.yaml", f"{(cli.cwd / 'shop.yaml').read_text()}exclude: [public.b]\n")
    assert "view pairs is behind: table shop.b is excluded" in db.sync()
    assert set(warnings(cli, "gold")) == {"VIEW_WAITING", "VIEW_INEXACT"}
    db.sql("ALTER TABLE c RENAME TO d")
    cli.run("sql", "DROP MATERIALIZED VIEW pairs")
    assert "view gold is behind" in db.sync()
    assert "shop.c is retired" in cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT * FROM shop.c").stderr


def test_a_single_run_includes_stored_flows_and_the_views_over_them(db, cli):
    db.sql(ACCOUNTS)
    db.sync()
    model = """CREATE FLOW f AS AUTO CDC INTO silver FROM STREAM(shop.a) KEYS (id) SEQUENCE BY _commit_version;
        CREATE MATERIALIZED VIEW gold TRIGGER ON UPDATE AS SELECT sum(balance) AS total FROM silver"""
    with db.running():
        db.sql("UPDATE a SET balance = 2")
        cli.run("pipeline", "versions", "shop", "--wait")
        cli.run("sql", model)
    db.sql("UPDATE a SET balance = 1")
    db.sync()
    assert cli.rows("gold") == [{"total": 5}]


def test_an_invalid_view_is_reported_and_stops_no_table(db, cli, eventually):
    db.sql(ACCOUNTS)
    list_views(db, wrong="SELECT missing FROM shop.a", pairs=PAIRS)
    assert "view wrong" in db.sync(code=1)
    assert len(cli.rows("pairs")) == 5
    with db.running():
        eventually(lambda: "VIEW_FAILED" in str(cli.json("pipeline", "status", "shop")["warnings"]))
    list_views(db, wrong="SELECT id FROM shop.a")
    db.sync()
    assert "VIEW_FAILED" not in str(cli.json("pipeline", "status", "shop")["warnings"])


def test_a_migration_that_breaks_a_view_is_reported_until_the_view_is_corrected(db, cli, eventually):
    db.sql(ACCOUNTS)
    silver = "CREATE OR REFRESH MATERIALIZED VIEW silver TRIGGER ON UPDATE AS SELECT id, {} AS n FROM shop.a"
    gold = "CREATE MATERIALIZED VIEW gold TRIGGER ON UPDATE AS SELECT sum(n) AS total FROM silver"
    both = [("view_failed", "gold"), ("view_failed", "silver")]
    db.sync()
    cli.run("sql", f"{silver.format('balance')}; {gold}")
    cli.write("shop.yaml", (cli.cwd / "shop.yaml").read_text() + "notify: {url: 'env:HOOK', interval: 1s}\n")

    def events():
        found = cli.json("pipeline", "events", "shop")
        return [event["message"].split(": ")[1] for event in found if event["kind"] == "view"]

    with receiving() as hook:
        cli.env["HOOK"] = hook.url
        with db.running():
            db.sql("ALTER TABLE a RENAME balance TO amount; UPDATE a SET amount = 7")
            eventually(lambda: hook.alerts("raised") == both)
            eventually(lambda: events() == ["blocked", "failed"])
            cli.run("table", "acknowledge", "silver")
        assert states(cli) == {"gold": "blocked", "silver": "failed"}
        with db.running() as log:
            eventually(lambda: "view gold: blocked: its input silver has failed" in log())
            assert hook.alerts("resolved") == []
            cli.run("sql", silver.format("amount"))
            eventually(lambda: sorted(hook.alerts("resolved")) == both)
            eventually(lambda: set(states(cli).values()) == {"current"})
            eventually(lambda: events() == ["blocked", "failed", "recovered", "recovered"])
        assert hook.alerts("raised") == both
    assert cli.rows("gold") == [{"total": int(db.sql("SELECT sum(amount) FROM a"))}]


def test_a_view_follows_migrations_of_a_column_that_it_does_not_read(db, cli):
    db.sql(ACCOUNTS)
    db.sync()
    cli.run("sql", f"CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT sum(balance) AS total FROM ({PAIRS})")
    for change in ["ADD x int DEFAULT 1", "ALTER x TYPE bigint", "RENAME x TO y", "ALTER y TYPE text", "DROP y"]:
        db.sql(f"ALTER TABLE a {change}; UPDATE a SET balance = balance + 1")
        db.sync()
        total = int(db.sql("SELECT sum(a.balance + b.balance) FROM a JOIN b USING (id)"))
        assert (cli.rows("v"), warnings(cli, "v")) == ([{"total": total}], {}), change


def test_a_transform_records_its_lookups(db, cli):
    db.sql(ACCOUNTS)
    cli.run("sql", "CREATE TABLE owners (id INT PRIMARY KEY, name STRING)")
    query = "SELECT s.*, o.name FROM source s LEFT JOIN owners o ON s.id = o.id"
    db.pipeline(f"[{{match: public.a, name: shop.a, transform: '{query}'}}]")
    for version in (1, 2):
        cli.run("sql", f"INSERT INTO owners VALUES ({version}, 'x')")
        db.sql("UPDATE a SET balance = balance + 1")
        db.sync()
        edges = cli.json("table", "describe", "shop.a")["lineage"]
        assert [(edge["input"], edge["read_version"]) for edge in edges] == [("owners", version)]
    assert [table["table"] for table in cli.json("erase", "owners", "--key", 1, code=1)["downstream"]] == ["shop.a"]


@pytest.mark.core
def test_the_guide_works_as_written(repo, tmp_path, binary, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    server = Server(tmp_path)
    try:
        monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
        server.sql("CREATE DATABASE shop")
        server.sql("CREATE TABLE orders (id int PRIMARY KEY, item text, total numeric(8, 2))", "shop")
        server.sql("INSERT INTO orders VALUES (1, 'lamp', 40), (2, 'desk', 250)", "shop")
        monkeypatch.setenv("DATABASE_URL", server.url("shop"))
        follow("```console\n$ tidegate mirror env:DATABASE_URL --once\n```", tmp_path, binary)
        text = (repo / "docs/views.md").read_text()
        assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
    finally:
        server.close()
