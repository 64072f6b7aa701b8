"""Daily work on a mirror: cleaning up after migrations, the Python client, and the log."""

import hashlib
import hmac
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import tidegate
from support.hosted_console import Console


def create(db, *tables):
    db.sql("".join(f"CREATE TABLE {t} (id int PRIMARY KEY, v text); INSERT INTO {t} VALUES (1, 'a');" for t in tables))


def lake_tables(cli):
    return {table["name"] for table in cli.json("table", "list")}


def actions(lines):
    return {(line["table"], line["action"]) for line in lines if line["table"]}


def test_clean_drops_only_tables_whose_sources_are_all_retired(db, cli):
    create(db, "dropped", "renamed", "excluded", "stale", "reused", "part_1", "part_2")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE dropped, renamed, excluded, stale, reused, part_1, part_2")
    entries = "[{match: '[ders]*[de]', name: 'shop.{table}'}, {match: 'part_*', name: shop.parts}, {match: typo}]"
    db.pipeline(entries)
    db.sync()
    location = Path(cli.location("shop.dropped"))
    db.pipeline(f"{entries}\nexclude: [excluded]")
    db.admin("DROP TABLE dropped, reused, part_2; ALTER TABLE renamed RENAME TO other")
    db.admin("ALTER PUBLICATION tidegate DROP TABLE stale")
    assert "shop.stale" in db.sync(code=None)
    cli.run("table", "drop", "shop.reused", "--yes")
    cli.create({"name": "shop.reused", "mode": "append"})
    before = lake_tables(cli)

    plan = cli.json("pipeline", "clean", "shop", "--dry-run")
    assert {table for table, action in actions(plan) if action == "drop"} == {"shop.dropped", "shop.renamed"}
    assert "--yes" in cli.fails("pipeline", "clean", "shop", code=2)
    assert lake_tables(cli) == before
    assert "UNMATCHED_RULE" in db.pipeline_warnings()
    assert db.warnings("shop.parts") == ["SOURCE_TABLE_MISSING"]

    assert cli.json("pipeline", "clean", "shop", "--yes") == plan
    assert lake_tables(cli) == {"shop.excluded", "shop.stale", "shop.reused", "shop.parts"}
    assert not location.exists()
    assert db.pipeline_warnings() == db.warnings("shop.parts") == []
    assert "shop.dropped" not in cli.run("pipeline", "status", "shop", "-o", "json").stdout
    assert cli.json("pipeline", "clean", "shop") == []

    create(db, "dropped")
    db.admin("ALTER PUBLICATION tidegate ADD TABLE dropped, stale")
    db.sync()
    db.assert_mirrored("dropped", "stale")
    assert "NOT_FOUND" in cli.run("pipeline", "clean", "absent", code=None).stderr


def test_clean_works_while_a_mirror_runs(db, cli, eventually):
    create(db, "orders", "scratch")
    db.pipeline()
    status = ["pipeline", "status", "shop"]
    with db.running() as diagnostics:
        eventually(lambda: "the first copy is complete" in diagnostics())
        location = Path(cli.location("shop.scratch"))
        db.sql("DROP TABLE scratch")
        eventually(lambda: "public.scratch is retired" in diagnostics())
        # The mirror logs a state before it stores it.
        eventually(lambda: "retired" in [row["state"] for row in cli.json(*status)["source_tables"]])
        assert actions(cli.json("pipeline", "clean", "shop", "--keep-files")) == {("shop.scratch", "drop")}
        db.sql("UPDATE orders SET v = 'b'")
        eventually(lambda: diagnostics() and db.differences("orders") == [])
        eventually(lambda: "scratch" not in cli.run(*status, "-o", "json").stdout)
    assert lake_tables(cli) == {"shop.orders"}
    assert (location / "_delta_log").is_dir()


