"""Pages stay current while they are in use, and show what the command line shows."""

import re
import signal

import pytest
from console_browser import check, follow, press, run, sign_in, table_row
from operations_rig import EVENT, TOKENS, Rig, kill, spec, start_pipeline
from playwright.sync_api import expect

INVALID = EVENT | {"id": None}


@pytest.fixture
def rig(request):
    return Rig(request)


def test_an_update_keeps_the_focus_the_selection_and_the_scrolling(rig, page):
    node = rig.node()
    for name in "a", "b":
        node.create(spec(name))
    page.set_viewport_size({"width": 800, "height": 600})
    page.goto(node.http)
    link, scroller = table_row(page, "b").get_by_role("link"), page.locator(".scroll").first
    link.focus()
    page.locator("h1").evaluate("title => getSelection().selectAllChildren(title)")
    position = scroller.evaluate("list => (list.scrollLeft = 60, list.scrollLeft)")

    node.apply("b", [EVENT])
    expect(table_row(page, "b").locator("td").last).to_have_text("1")
    assert (position, scroller.evaluate("list => list.scrollLeft")) == (60, 60)

    # The failed table moves to the top of the list.
    node.fails("apply", "b", node.write("bad.jsonl", [INVALID]))
    expect(page.locator("tbody tr").first).to_contain_text(re.compile("^bfailed"))
    expect(link).to_be_focused()
    assert page.evaluate("getSelection().toString()") == "Tables"


def test_tabs_follow_their_table_and_recover_from_a_failed_request(rig, page):
    node = rig.node()
    node.create(spec("t", on_invalid="quarantine"))
    page.route("**/api/rejects*", lambda route: route.abort(), times=1)
    page.goto(f"{node.http}/#/tables/t/rejects")
    check(page, "rejects-none", "No events are quarantined")
    node.apply("t", [EVENT, INVALID])
    check(page, "rejects-later", "NULL_KEY")

    page.get_by_role("link", name="History").press("Enter")
    expect(page.locator("tbody tr")).to_have_count(2)
    expect(page.get_by_role("link", name="History")).to_be_focused()
    node.run("sql", "ALTER TABLE t ADD COLUMNS (added INT)")
    expect(page.locator("tbody tr")).to_have_count(3)
    follow(page, "Schema")
    node.run("sql", "ALTER TABLE t RENAME COLUMN added TO renamed")
    check(page, "schema-later", "renamed")


def test_a_page_says_since_when_it_is_old_and_forgets_what_was_dropped(rig, cli, page):
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    node = rig.node(sources={"directories": [landing]})
    start_pipeline(node, landing)
    page.goto(f"{node.http}/#/pipelines/landing")
    check(page, "events", f"started on node {node.endpoint}")

    page.route("**/api/session*", lambda route: route.abort())
    check(page, "outdated", "This page has not been updated since", "The node is unreachable")
    expect(page.get_by_role("button", name="Pause")).to_be_disabled()
    page.unroute("**/api/session*")
    expect(page.get_by_role("button", name="Pause")).to_be_enabled()
    node.process.send_signal(signal.SIGSTOP)
    expect(page.get_by_role("button", name="Pause")).to_be_disabled()
    node.process.send_signal(signal.SIGCONT)
    expect(page.get_by_role("button", name="Pause")).to_be_enabled()

    # The focus stays where the button was.
    page.get_by_role("button", name="Pause").press("Enter")
    expect(page.get_by_role("button", name="Resume").first).to_be_visible()
    expect(page.locator("h1 .buttons")).to_be_focused()

    node.run("pipeline", "drop", "landing")
    check(page, "dropped", "pipeline landing: does not exist")
    expect(page.locator("main button")).to_have_count(0)
    page.goto(f"{node.http}/#/tables/100%")
    check(page, "no-table", "100%")


