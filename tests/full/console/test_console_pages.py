"""The console in a real browser."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from operations_rig import EVENT, TOKENS, Rig, kill, spec, start_pipeline
from playwright.sync_api import expect, sync_playwright

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"
LONG = 9007199254740993
expect.set_options(timeout=60_000)


@pytest.fixture
def page():
    """Fails the test on a script error, a dialog, or a request that leaves the machine."""
    problems, requests = [], []
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        page = browser.new_page(viewport={"width": 1360, "height": 820})
        page.on("pageerror", lambda error: problems.append(error))
        page.on("dialog", lambda dialog: problems.append(dialog.message))
        page.on("console", lambda message: "Content Security" in message.text and problems.append(message.text))
        page.on("request", lambda request: requests.append(request.url))
        yield page
        browser.close()
    assert problems == []
    assert [url for url in requests if not url.startswith("http://127.0.0.1:") or "planted" in url] == []


def check(page, name, *texts):
    for text in texts:
        expect(page.locator("main")).to_contain_text(text)
    assert page.locator("main img, main b").count() == 0
    assert not re.search(r"planted-secret|undefined|NaN|\[object", page.content())
    page.screenshot(path=Path(os.environ["TIDEGATE_TEST_TOOLS"]) / "screenshots" / f"{name}.png")


def follow(page, name):
    page.get_by_role("link", name=name, exact=True).click()


def sign_in(page, token):
    page.get_by_label("Access token").fill(token)
    page.get_by_role("button", name="Sign in").click()


def run(page, sql):
    page.get_by_label("Query").fill(sql)
    page.get_by_role("button", name="Run").click()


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
    check(page, "tables", "shop.orders", "Throughput", "Freshness")
    follow(page, "shop.orders")
    check(page, "schema", "3 columns", "note")
    for tab, text in [("History", "Operation"), ("Changes", str(LONG)), ("Rejects", "NULL_KEY")]:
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
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.get_by_role("link", name="Nodes")).to_be_hidden()
    kill(node)
    check(page, "unreachable", "The node is unreachable")


def test_the_demo_is_live(cli, page, free_port, eventually):
    address, log = f"127.0.0.1:{free_port()}", cli.cwd / "demo.log"
    command = [cli.binary, "demo", "--serve", "--http", address]
    with log.open("w") as output, subprocess.Popen(command, env=cli.env, stderr=output) as process:
        try:
            eventually(lambda: address in log.read_text())
            page.goto(f"http://{address}")
            version = page.locator("tr", has_text="shop.orders").locator("td").last
            eventually(lambda: int(version.inner_text()) > 60, seconds=200)
            check(page, "demo", "shop.customers")
            page.emulate_media(color_scheme="dark")
            follow(page, "shop.orders")
            follow(page, "Changes")
            check(page, "demo-dark", "update_postimage")
        finally:
            process.terminate()
    assert process.returncode == 0
