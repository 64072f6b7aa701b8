"""What the console learns about stuck tables, and the changes that it can make."""

import csv
import io
import json
import subprocess
from urllib.parse import urlencode

import pytest
import tidegate
from operations_rig import EVENT, TOKENS, Rig, held_downloads, kill, spec, start_pipeline
from pyarrow import parquet


@pytest.fixture
def rig(request):
    return Rig(request)


def get(rig, node, path, caller="admin"):
    code, text = rig.fetch(node, f"/api/{path}", TOKENS[caller])
    assert code == 200, text
    return json.loads(text)


def states(rig, node, caller="admin"):
    return {table["name"]: table["condition"] for table in get(rig, node, "tables", caller)["tables"]}


@pytest.mark.core
def test_a_stuck_table_shows_everywhere_and_an_operator_can_act(rig, cli, eventually):
    landing = cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    cli.write("landing/orders/1.jsonl", [EVENT])
    node = rig.node(auth=rig.auth, sources={"directories": [landing]})
    rules = [{"match": "items", "name": "hr.items"}, {"match": "orders", "name": "shop.orders"}]
    start_pipeline(node, landing, tables=[*rules, {"match": "typo", "name": "shop.typo"}])
    eventually(lambda: states(rig, node) == {"hr.items": "active", "shop.orders": "active"})

    bad = cli.write("bad.jsonl", [EVENT | {"id": None}]).rename(landing / "orders/2.jsonl")
    eventually(lambda: states(rig, node) == {"hr.items": "active", "shop.orders": "failing"})
    [problem] = get(rig, node, "table?table=shop.orders", "reader")["table"]["problems"]
    assert (problem["pipeline"], problem["since_ms"] > 0) == ("landing", True)
    assert "NULL_KEY" in problem["message"] and problem["hint"] in node.run("pipeline", "status", "landing").stdout
    for caller, has_page in [("reader", True), ("monitor", False)]:
        listed = {"name": "shop.orders", "has_page": has_page, "can_read": has_page, "problems": [problem]}
        assert get(rig, node, "attention", caller)["tables"] == [listed]
    assert [get(rig, node, "attention", "outsider")[part] for part in ("tables", "pipelines")] == [[], []]
    [pipeline] = get(rig, node, "pipelines", "monitor")
    assert [table["problems"] for table in pipeline["tables"]] == [[], [problem]]

    node_id = node.json("cluster", "status")["node_id"]
    assert (pipeline["owner"], node.json("pipeline", "list")[0]["owner"]) == (str(node_id), node_id)
    assert node.endpoint in node.run("pipeline", "list", "-o", "table").stdout
    assert next(csv.DictReader(io.StringIO(node.run("pipeline", "list", "-o", "csv").stdout)))["owner"] == str(node_id)
    written = subprocess.check_output([node.binary, "pipeline", "list", "-o", "parquet"], env=node.env)
    assert parquet.read_table(io.BytesIO(written))["owner"].to_pylist() == [node_id]

    def operate(path, **body):
        return rig.fetch(node, f"/api/pipeline/{path}", TOKENS["operator"], body)[0]

    assert operate("pause?pipeline=landing") == 200
    assert states(rig, node) == {"hr.items": "paused", "shop.orders": "failing"}
    bad.unlink()
    assert operate("resume?pipeline=landing") == 200
    eventually(lambda: set(states(rig, node).values()) == {"active"})
    eventually(lambda: [own["code"] for own in get(rig, node, "attention")["pipelines"]] == ["UNMATCHED_RULE"])
    assert operate("acknowledge?pipeline=landing", codes=["UNMATCHED_RULE"]) == 200
    assert node.json("pipeline", "status", "landing")["warnings"] == []
    assert operate("pause?pipeline=absent") == 404

    events = get(rig, node, "pipeline?pipeline=landing", "monitor")["events"]
    assert ("paused", "token:operator") in [(event["kind"], event["by"]) for event in events]
    eventually(lambda: get(rig, node, "table?table=shop.orders")["feeds"][0]["lag"])
    finished = [record for record in rig.audit() if record["principal"] == "token:operator" and "detail" in record]
    assert [(record["operation"], record["object"], record["detail"]) for record in finished] == [
        ("/api/pipeline/pause", "landing", "Ok"),
        ("/api/pipeline/resume", "landing", "Ok"),
        ("/api/pipeline/acknowledge", "landing", "Ok"),
        ("/api/pipeline/pause", "absent", "NotFound"),
    ]


