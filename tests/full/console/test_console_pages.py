"""The console in a real browser."""

import json
import re
import subprocess

import tidegate
from confluent_kafka import Producer
from console_browser import check, expect_state, follow, press, run, sign_in, source_row, table_row
from operations_rig import EVENT, TOKENS, Rig, held_downloads, http_stub, kill, spec, start_pipeline
from playwright.sync_api import expect
from support.hosted_console import Console

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"
LONG = 9007199254740993


def test_every_page_shows_real_data_as_text(request, cli, page):
    rig = Rig(request)
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    cli.write("landing/broken/<b>1.jsonl", [EVENT | {"id": None}])
    node = rig.node(auth=rig.auth, sources={"directories": [landing]})
    node.create(spec("shop.orders", on_invalid="quarantine"))
    node.apply("shop.orders", [{"id": key, "seq": 1, "note": MARKUP} for key in (LONG, None)], "--batch-id", MARKUP)

    page.goto(node.http)
    sign_in(page, "wrong")
    check(page, "sign-in", "invalid token")
    sign_in(page, TOKENS["admin"])
    expect(table_row(page, "shop.orders")).to_be_visible()
    check(page, "tables", "Throughput", "Freshness", "Retained", "Growth")
    follow(page, "shop.orders")
    check(page, "schema", "3 columns", "note")
    expect(page.locator("tbody tr", has_text="key").locator("td").nth(2)).to_have_text("no")
    follow(page, "Show the rejects")
    check(page, "rejects", "NULL_KEY", MARKUP)
    assert page.locator(".reject pre").evaluate("event => event.getBoundingClientRect().right <= innerWidth")
    for tab, text in [("Rows", "1 of 1 row"), ("History", "Operation"), ("Changes", str(LONG))]:
        follow(page, tab)
        check(page, tab.lower(), text, MARKUP)
    follow(page, "Nodes")
    check(page, "nodes", "leader", str(node.json("cluster", "status")["node_id"]))
    start_pipeline(node, landing)
    follow(page, "Pipelines")
    check(page, "pipelines", "landed.items", "landed.broken", "<b>1.jsonl")
    follow(page, "SQL")
    run(page, "DELETE FROM shop.orders")
    check(page, "sql-rejected", "read-only")
    run(page, "SELECT id, note AS `<b>note</b>` FROM shop.orders")
    check(page, "sql", str(LONG), MARKUP, "<b>note</b>")

    page.get_by_role("button", name="Sign out").click()
    sign_in(page, TOKENS["reader"])
    follow(page, "Tables")
    expect(page.locator("tbody tr")).to_have_text(["shop", re.compile("^orders")])
    expect(page.get_by_role("link", name="Nodes")).to_be_hidden()
    page.goto(f"{node.http}/#/mirror")
    check(page, "mirror-denied", "requires the role admin")
    kill(node)
    check(page, "unreachable", "The node is unreachable")


