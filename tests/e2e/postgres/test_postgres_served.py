"""Commands and the console of a running mirror."""

import pytest
from support.hosted_console import Console

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY, n int); INSERT INTO orders VALUES (1, 1), (2, 2)"
HISTORY = """
    CREATE STREAMING TABLE history;
    CREATE FLOW f AS AUTO CDC INTO history FROM STREAM(shop.orders) KEYS (id)
    APPLY AS DELETE WHEN _change_type = 'delete' SEQUENCE BY _commit_version COLUMNS (id, n) STORED AS SCD TYPE 2
"""


def test_a_running_mirror_is_modelled_repaired_and_erased(db, cli, eventually):
    db.sql(ORDERS)
    db.pipeline()
    with db.running() as diagnostics:
        eventually(lambda: db.differences("orders") == [])
        cli.run("sql", f"CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM shop.orders; {HISTORY}")
        assert cli.json("sql", "SELECT n FROM total") == [{"n": 3}]
        db.sql("UPDATE orders SET n = 5 WHERE id = 1")
        eventually(lambda: sorted(row["n"] for row in cli.rows("history")) == [1, 2, 5])
        cli.run("sql", "DELETE FROM shop.orders WHERE id = 2")
        cli.run("pipeline", "verify", "shop", "--repair")
        eventually(lambda: diagnostics() and db.differences("orders") == [])
        cli.run("erase", "shop.orders", "--key", '{"id": 1}', "--allow-remains")
        db.sql("INSERT INTO orders VALUES (3, 3)")
        eventually(lambda: diagnostics() and [row["id"] for row in cli.rows("shop.orders")] == [2, 3])
        assert "DIRECTORY_HELD" in cli.fails("mirror", "env:PG_URL", "--once", code=4)


@pytest.mark.core
def test_an_admin_sets_up_a_mirror_in_the_console(db, cli, eventually):
    db.sql(f'{ORDERS}; CREATE TABLE "o*" (id int PRIMARY KEY)')
    db.admin("CREATE TABLE locked (id int PRIMARY KEY)")
    db.pipeline("[{match: public.orders, name: shop.orders}]")
    with db.running("--http", "127.0.0.1:0") as diagnostics:
        console, request = Console(diagnostics, eventually), {"url": "env:PG_URL", "name": "second"}
        for path in ("mirror/check", "mirror/start"):
            console.call(path, request, 403, origin="http://127.0.0.1:1")
            not_a_url = f"file:{cli.write('password', 'open sesame')}"
            misplaced = [{"url": url} for url in (db.url, f"env:{db.url}", not_a_url)]
            for fields in [*misplaced, {"tables": db.url}, {"name": db.url}, {"publication": db.url}]:
                console.call(path, request | fields, 400)

        checked = console.call("mirror/check", request)
        assert [table["source"] for table in checked["tables"]] == ["public.locked", "public.o*", "public.orders"]
        assert f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {db.name};" in checked["obstacle"]["sql"]
        assert console.call("mirror/start", request, 400)["code"] == "SOURCE_NOT_READY"
        assert console.call("mirror/start", request | {"tables": []}, 400)["message"] == "no table is selected"
        checked = console.call("mirror/check", request | {"tables": ["public.o*"]})
        assert [table["source"] for table in checked["tables"] if table["table"]] == ["public.o*"]

        request["tables"] = ["public.orders"]
        assert console.call("mirror/check", request)["obstacle"] is None
        assert console.call("mirror/start", request) == {"name": "second"}
        assert "already exists" in console.call("mirror/start", request, 400)["message"]
        cli.run("pipeline", "versions", "shop", "--wait")
        eventually(lambda: db.differences("orders", "SELECT * FROM second.orders") == [])
        assert console.call("pipeline?pipeline=second")["events"][0]["by"] == "token:console"
        cli.run("pipeline", "drop", "second")
        assert len(db.slots()) == 1
        assert [text for text in [*console.responses, diagnostics()] if "sesame" in text] == []