def test_a_warned_table_is_acknowledged_only_from_the_consoles_origin(rig):
    node = rig.node()
    rule = 'note is "a\\b"'
    node.create(spec("orders", on_invalid="fail", expectations=[{"name": rule, "expect": "note = 'a'"}]))
    node.fails("apply", "orders", node.write("bad.jsonl", [EVENT | {"id": None}]))
    assert states(rig, node) == {"orders": "failing"}
    node.apply("orders", [EVENT | {"note": "a"}, EVENT | {"note": "b"}])
    node.apply("orders", [EVENT | {"id": 2, "note": "a"}])
    assert states(rig, node) == {"orders": "warned"}
    counted = {"batches": 2, "rules": {rule: {"passed": 2, "failed": 1}}}
    assert get(rig, node, "table?table=orders")["expectations"] == counted
    series = 'tidegate_expectation_rows_total{table="orders",rule="note is \\"a\\\\b\\"",outcome="%s"}'
    assert [rig.metrics(node)[series % outcome] for outcome in ("passed", "failed")] == [2, 1]

    def post(path, headers):
        return rig.fetch(node, f"/api/{path}?table=orders&pipeline=p&job=j", None, {"codes": []}, headers)[0]

    for path in ("table/acknowledge", "pipeline/acknowledge", "pipeline/pause", "pipeline/resume", "job/cancel"):
        for headers in [
            {"content-type": "text/plain"},
            {"content-type": "application/x-www-form-urlencoded"},
            {"origin": "http://127.0.0.1:1"},
            {"origin": "null"},
            {"sec-fetch-site": "cross-site"},
        ]:
            assert post(path, headers) == 403, (path, headers)
    assert rig.fetch(node, "/api/table/acknowledge?table=orders")[0] == 405
    assert states(rig, node) == {"orders": "warned"}
    assert post("table/acknowledge", {"origin": node.http, "sec-fetch-site": "same-origin"}) == 200
    assert states(rig, node) == {"orders": "active"}


def test_a_stop_is_accepted_only_on_request_and_then_shown_as_accepted(rig):
    node = rig.node()
    node.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    node.fails("apply", "t", node.write("1.csv", "id,seq,note\n1,1,\\N\n"))
    for accepts, state, action in [(False, "failing", "acknowledge"), (True, "accepted", "retry")]:
        body = {"codes": ["NULL_AS_TEXT"], "accepts": accepts}
        assert rig.fetch(node, "/api/table/acknowledge?table=t", None, body)[0] == 200
        [problem] = get(rig, node, "attention")["tables"][0]["problems"]
        [stop] = node.json("table", "describe", "t")["stops"]
        assert (problem["state"], problem["remedy"]["action"]) == (state, action)
        assert (problem["hint"], problem["remedy"]) == (stop["hint"], stop["remedy"])