def test_an_operator_finds_a_stuck_table_and_acts_on_it(request, page, eventually):
    rig, kafka = Rig(request), Producer({"test.mock.num.brokers": 1, "log_level": 0})
    (broker,) = kafka.list_topics(timeout=30).brokers.values()

    def send(topic, keys, partition=None):
        for index, key in enumerate(keys):
            value = json.dumps(EVENT | {"id": key})
            kafka.produce(topic, value=value, partition=index % 3 if partition is None else partition)
        assert kafka.flush(60) == 0

    def state_of(table):
        return table_row(page, table).locator(".badge")

    send("orders", range(30))
    send("customers", range(30))
    node = rig.node(auth=rig.auth)
    cluster = {"brokers": [f"{broker.host}:{broker.port}"], "topics": ["orders", "customers"]}
    source = {"format": "flat", "kafka": cluster}
    start_pipeline(node, None, name="shop", source=source, tables=[{"match": "*", "name": "shop.{table}"}])
    node.create(
        spec("shop.payments", ties="greatest_value", expectations=[{"name": "positive_id", "expect": "id > 0"}])
    )
    node.apply("shop.payments", [EVENT | {"id": key} for key in range(-2, 98)] + [EVENT | {"note": "tie"}])
    page.goto(node.http)
    sign_in(page, TOKENS["operator"])
    expect(state_of("shop.orders")).to_have_text("active")

    send("orders", [None], partition=1)
    expect(state_of("shop.orders")).to_have_text("failed")
    expect(state_of("shop.payments")).to_have_text("warned")
    send("orders", range(30, 430), partition=1)
    check(page, "stuck-tables", "NULL_KEY", "Hint:", "since")
    for name in ("Nodes", "SQL"):
        follow(page, name)
        expect(page.get_by_label("Needs attention")).to_contain_text("NULL_KEY")
    check(page, "stuck-elsewhere", "shop.orders", "shop.payments")
    follow(page, "shop.orders")
    expect(page.locator("h1 .badge")).to_have_text("failed")
    eventually(lambda: len(json.loads(rig.fetch(node, "/api/pipeline?pipeline=shop")[1])["lag"]) > 8)
    check(page, "stuck-table", "NULL_KEY", "Hint:", "Lag by partition", "Lag (time)")
    follow(page, "shop")
    check(page, "stuck-pipeline", "degraded", "Events", "Lag by partition", node.endpoint.removeprefix("http://"))

    press(page, "Pause")
    send("customers", range(30, 60))
    expect(state_of("shop.customers")).to_have_text("paused")
    check(page, "paused", "paused by token:operator")
    press(page, "Resume")
    expect(state_of("shop.customers")).to_have_text("active")
    follow(page, "shop.payments")
    check(page, "warned", "Expectations", "positive_id", "warning[")
    while (left := page.get_by_role("button", name="Acknowledge").count()) > 0:
        press(page, "Acknowledge")
        expect(page.get_by_role("button", name="Acknowledge")).to_have_count(left - 1)
    expect(page.locator("h1 .badge")).to_have_text("active")

    press(page, "Sign out")
    sign_in(page, TOKENS["monitor"])
    follow(page, "shop")
    check(page, "stuck-monitor", "NULL_KEY", "Events")
    expect(page.locator("main button")).to_have_count(0)


def test_a_failed_view_leads_the_home_page_and_a_writer_refreshes_a_view(request, page):
    rig = Rig(request)
    node = rig.node(auth=rig.auth)
    for table in ("shop.orders", "shop.items"):
        node.create(spec(table, ties="greatest_value"))
        node.apply(table, [EVENT, EVENT | {"note": "tie"}])
    model = f"""CREATE MATERIALIZED VIEW shop.silver TRIGGER ON UPDATE AS SELECT id, note FROM shop.orders;
        CREATE MATERIALIZED VIEW shop.gold TRIGGER ON UPDATE AS SELECT count(*) AS n FROM shop.silver;
        CREATE MATERIALIZED VIEW shop.manual AS SELECT id, '{MARKUP}' AS label FROM shop.items"""
    node.run("sql", model)
    node.apply("shop.items", [EVENT | {"id": 2}])
    for table in ("shop.orders", "shop.items"):
        node.run("sql", f"ALTER TABLE {table} RENAME COLUMN note TO remark")
    page.goto(node.http)
    sign_in(page, TOKENS["operator"])
    expect(page.get_by_label("Health")).to_contain_text(re.compile("failed.*shop.silver.*blocked.*shop.gold"))
    expect(page.locator("tbody tr").last).to_be_in_viewport()
    expect(page.locator(".problem .badge")).to_have_text(["failed", "blocked", "warned", "notice"])
    check(page, "views-home", "1 more with this cause")
    press(page, "Acknowledge")
    expect(page.locator(".problem .badge")).to_have_text(["failed", "blocked", "notice"])
    follow(page, "shop.silver")
    check(page, "view-failed", "Last refreshes", "when an input changes")
    expect(page.get_by_role("button", name="Refresh")).to_have_count(0)

    press(page, "Sign out")
    sign_in(page, TOKENS["writer"])
    follow(page, "Tables")
    follow(page, "shop.manual")
    expect(page.locator("h1 .badge")).to_have_text("stale")
    press(page, "Refresh")
    expect(page.locator("h1 .badge")).to_have_text("current")
    expect(page.locator("section", has_text="Last refreshes").locator("tbody tr")).to_have_count(2)
    check(page, "view", MARKUP, "only on request")


