"""The fixtures and steps of the console's browser tests."""

import os
import re
import shutil
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright
from postgres_server import Database, Server

WINDOW = {"width": 1280, "height": 820}
expect.set_options(timeout=60_000)


@pytest.fixture
def page():
    """Fails the test on a script error, an alert, or a request that leaves the machine."""
    problems, requests = [], []
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        flags += ["--disable-background-networking", "--disable-component-update"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        page = browser.new_page(viewport=WINDOW, permissions=["clipboard-read", "clipboard-write"])
        page.on("pageerror", lambda error: problems.append(error))
        page.on("dialog", lambda dialog: dialog.type != "confirm" and problems.append(dialog.message))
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
    assert not re.search(r"planted-secret|sesame|undefined|NaN|\[object", page.content())
    # A taller window shows the whole page, and keeps the sidebar at full height.
    page.set_viewport_size(WINDOW | {"height": page.evaluate("document.documentElement.scrollHeight")})
    page.screenshot(path=Path(os.environ["TIDEGATE_TEST_TOOLS"]) / "screenshots" / f"{name}.png")
    page.set_viewport_size(WINDOW)


def follow(page, name):
    page.get_by_role("link", name=name, exact=True).first.click()


def table_row(page, name):
    """The list of tables shows a name below its schema. The link's label has the full name."""
    return page.locator("tbody tr", has=page.get_by_role("link", name=name, exact=True)).first


def sign_in(page, token):
    page.get_by_label("Access token").fill(token)
    page.get_by_role("button", name="Sign in").click()


def run(page, sql):
    page.get_by_label("Query").fill(sql)
    page.get_by_role("button", name="Run").click()


def press(page, name):
    page.get_by_role("button", name=name, exact=True).first.click()


@pytest.fixture
def db(cli, tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("postgres"))
    yield Database(server, "store", cli)
    server.close()


def source_row(page, table):
    rows = page.locator("section", has=page.get_by_role("heading", name="Source tables")).locator("tbody tr")
    return rows.filter(has=page.get_by_role("cell", name=table, exact=True))


def expect_state(page, table, state):
    expect(source_row(page, table).locator(".badge")).to_have_text(state)