def test_jobs_are_listed_by_role_and_an_operator_cancels_one(rig, aws, s3, eventually):
    s3.put_object(Key="held.jsonl", Body=json.dumps(EVENT))
    bad = rig.cli.write("in/bad.jsonl", [EVENT | {"id": None}])
    node = rig.node(auth=rig.auth, sources={"directories": [bad.parent], "prefixes": ["s3://landing/"]})
    for table in ("shop.orders", "hr.items"):
        node.create(spec(table, on_invalid="fail"))

    def cancel(job_id, caller):
        code, text = rig.fetch(node, f"/api/job/cancel?{urlencode({'job': job_id})}", TOKENS[caller], {})
        return code, json.loads(text)

    with tidegate.connect(node.endpoint, token=TOKENS["admin"]) as lake, held_downloads(aws):
        held = lake.submit("shop.orders", "s3://landing/held.jsonl", "held").job_id
        lake.start_verify("shop.orders", job_id="a&b/c").wait()
        with pytest.raises(tidegate.TidegateError, match="NULL_KEY"):
            lake.apply("hr.items", bad.as_uri())
        eventually(lambda: get(rig, node, "jobs")["jobs"][0]["progress"])

        running, failed, verified = get(rig, node, "jobs", "operator")["jobs"]
        expected = {"job_id": held, "table": "shop.orders", "kind": "batch", "state": "running", "batch_id": "held"}
        expected |= {"node_id": str(lake.cluster_status().node_id), "takeovers": 0, "finished_ms": None, "error": None}
        assert running.items() >= (expected | {"can_cancel": True}).items()
        counts = {"events_read", "bytes_read", "bytes_total", "buckets_merged", "buckets_total"}
        assert running["progress"].keys() == {"phase", *counts}
        assert (failed["state"], failed["error"]["code"], failed["progress"]) == ("failed", "NULL_KEY", None)
        assert (verified["kind"], verified["state"], verified["batch_id"]) == ("verify", "succeeded", None)
        assert running["submitted_ms"] <= verified["submitted_ms"] <= verified["finished_ms"]

        assert [job["job_id"] for job in get(rig, node, "jobs?table=hr.items")["jobs"]] == [failed["job_id"]]
        visible = [(job["job_id"], job["can_cancel"]) for job in get(rig, node, "jobs", "reader")["jobs"]]
        assert visible == [(held, False), ("a&b/c", False)]
        assert get(rig, node, "jobs?table=hr.items", "reader")["jobs"] == []
        assert [cancel(held, caller)[0] for caller in ("reader", "monitor")] == [403, 403]
        assert cancel("absent", "operator")[0] == 404
        assert cancel("a&b/c", "operator")[1]["state"] == "succeeded"
        assert cancel(held, "operator")[1]["state"] == lake.job(held).state == "cancelled"


@pytest.mark.core
def test_rejects_and_a_failed_upload_are_reported_after_a_restart(rig):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.orders", on_invalid="quarantine"))
    for seq in 1, 2:
        node.apply("shop.orders", [EVENT, EVENT | {"id": None, "seq": seq}])
    node.create(spec("shop.items"))
    node.fails("apply", "shop.items", node.write("bad.jsonl", [EVENT | {"id": None}]))
    node.run("sql", "CREATE VIEW shop.v AS SELECT 1 AS n")
    kill(node)

    node = rig.node(node.port, auth=rig.auth)
    rig.eventually(lambda: rig.is_ready(node))
    tables = get(rig, node, "tables", "reader")["tables"]
    expected = {"_views.shop.v": ("active", 0), "shop.items": ("failing", 0), "shop.orders": ("warned", 2)}
    assert {table["name"]: (table["condition"], table["rejects"]) for table in tables} == expected
    assert [row[1] for row in get(rig, node, "rejects?table=shop.orders", "reader")["rows"]] == ["2", "1"]


@pytest.mark.core
def test_a_reader_sees_sample_rows(rig):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.orders"))
    node.apply("shop.orders", [EVENT | {"id": 2**53 + 1, "note": None}])
    node.apply("shop.orders", [EVENT | {"id": key} for key in range(150)])
    sample = get(rig, node, "rows?table=shop.orders", "reader")
    assert ([column["name"] for column in sample["columns"]], len(sample["rows"])) == (list(EVENT), 100)
    assert get(rig, node, "rows?table=shop.orders&version=1", "reader")["rows"] == [[str(2**53 + 1), "1", None]]
    for caller, can_read in [("reader", True), ("operator", False)]:
        assert get(rig, node, "table?table=shop.orders", caller)["table"]["can_read"] == can_read
