import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

# Superset's telemetry is an image in its pages, which this policy keeps the browser from requesting.
CONFIG = """
SECRET_KEY = "only-for-this-test"
WTF_CSRF_ENABLED = False
TALISMAN_CONFIG = {
    "content_security_policy": {"default-src": ["'self'", "'unsafe-inline'", "'unsafe-eval'", "data:", "blob:"]},
    "force_https": False,
    "session_cookie_secure": False,
}
"""
SCRIPT = r"""
CREATE TABLE shop.orders (id INT PRIMARY KEY, region STRING, total DECIMAL(8, 2), placed TIMESTAMP, tags ARRAY<INT>);
INSERT INTO shop.orders VALUES (1, 'north', 10, '2025-01-05', array(1)), (2, 'north', 5.5, '2025-01-20', NULL),
    (3, 'it\'s \\ south', 7, '2025-02-01', NULL), (4, 'west', 1, '2025-02-01', NULL),
    (5, 'north', 9, '2024-01-01', NULL);
CREATE VIEW shop.sales AS SELECT region AS `Sales Region`, total, placed, tags FROM shop.orders"""
SOUTH = "it's \\ south"


@pytest.fixture
def superset(cli, free_port, eventually):
    port, log = free_port(), cli.cwd / "superset.log"
    env = {"SUPERSET_HOME": cli.cwd, "SUPERSET_CONFIG_PATH": cli.write("config.py", CONFIG), "SCARF_ANALYTICS": "false"}
    command = [sys.executable, Path(__file__).with_name("superset_server.py"), str(port)]
    with log.open("w") as file, subprocess.Popen(command, env=os.environ | env, stdout=file, stderr=file) as process:
        try:
            eventually(lambda: process.poll() is not None or "Running on http" in log.read_text(), seconds=500)
            assert process.poll() is None, log.read_text()[-4000:]
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.fixture
def page(superset):
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        flags += ["--disable-background-networking", "--disable-component-update"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        context = browser.new_context(base_url=superset, locale="en-US")
        context.set_default_timeout(120_000)
        context.request.post("/login/", form={"username": "admin", "password": "admin"})
        yield context.new_page()


@pytest.mark.timeout(900)
def test_superset_draws_a_chart_from_a_view(serve, page, tmp_path):
    def api(path, **body):
        response = page.request.fetch(f"/api/v1/{path}", method="POST" if body else "GET", data=body or None)
        assert response.ok, response.text()
        return response.json()

    node = serve()
    node.run("sql", SCRIPT)
    database = api("database/", database_name="lake", sqlalchemy_uri=f"tidegate://127.0.0.1:{node.port}")["id"]
    assert sorted(api(f"database/{database}/schemas/")["result"]) == ["default", "shop"]
    tables = api(f"database/{database}/tables/?q=(schema_name:shop)")["result"]
    assert {table["value"]: table["type"] for table in tables} == {"orders": "table", "sales": "view"}
    preview = api(f"database/{database}/table_metadata/?name=sales&schema=shop")["selectStar"]
    assert len(api("sqllab/execute/", database_id=database, sql=preview)["data"]) == 5
    query = "SELECT `Sales Region` AS r FROM sales WHERE total = 7"
    assert api("sqllab/execute/", database_id=database, schema="shop", sql=query)["data"] == [{"r": SOUTH}]

    dataset = api("dataset/", database=database, schema="shop", table_name="sales")["id"]
    filters = [("Sales Region", "IN", ["north", SOUTH]), ("placed", "TEMPORAL_RANGE", "2025-01-01 : 2026-01-01")]
    form = {
        "viz_type": "echarts_timeseries_bar",
        "datasource": f"{dataset}__table",
        "x_axis": "placed",
        "time_grain_sqla": "P1M",
        "groupby": ["Sales Region"],
        "metrics": [{"expressionType": "SQL", "sqlExpression": "SUM(total)", "label": "SUM(total)"}],
        "limit": 10,
        "adhoc_filters": [
            dict(expressionType="SIMPLE", clause="WHERE", subject=column, operator=operator, comparator=value)
            for column, operator, value in filters
        ],
    }
    source = {"datasource_id": dataset, "datasource_type": "table"}
    chart = api("chart/", slice_name="Sales", viz_type=form["viz_type"], params=json.dumps(form), **source)["id"]
    with page.expect_response(lambda response: "/chart/data" in response.url) as answer:
        page.goto(f"/explore/?slice_id={chart}&standalone=1")
    assert answer.value.ok, answer.value.text()
    months = answer.value.json()["result"][0]["data"]
    assert [(month["north"], month[SOUTH], len(month)) for month in months] == [(15.5, None, 3), (None, 7, 3)]
    page.locator(".echarts_timeseries_bar canvas").screenshot(path=tmp_path / "chart.png")