def test_another_site_cannot_pause_a_pipeline(request, cli, page, eventually):
    rig = Rig(request)
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    node = rig.node(sources={"directories": [landing]})
    start_pipeline(node, landing)
    post = "([url, options]) => fetch(url, {method: 'POST', body: '{}', ...options}).then((r) => r.status, () => 0)"
    url, as_json = f"{node.http}/api/pipeline/pause?pipeline=landing", {"content-type": "application/json"}
    with http_stub(lambda _: (200, "another site")) as other:
        page.goto(other)
        for options in [{"mode": "no-cors"}, {"mode": "no-cors", "headers": as_json}, {"headers": as_json}]:
            assert page.evaluate(post, [url, options]) == 0
    assert node.log.read_text().count("denied") == 3
    assert node.json("pipeline", "status", "landing")["state"] != "paused"
    page.goto(f"{node.http}/#/pipelines/landing")
    press(page, "Pause")
    eventually(lambda: node.json("pipeline", "status", "landing")["state"] == "paused")


def test_the_demo_is_live(cli, page, free_port, eventually):
    address, log = f"127.0.0.1:{free_port()}", cli.cwd / "demo.log"
    command = [cli.binary, "demo", "--serve", "--http", address]
    with log.open("w") as output, subprocess.Popen(command, env=cli.env, stderr=output) as process:
        try:
            eventually(lambda: address in log.read_text())
            page.goto(f"http://{address}")
            version = table_row(page, "shop.orders").locator("td").last
            eventually(lambda: int(version.inner_text()) > 60, seconds=200)
            expect(table_row(page, "shop.customers")).to_be_visible()
            check(page, "demo")
            page.emulate_media(color_scheme="dark")
            follow(page, "shop.orders")
            follow(page, "Changes")
            check(page, "demo-dark", "update_postimage")
        finally:
            process.terminate()
    assert process.returncode == 0


def test_an_operator_follows_and_cancels_a_job(request, aws, s3, page):
    rig = Rig(request)
    s3.put_object(Key="held.jsonl", Body=json.dumps(EVENT))
    bad = rig.cli.write("in/bad.jsonl", [EVENT | {"id": None}])
    node = rig.node(auth=rig.auth, sources={"directories": [bad.parent], "prefixes": ["s3://landing/"]})
    for table in ("shop.orders", "shop.items"):
        node.create(spec(table, on_invalid="fail"))
    answers = [False, True]
    page.on("dialog", lambda dialog: dialog.accept() if answers.pop(0) else dialog.dismiss())
    state = page.locator("tbody tr").first.locator(".badge")

    with tidegate.connect(node.endpoint, token=TOKENS["admin"]) as lake, held_downloads(aws):
        page.goto(f"{node.http}/#/jobs")
        sign_in(page, TOKENS["reader"])
        check(page, "no-jobs", "No recent jobs")
        lake.start_verify("shop.items", job_id=MARKUP).wait()
        lake.submit("shop.items", bad.as_uri(), "bad")
        job = lake.job(lake.submit("shop.orders", "s3://landing/held.jsonl", "held").job_id)
        check(page, "jobs-reader", MARKUP, "NULL_KEY", job.id, "0 events", str(lake.cluster_status().node_id))
        expect(page.locator("main button")).to_have_count(0)

        press(page, "Sign out")
        sign_in(page, TOKENS["operator"])
        check(page, "jobs", "Cancel")
        press(page, "Cancel")
        assert (answers, job.refresh().state) == ([True], "running")
        page.locator("tbody").get_by_role("link", name="shop.orders").click()
        expect(page.locator("tbody tr")).to_have_count(1)
        expect(state).to_have_text("running")
        check(page, "table-jobs", job.id)
        press(page, "Cancel")
        expect(state).to_have_text("cancelled")
        assert job.refresh().state == "cancelled"


def copied(page, part):
    """Presses the first copy button in a part of the page, and returns the clipboard."""
    page.evaluate("navigator.clipboard.writeText('')")
    press(part, "Copy")
    return page.evaluate("navigator.clipboard.readText()")