def test_the_sql_page_prints_like_the_command_line_and_keeps_its_query(rig, page):
    node = rig.node()
    values = "SELECT array('a, b', 'c') a, array('') b, array(cast(null AS string)) c, X'00ff' d, map('k', 1.50) e"
    page.goto(f"{node.http}/#/sql")
    run(page, f"DECLARE n = 7; SELECT n; {values}")
    printed = re.split(" {2,}", node.run("sql", values, "-o", "table").stdout.splitlines()[-1])
    expect(page.locator("tbody td")).to_have_text(["7", *printed])
    assert printed[:3] == ['["a, b","c"]', '[""]', "[null]"]

    run(page, "SELECT id FROM t WHER id = 1")
    check(page, "syntax-error", "syntax error near WHER id")
    page.reload()
    expect(page.get_by_label("Query")).to_have_value("SELECT id FROM t WHER id = 1")


def test_rejects_are_counted_and_listed_latest_first(rig, page):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.t", on_invalid="quarantine"))
    node.create(spec("shop.busy"))
    node.apply("shop.t", [*(EVENT | {"id": key} for key in range(9000)), *(INVALID | {"seq": n} for n in range(600))])
    node.apply("shop.t", [EVENT, INVALID | {"note": "the latest"}])
    node.run("sql", ";".join(f"INSERT INTO shop.busy VALUES ({key}, 1, '')" for key in range(66)))
    page.goto(node.http)
    sign_in(page, TOKENS["operator"])
    expect(table_row(page, "shop.t").locator("td").nth(9)).to_have_text("601")
    expect(page.locator("a[href$='/rejects']")).to_have_count(0)

    press(page, "Sign out")
    sign_in(page, TOKENS["reader"])
    follow(page, "Show the rejects")
    check(page, "many-rejects", "the latest 500 of 601", "expire", "tidegate rejects replay shop.t")
    expect(page.locator(".reject").first).to_contain_text("the latest")

    # The replay quarantines the same events again.
    node.run("rejects", "replay", "shop.t", code=None)
    page.goto(node.http)
    expect(table_row(page, "shop.t").locator("td").nth(9)).to_have_text(str(len(node.json("rejects", "shop.t"))))


def test_a_reader_sees_columns_and_views_as_sql_does(rig, page):
    node = rig.node(auth=rig.auth)
    node.run("sql", "CREATE TABLE shop.t (id BIGINT, email STRING NOT NULL)")
    node.run("sql", "CREATE VIEW shop.v AS SELECT id FROM shop.t; CREATE VIEW hr.pay AS SELECT 1 AS n")
    page.goto(f"{node.http}/#/tables/shop.t")
    sign_in(page, TOKENS["reader"])
    expect(page.locator("tbody tr")).to_have_text(["idbigintyes", "emailstringno"])
    follow(page, "Tables")
    expect(page.locator("tbody a")).to_have_text(["t", "v"])
    follow(page, "shop.v")
    check(page, "logical-view", "SELECT id FROM shop.t")


def test_an_outdated_view_and_a_failed_batch_outlast_a_restart(rig, page, eventually):
    node = rig.node()
    node.create(spec("t"))
    node.run("sql", "CREATE MATERIALIZED VIEW v TRIGGER ON UPDATE AS SELECT * FROM t")
    node.run("sql", "ALTER TABLE t ADD COLUMNS (n INT)")
    node.apply("t", [EVENT])
    node.fails("apply", "t", node.write("bad.jsonl", [INVALID]))
    eventually(lambda: node.json("table", "describe", "v")["warnings"])
    kill(node)

    node = rig.node(node.port)
    page.goto(node.http)
    check(page, "after-restart", "the query of v has new columns", "The last batch failed: error[NULL_KEY]")
    node.apply("t", [EVENT | {"id": 2}])
    expect(table_row(page, "t").locator(".badge")).to_have_text("active")