@pytest.mark.background_work
def test_python_operates_a_mirror_on_a_node(db, serve, eventually):
    create(db, "orders", "items", "taken")
    file = db.pipeline("[{match: public.orders, name: 'shop.{table}'}]")
    file.write_text(file.read_text() + "verify: {repair: false}\n")
    db.cli = node = serve()

    def states():
        return {row.source: row.state for row in lake.pipeline_status("shop").source_tables}

    def verified_as(status):
        result = lake.pipeline_status("shop").tables["shop.orders"].verification
        return result is not None and result.status == status and result

    with tidegate.connect(node.endpoint) as lake:
        lake.create_pipeline(file)
        lake.create_table({"name": "shop.taken", "mode": "append"})
        for source, code in [("public.typo", "NOT_FOUND"), ("public.taken", "TABLE_EXISTS")]:
            with pytest.raises(tidegate.TidegateError) as raised:
                lake.select_tables("shop", add=[source])
            assert raised.value.code == code
        eventually(lambda: states() == {"public.orders": "following"})
        lake.select_tables("shop", add=["public.items"], exclude=["public.orders"])
        eventually(lambda: states() == {"public.orders": "excluded", "public.items": "following"})
        assert lake.pipeline_definition("shop")["exclude"] == ["public.orders"]
        db.sql("INSERT INTO orders VALUES (2, 'while excluded')")
        lake.select_tables("shop", add="public.orders")
        eventually(lambda: set(states().values()) == {"following"})
        db.assert_mirrored("orders", "items")

        lake.sql("DELETE FROM shop.orders WHERE id = 1")
        lake.request_verification("shop", table="shop.orders")
        assert eventually(lambda: verified_as("different")).differences == 1
        assert lake.recopy_pipeline("shop", table="shop.orders") == ["shop.orders"]
        eventually(lambda: db.differences("orders") == [] and states()["public.orders"] == "following")
        lake.request_verification("shop")
        assert eventually(lambda: verified_as("equal")).equal_at is not None

        db.sql("DROP TABLE items")
        eventually(lambda: states()["public.items"] == "retired")
        paused = lake.pause_pipeline("shop")
        assert paused.state == "paused" and paused.retained_log_bytes is not None
        assert lake.clean_pipeline("shop", dry_run=True).dropped == ["shop.items"]
        assert actions(node.json("pipeline", "clean", "shop", "--yes")) >= {("shop.items", "drop")}
        assert list(states()) == ["public.orders"]
        assert lake.resume_pipeline("shop").retained_log_bytes is not None
        assert {"created", "replaced", "paused", "resumed"} <= {event.kind for event in lake.pipeline_events("shop")}
        lake.drop_pipeline("shop")
        assert (lake.pipelines(), lake.tables(), db.slots()) == ([], ["shop.orders", "shop.taken"], [])


@pytest.mark.core
def test_a_history_table_of_the_form_is_masked_and_survives_clean(db, cli, eventually):
    create(db, "people", "audit")
    db.pipeline("[{match: audit, name: shop.audit}]")
    secret = cli.env["MASK_SECRET"] = "sixteen bytes or more"
    request = {"url": "env:PG_URL", "name": "crm", "exclude": ["public.audit"], "history": ["public.people"]}
    mask = {"source": "public.people", "column": "v", "mask": "hash"}
    request |= {"masks": [mask], "mask_secret": "env:MASK_SECRET"}
    with db.running("--http", "127.0.0.1:0") as diagnostics:
        console = Console(diagnostics, eventually)
        assert secret not in str(console.call("mirror/check", request | {"mask_secret": secret}, 400))
        console.call("mirror/start", request)

        def states():
            return [row["state"] for row in console.call("pipeline?pipeline=crm")["sources"]]

        eventually(lambda: states() == ["excluded", "following", "following"])
        hashed = hmac.new(secret.encode(), b"a", hashlib.sha256).hexdigest()
        assert [row["v"] for row in cli.rows("crm.people") + cli.rows("crm.people_history")] == [hashed, hashed]

        db.sql("DROP TABLE people")
        eventually(lambda: states() == ["excluded", "retired", "retired"])
        console.call("pipeline/clean?pipeline=crm", {"table_ids": []})
        people, history = console.call("pipeline/clean?pipeline=crm", {})["tables"]
        assert people["dropped"]
        assert "history" in history["kept_reason"]
        console.call("pipeline/clean?pipeline=crm", {"table_ids": [people["id"], history["id"]]})
        assert {table for table in lake_tables(cli) if table.startswith("crm.")} == {"crm.people_history"}