def create_shop(db):
    """Tables of another owner, which the mirror's role cannot read yet."""
    for table in ("customers", "orders", "products", "sessions", "orders_backup"):
        db.admin(f"CREATE TABLE {table} (id int PRIMARY KEY, email text, amount numeric)")
        db.admin(f"INSERT INTO {table} SELECT n, n || '@example.com', n / 2.0 FROM generate_series(1, 240) n")
    db.admin("ANALYZE")


def test_the_form_applies_its_options_and_covers_future_tables(request, db, page):
    create_shop(db)
    rig = Rig(request)
    node = rig.node(auth=rig.auth, env={"MASK_SECRET": "planted-secret-of-the-masks"})
    page.goto(f"{node.http}/#/mirror")
    sign_in(page, TOKENS["admin"])
    page.get_by_label("Secret reference").fill("env:PG_URL")
    press(page, "Check")
    page.get_by_label("History of public.customers").check()
    press(page, "Mask a column")
    page.get_by_label("Masked column").select_option("email")
    page.get_by_label("Mask secret").fill("env:MASK_SECRET")
    page.get_by_label("Numeric without a precision").select_option("decimal(38,10)")
    page.get_by_label("Iceberg metadata").check()
    press(page, "Check")
    check(page, "new-mirror", "The preflight failed")
    db.admin(copied(page, page))
    press(page, "Check")
    press(page, "Start mirror")
    check(page, "mirror-healthy", "6 of 6")
    db.admin("CREATE TABLE refunds (id int PRIMARY KEY)")
    for table in ("refunds", "orders", "customers_history"):
        expect_state(page, f"store.{table}", "following")
    assert node.json("sql", "SELECT id FROM store.orders ORDER BY amount DESC LIMIT 1") == [{"id": 240}]
    assert all(row["valid_from"] and "@" not in row["email"] for row in node.rows("store.customers_history"))
    file = node.json("pipeline", "show", "store")
    assert file["defaults"]["iceberg"] is True

    follow(page, "Tables")
    expect(page.locator(".stats .card", has_text="Events per second").locator("dd")).to_have_text("0")
    expect(page.get_by_role("img", name="Lag", exact=True).locator("title").last).to_have_text(re.compile(": 0 s$"))
    expect(table_row(page, "store.refunds")).to_be_visible()
    check(page, "mirror-overview")


def test_an_admin_operates_a_mirror_after_a_migration(request, db, page, eventually):
    create_shop(db)
    db.admin("CREATE SCHEMA sales; CREATE TABLE sales.leads (id int PRIMARY KEY); GRANT pg_read_all_data TO store")
    db.admin("CREATE PUBLICATION tidegate FOR TABLE customers, orders, products, sessions, orders_backup, sales.leads")
    rig = Rig(request)
    db.cli = node = rig.node(auth=rig.auth)
    node.run("mirror", "env:PG_URL", "--name", "shop", "--numeric", "string", env={"PG_URL": db.url})
    questions = []
    page.on("dialog", lambda dialog: questions.append(dialog.message) or dialog.accept())
    page.goto(f"{node.http}/#/pipelines/shop")
    sign_in(page, TOKENS["admin"])
    expect(page.locator("tbody .badge", has_text="following")).to_have_count(5)
    press(page, "Verify all")
    expect(source_row(page, "shop.products")).to_contain_text("ago")
    press(source_row(page, "shop.sessions"), "Exclude")
    db.admin("DROP TABLE orders_backup; CREATE TABLE refunds (id int PRIMARY KEY)")
    for table, state in [("sessions", "excluded"), ("orders_backup", "retired"), ("refunds", "not followed")]:
        expect_state(page, f"shop.{table}", state)
    check(page, "mirror", "Retained WAL", "3 of 4")
    db.admin(copied(page, page))
    expect_state(page, "shop.refunds", "following")

    db.admin("ALTER PUBLICATION tidegate DROP TABLE products")
    expect_state(page, "shop.products", "stale")
    press(page, "Clean up")
    check(page, "mirror-cleaned", "dropped 1 table", "Largest lagunknown")
    press(page, "Close")
    assert questions[-1].endswith("\n\nshop.orders_backup")
    expect(source_row(page, "shop.orders_backup")).to_have_count(0)
    press(source_row(page, "shop.sessions"), "Include")
    expect_state(page, "shop.sessions", "following")
    press(page, "Add table")
    page.get_by_label("Table to add").select_option("sales.leads")
    press(page, "Add")
    expect_state(page, "shop.sales.leads", "following")

    node.run("sql", "INSERT INTO shop.orders (id) SELECT id + 1000 FROM shop.orders UNION ALL SELECT 0")
    press(source_row(page, "shop.orders"), "Verify")
    check(page, "mirror-different", "TOO_MANY_DELETES", "the source lacks 241")
    press(page.locator(".problem", has_text="TOO_MANY_DELETES"), "Copy again")
    expect(page.locator(".problem", has_text="TOO_MANY_DELETES")).to_have_count(0)
    assert "rows that only the lake has are removed" in questions[-1]
    eventually(lambda: db.differences("orders") == [])
    db.assert_mirrored("sessions")

    for role, allowed in [("monitor", {"Copy"}), ("operator", {"Copy", "Pause", "Verify", "Verify all"})]:
        press(page, "Sign out")
        sign_in(page, TOKENS[role])
        expect_state(page, "shop.orders", "following")
        assert set(page.locator("main button").all_inner_texts()) - {"Acknowledge"} == allowed
    press(page, "Sign out")
    sign_in(page, TOKENS["admin"])
    press(page, "Pause")
    expect_state(page, "shop.orders", "paused")
    press(page, "Drop mirror")
    check(page, "mirror-dropped", "No pipelines yet")
    assert db.slots() == []


