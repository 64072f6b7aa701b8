"""The form for a new mirror keeps its choices and finds its problems, and a failed mirror names its remedy."""

import json

from console_browser import check, expect_state, press, source_row
from operations_rig import Rig
from playwright.sync_api import expect
from postgres_server import Database

TABLES = "CREATE TABLE users (id int PRIMARY KEY, email text); CREATE TABLE logs (id int PRIMARY KEY);"


def open_form(page, node):
    page.goto(f"{node.http}/#/mirror")
    page.get_by_label("Secret reference").fill("env:PG_URL")
    press(page, "Check")
    expect(page.get_by_label("Mirror public.users")).to_be_checked()


def mask_emails(page, secret):
    press(page, "Mask a column")
    page.get_by_label("Masked table").select_option("public.users")
    page.get_by_label("Masked column").select_option("email")
    page.get_by_label("Mask secret").fill(secret)


def test_the_choices_stay_and_the_name_follows_the_reference(request, db, cli, page):
    crm = Database(db.server, "crm", cli)
    for database in db, crm:
        database.sql(f"{TABLES} INSERT INTO users VALUES (1, 'ann@example.com')")
    node = Rig(request).node(env={"PG_URL": db.url, "CRM_URL": crm.url, "KEY": "planted-secret-of-the-masks"})
    open_form(page, node)
    page.get_by_label("Mirror public.logs").uncheck()
    mask_emails(page, "env:KEY")

    page.get_by_label("Mirror public.users").uncheck()
    assert not page.get_by_label("Masked table").evaluate("list => list.checkValidity()")
    page.get_by_label("Mirror public.users").check()

    page.get_by_label("Secret reference").fill("env:CRM_URL")
    expect(page.get_by_role("button", name="Start mirror")).to_be_disabled()
    press(page, "Check")
    check(page, "other-database", "crm.users", "1 table will be copied")
    press(page, "Start mirror")
    expect_state(page, "crm.users", "following")
    assert [table["name"] for table in node.json("table", "list")] == ["crm.users"]
    assert "@" not in node.rows("crm.users")[0]["email"]


def test_the_check_and_pipeline_validate_name_each_problem(request, db, page):
    db.sql(f"{TABLES} CREATE UNLOGGED TABLE cache (id int PRIMARY KEY)")
    node = Rig(request).node(env={"SHORT": "abc", "KEY": "planted-secret-of-the-masks"})
    node.run("sql", "CREATE TABLE store.logs (id INT PRIMARY KEY)")
    open_form(page, node)
    mask_emails(page, "env:UNSET")
    press(page, "Check")
    problems = ["store.logs: it exists", "public.cache is unlogged", "mask_secret", "UNSET"]
    check(page, "preflight-problems", "not ready", *problems)

    tables = [{"match": "users", "mask": {"email": "hash"}, "mask_secret": "env:UNSET"}, {"match": "*"}]
    file = {"name": "store", "source": {"postgres": {"url": "env:PG_URL"}}}
    file["tables"] = [entry | {"name": "store.{table}"} for entry in tables]
    plan = node.run("pipeline", "validate", "-f", "-", "-o", "table", stdin=json.dumps(file), code=1).stdout
    assert [problem for problem in problems if problem not in plan] == []

    page.get_by_label("Mask secret").fill("env:SHORT")
    press(page, "Check")
    check(page, "preflight-short-secret", "at least 16 bytes")
    page.get_by_label("Mask secret").fill("env:KEY")
    page.get_by_label("Mirror public.logs").uncheck()
    press(page, "Check")
    check(page, "preflight-incomplete", "incomplete", "SET LOGGED", "1 table will be copied")
    db.admin("CREATE TABLE ungranted (id int PRIMARY KEY)")
    press(page, "Check")
    check(page, "preflight-grant", "may not read public.ungranted")


def test_a_failed_mirror_names_its_remedy(request, db, page, eventually):
    db.sql(f"{TABLES} INSERT INTO users VALUES (1, 'a')")
    db.cli = node = Rig(request).node()
    node.run("mirror", "env:PG_URL", "--name", "shop", env={"PG_URL": db.url})
    questions = []
    page.on("dialog", lambda dialog: questions.append(dialog.message) or dialog.accept())
    page.goto(f"{node.http}/#/pipelines/shop")
    expect_state(page, "shop.users", "following")

    page.get_by_role("button", name="Pause").focus()
    db.server.stop(crash=False)
    check(page, "database-down", "check that the database is running", "retries by itself")
    expect(page.locator("h1 .badge")).to_have_text("failed")
    expect(page.get_by_role("button", name="Copy again")).to_have_count(0)
    db.server.start()
    db.admin("ALTER ROLE store PASSWORD 'other'; SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
    check(page, "wrong-password", "correct the user or password")

    db.admin("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots; INSERT INTO users VALUES (2, 'b')")
    db.admin("ALTER ROLE store PASSWORD 'open sesame'")
    check(page, "slot-lost", "changes are missing")
    press(page, "Copy all again")
    expect_state(page, "shop.users", "following")
    eventually(lambda: db.differences("users") == [])
    assert "rows that only the lake has are removed" in questions[0]
    expect(source_row(page, "shop.users").get_by_role("button", name="Copy again")).to_be_visible()


def test_the_check_refuses_the_tables_of_another_database(request, db, cli, page, eventually):
    crm = Database(db.server, "crm", cli)
    for database in db, crm:
        database.sql(f"{TABLES} INSERT INTO users VALUES (1, '{database.name}')")
    node = Rig(request).node()
    node.run("mirror", "env:PG_URL", env={"PG_URL": crm.url})
    eventually(lambda: "crm" in node.run("read", "crm.users", code=None).stdout)
    node.run("pipeline", "drop", "crm")

    open_form(page, node)
    page.get_by_label("Secret reference").fill(f"file:{cli.write('store.url', db.url)}")
    page.get_by_label("Name", exact=True).fill("crm")
    press(page, "Check")
    check(page, "other-origin", "not ready", "it has the rows of another database")
    page.get_by_label("Replace tables").check()
    press(page, "Check")
    expect(page.get_by_role("button", name="Start mirror")).to_be_enabled()


def test_the_check_tries_the_columns_of_each_table(request, db, page):
    db.sql("""CREATE TABLE users (id int PRIMARY KEY, email int);
        CREATE TABLE prices (id int PRIMARY KEY, valid_to date);
        CREATE TABLE cased (id int PRIMARY KEY, "A" int, a int)""")
    open_form(page, Rig(request).node(env={"KEY": "planted-secret-of-the-masks"}))
    mask_emails(page, "env:KEY")
    page.get_by_label("History of public.prices").check()
    press(page, "Check")
    check(page, "preflight-columns", "not ready", "expected type string", "name of a history column", "only in case")