def test_a_stopped_table_is_continued_after_a_confirmation(rig, cli, page):
    landing = cli.write("landing/items/1.csv", "id,seq,note\n1,1,\\N\n").parents[1]
    node = rig.node(sources={"directories": [landing]})
    start_pipeline(node, landing)
    questions = []
    page.on("dialog", lambda dialog: questions.append(dialog.message) or dialog.accept())
    page.goto(node.http)
    check(page, "stopped-table", "TABLE_WOULD_DIFFER")
    press(page, "Accept and continue")
    expect(table_row(page, "landed.items").locator(".badge")).to_have_text("warned")
    assert "Its rows can then differ from their source" in questions[0]
    assert len(node.rows("landed.items")) == 1


def test_an_accepted_stop_of_a_submitted_batch_is_shown_as_accepted(rig, cli, page):
    node = rig.node()
    node.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    file = cli.write("1.csv", "id,seq,note\n1,1,\\N\n")
    node.fails("apply", "t", file)
    page.on("dialog", lambda dialog: dialog.accept())
    page.goto(node.http)
    press(page, "Accept and continue")
    expect(table_row(page, "t").locator(".badge")).to_have_text("accepted")
    page.reload()
    check(page, "accepted-stop", "NULL_AS_TEXT is accepted; submit the batch again")
    expect(page.get_by_role("button", name="Accept and continue")).to_have_count(0)


def test_compute_nodes_their_statements_and_their_loss_are_shown(rig, page, eventually):
    port = rig.free_port()
    shared = {"lake": rig.directory / "lake", "cluster": {"peers": [f"http://127.0.0.1:{port}"]}}
    meta = rig.node(port, roles=["meta", "coordinator"], **shared)
    compute = rig.node(roles=["coordinator", "worker"], **shared)
    page.goto(f"{meta.http}/#/nodes")
    expect(page.locator("tbody tr", has_text=compute.endpoint).locator(".badge")).to_have_text(["live", "compute"])
    expect(page.locator("h1 .badge")).to_have_text("ready")

    page.on("dialog", lambda dialog: dialog.accept())
    follow(page, "SQL")
    run(page, "SELECT count(*) FROM range(1000000000000) WHERE hash(id) = 1")
    follow(page, "Jobs")
    check(page, "statement", "statement", "running")
    press(page, "Cancel")
    expect(page.locator("tbody .badge")).to_have_text("cancelled")

    kill(compute)
    follow(page, "Nodes")
    check(page, "no-workers", "no worker is live", "restart the workers", f"{compute.endpoint} is dead")
    expect(page.locator("h1 .badge")).to_have_text("degraded")
    assert [warning["code"] for warning in meta.json("cluster", "status")["warnings"]][0] == "NO_WORKER"


@pytest.mark.parametrize("width", [390, 800, 1280])
def test_no_page_is_wider_than_its_window(rig, cli, page, width):
    long = "orders_of_the_northern_region_with_a_long_name_" + "x" * 40
    landing = cli.write(f"landing/{long}/1.jsonl", [INVALID]).parents[1]
    node = rig.node(sources={"directories": [landing]})
    start_pipeline(node, landing)
    node.create(spec(f"shop.{long}", on_invalid="quarantine"))
    node.apply(f"shop.{long}", [EVENT, INVALID])
    node.run("sql", f"CREATE MATERIALIZED VIEW shop.v_{long} AS SELECT * FROM shop.{long}")
    node.run("optimize", f"shop.{long}")
    page.set_viewport_size({"width": width, "height": 800})

    tabs = [f"tables/shop.{long}/{tab}" for tab in ("schema", "rows", "history", "changes", "rejects", "jobs")]
    for path in "tables", *tabs, f"tables/shop.v_{long}", "pipelines", "pipelines/landing", "jobs", "nodes", "mirror":
        page.goto("about:blank")
        page.goto(f"{node.http}/#/{path}")
        expect(page.locator("h1")).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth") <= width, path