def test_an_admin_sets_up_a_mirror_and_watches_its_copy(request, db, page):
    # Progress is reported after each chunk of about 100 MiB.
    db.sql("CREATE TABLE orders AS SELECT id, repeat(md5(id::text), 6) AS note FROM generate_series(1, 1500000) id")
    db.sql("ALTER TABLE orders ADD PRIMARY KEY (id); CREATE TABLE customers (id int PRIMARY KEY)")
    # With this target, ANALYZE reads every page, so the estimate is exact.
    db.sql("ALTER TABLE orders ALTER id SET STATISTICS 200; ANALYZE orders")
    db.admin('CREATE TABLE "<b>audit</b>" (id int PRIMARY KEY); ALTER ROLE store NOREPLICATION')
    rig = Rig(request)
    page.goto(rig.node(auth=rig.auth).http)
    sign_in(page, TOKENS["admin"])
    follow(page, "mirror a database")
    reference, start = page.get_by_label("Secret reference"), page.get_by_role("button", name="Start mirror")
    reference.fill(db.url)
    assert not reference.evaluate("input => input.checkValidity()")
    reference.fill("env:ABSENT")
    press(page, "Check")
    check(page, "mirror-no-secret", "ABSENT")
    reference.fill("env:PG_URL")
    press(page, "Check")
    check(page, "mirror-preflight", "SOURCE_NOT_READY", "REPLICATION;")
    expect(start).to_be_disabled()
    page.get_by_label("Mirror public.<b>audit</b>").uncheck()
    press(page, "Check")
    check(page, "mirror-tables", "The preflight failed", "public.customers")
    sql = copied(page, page)
    assert "GRANT SELECT" not in sql
    db.admin(sql)
    press(page, "Check")
    check(page, "mirror-ready", "2 tables will be copied", "1,500,000")
    start.click()
    check(page, "mirror-copy", "of about 1,500,000 rows")
    expect(page.locator("progress")).to_have_count(0, timeout=200_000)
    follow(page, "store.orders")
    follow(page, "Rows")
    check(page, "mirror-rows", "100 of 1,500,000 rows")


def test_the_link_of_a_running_mirror_signs_in(db, page, eventually):
    db.sql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    db.pipeline()
    with db.running("--http", "127.0.0.1:0") as diagnostics:
        page.goto(Console(diagnostics, eventually).link)
        expect(table_row(page, "shop.orders")).to_be_visible()
        check(page, "hosted-tables")
        assert "token" not in page.url
        follow(page, "Pipelines")
        check(page, "hosted-pipelines", "New mirror", "running")
        follow(page, "shop")
        check(page, "hosted-pipeline", "Events", "Pipeline file", "public.orders", "tidegate pipeline drop shop")
        expect(page.get_by_role("button", name=re.compile("Pause|Exclude|Drop mirror|Add table"))).to_have_count(0)
