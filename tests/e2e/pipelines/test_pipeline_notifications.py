"""`notify` in a pipeline that reads files."""

import json

import pytest
from support.webhook_receiver import TOKEN, receiving

FILE = """
name: landing
source: {path: in, settle: 0s}
defaults: {keys: [id], sequence_by: v, schema: [{name: id, type: bigint}, {name: v, type: bigint}]}
tables: [{match: '*'}]
notify: {url: 'env:HOOK'}
"""
ONCE = ["pipeline", "run", "-f", "landing.yaml", "--once"]


@pytest.fixture
def hook(cli):
    with receiving() as receiver:
        cli.env["HOOK"] = receiver.url
        cli.write("landing.yaml", FILE)
        yield receiver


@pytest.mark.core
def test_single_runs_report_failures_once_in_one_message_and_then_the_recovery(cli, hook):
    for table in "ab":
        cli.write(f"in/{table}/1.jsonl", [{"id": 1, "v": "confidential"}])
    for _ in range(2):
        assert cli.run(*ONCE, code=None).returncode != 0
    assert hook.requests == 1
    assert hook.alerts("raised") == [("table_failed", "a"), ("table_failed", "b")]
    assert "table a: failed with INVALID_VALUE" in hook.messages[0]["text"]
    for table in "ab":
        cli.write(f"in/{table}/1.jsonl", [{"id": 1, "v": 1}])
    cli.run(*ONCE)
    assert hook.alerts("resolved") == hook.alerts("raised")
    assert "confidential" not in json.dumps(hook.messages)


def test_the_error_that_ends_a_run_is_reported_once_the_webhook_accepts_it(cli, hook, free_port):
    cli.env["HOOK"] = f"http://127.0.0.1:{free_port()}/{TOKEN}"
    refused = cli.run(*ONCE, code=None).stderr
    assert "failed to post to the webhook" in refused and TOKEN not in refused
    cli.env["HOOK"] = hook.url
    hook.status = 307
    assert "the webhook returned 307" in cli.run(*ONCE, code=None).stderr
    assert hook.requests == 1
    hook.status = 200
    cli.run(*ONCE, code=None)
    assert hook.alerts("raised") == [("pipeline_failed", None)]


def test_the_url_must_be_a_reference_and_a_missing_one_stops_no_batch(cli, hook):
    cli.write("in/a/1.jsonl", [{"id": 1, "v": 1}])
    del cli.env["HOOK"]
    assert "notify: secret env:HOOK is empty or not set" in cli.run(*ONCE).stderr
    assert cli.rows("a") == [{"id": 1, "v": 1}]
    cli.write("landing.yaml", FILE.replace("env:HOOK", hook.url))
    error = cli.run(*ONCE, code=2).stderr
    assert "env:NAME" in error and TOKEN not in error


def warning_codes(cli):
    return [warning["code"] for warning in cli.json("pipeline", "status", "landing")["warnings"]]


def test_the_last_alert_is_retried_and_its_failure_stays_in_the_status(cli, hook):
    hook.status, hook.retry_after = 429, 600
    cli.run(*ONCE, code=None)
    assert warning_codes(cli) == ["NOTIFY_FAILED"]
    hook.next_statuses, hook.status, hook.retry_after = [503], 200, 0
    cli.run(*ONCE, code=None)
    assert hook.alerts("raised") == [("pipeline_failed", None)]
    assert warning_codes(cli) == []


def test_a_node_sends_a_test_alert_and_shows_failed_deliveries(cli, hook, serve, eventually):
    cli.write("in/a/1.jsonl", [{"id": 1, "v": "invalid"}])
    cli.write("landing.yaml", FILE.replace("path: in", f"path: '{cli.cwd}/in'"))
    cli.write("node.yaml", "sources: {directories: [in]}")
    node = serve("--config", "node.yaml")
    node.env.pop("HOOK", None)
    node.run("pipeline", "test-alert", "-f", "landing.yaml")
    assert "Test" in hook.messages[0]["text"] and hook.alerts("raised") == []
    hook.status = 404
    assert "404" in node.run("pipeline", "test-alert", "-f", "landing.yaml", code=None).stderr
    assert hook.requests == 2
    node.run("pipeline", "create", "-f", "landing.yaml")
    eventually(lambda: warning_codes(node) == ["NOTIFY_FAILED"])
    node.run("pipeline", "pause", "landing")
    hook.status = 200
    eventually(lambda: warning_codes(node) == [])
    node.run("pipeline", "test-alert", "landing")


def has_adaptive_card(message):
    cards = [card for card in message.get("attachments", []) if card["content"]["type"] == "AdaptiveCard"]
    return [card["contentType"] for card in cards] == ["application/vnd.microsoft.card.adaptive"]


# What each service documents as the body of a request.
SERVICES = {
    "teams": has_adaptive_card,
    "google_chat": lambda message: set(message) == {"text"},
    "discord": lambda message: 0 < len(message.get("content", "")) <= 2000,
}


@pytest.mark.parametrize("service", SERVICES)
def test_a_test_alert_fails_until_the_format_is_that_of_the_service(cli, hook, service):
    hook.accepts = SERVICES[service]
    rejected = cli.run("pipeline", "test-alert", "-f", "landing.yaml", code=None)
    assert rejected.returncode != 0 and "notify.format" in rejected.stderr and TOKEN not in rejected.stderr
    cli.write("landing.yaml", FILE.replace("notify: {", f"notify: {{format: {service}, "))
    cli.run("pipeline", "test-alert", "-f", "landing.yaml")
    assert "Tidegate pipeline landing" in json.dumps(hook.messages)


@pytest.mark.core
def test_single_runs_report_a_view_that_cannot_be_created_or_refreshed(cli, hook):
    def run(value, fails):
        cli.write("landing.yaml", FILE + f"views: [{{name: gold, query: 'SELECT {value} AS n FROM a'}}]")
        assert (cli.run(*ONCE, code=None).returncode != 0) == fails

    cli.write("in/a/1.jsonl", [{"id": 1, "v": 1}])
    run("missing", fails=True)
    run("id / v", fails=False)
    assert hook.alerts("raised") == hook.alerts("resolved") == [("view_not_created", None)]
    cli.write("in/a/2.jsonl", [{"id": 2, "v": 0}])
    run("id / v", fails=True)
    assert hook.alerts("raised")[-1] == ("view_failed", "gold")
    assert cli.json("pipeline", "status", "landing")["views"][0]["state"] == "failed"
    run("try_divide(id, v)", fails=False)
    assert hook.alerts("raised") == hook.alerts("resolved")
    assert cli.json("pipeline", "events", "landing")[-1]["message"] == "view gold: recovered"