def test_a_mirror_logs_its_progress_and_survives_a_new_password(db, cli, eventually):
    create(db, "orders")
    secret = cli.write("url", db.url)
    db.source = f"{{postgres: {{url: 'file:{secret}'}}}}"
    db.pipeline()
    with db.running() as diagnostics:
        eventually(lambda: "the first copy is complete; tables: 1 followed" in diagnostics())
        db.admin(f"ALTER ROLE {db.name} PASSWORD 'rotated'")
        db.admin(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{db.name}'")
        eventually(lambda: re.search(r"PERMISSION_DENIED.*\n.* retrying in \d+ s", diagnostics()))
        assert "reconnected" not in diagnostics()
        cli.write("new-url", db.server.url(db.name, f"{db.name}:rotated")).replace(secret)
        db.sql("UPDATE orders SET v = 'b'")
        eventually(lambda: "reconnected" in diagnostics() and db.differences("orders") == [])
        log = diagnostics()
    assert [log.count(text) for text in ("is running", "first copy", "reconnected")] == [1, 1, 1]
    assert [line for line in log.splitlines() if not re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", line)] == []
    # A password that is wrong from the start ends the command, and an existing mirror is kept.
    secret.write_text(db.url)
    assert "PERMISSION_DENIED" in cli.run("pipeline", "run", "-f", "shop.yaml", code=None).stderr
    assert [pipeline["name"] for pipeline in cli.json("pipeline", "list")] == ["shop"]


def test_a_mirror_that_cannot_start_is_not_called_running(db, cli):
    cli.env["TYPO"] = "/typo".join(db.url.rsplit(f"/{db.name}", 1))
    assert "NOT_FOUND" in cli.run("mirror", "env:TYPO", "--once", code=None).stderr
    assert cli.json("pipeline", "list") == []

    db.admin("".join(f"CREATE TABLE locked_{number} (id int);" for number in range(20)))
    errors = cli.run("mirror", "env:PG_URL", "--name", "shop", code=None).stderr
    assert "SOURCE_NOT_READY" in errors
    assert "is running" not in errors
    table, _, notes = cli.run("pipeline", "events", "shop", "-o", "table").stdout.partition("\n[1] ")
    assert max(map(len, table.splitlines())) < 250
    assert cli.json("pipeline", "events", "shop")[-1]["hint"] in notes


def test_simultaneous_edits_on_several_nodes_keep_each_other(db, start_cluster):
    names = [f"t{number}" for number in range(9)]
    create(db, "orders", *names)
    nodes = start_cluster().nodes
    nodes[0].run("pipeline", "create", "-f", db.pipeline("[{match: public.orders, name: shop.orders}]"))
    nodes[0].run("pipeline", "pause", "shop")

    def exclude(node, name):
        with tidegate.connect(node.endpoint) as lake:
            lake.select_tables("shop", exclude=[f"public.{name}"])

    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(exclude, nodes * 3, names))
    with tidegate.connect(nodes[0].endpoint) as lake:
        assert sorted(lake.pipeline_definition("shop")["exclude"]) == [f"public.{name}" for name in names]


def test_a_mirror_that_no_node_stores_stays_stopped(db, cli, serve):
    create(db, "orders")
    db.sync()
    with tidegate.connect(serve(data="data").endpoint) as lake:
        assert lake.pipelines() == ["shop"]
        assert lake.pause_pipeline("shop").state == "stopped"
        resumed = lake.resume_pipeline("shop")
        assert resumed.state == "stopped" and "tidegate mirror --endpoint" in resumed.warnings[-1].message
