"""Every RPC and HTTP route against the manual's role table. A new one fails here until it is listed."""

import json
import re
from pathlib import Path

import grpc
import pytest
from operations_rig import EVENT, ROLES, TOKENS, Rig, acting_as, spec, start_pipeline
from pyarrow import flight

CALLERS = TOKENS | {"nobody": None, "impostor": "planted-wrong-token"}
PUBLIC, SIGNED_IN = set(CALLERS), set(ROLES)


def documented_roles():
    """The roles that each row of the manual's table admits, by the row's first two words."""
    page = (Path(__file__).resolve().parents[3] / "docs/security.md").read_text()
    lines = re.findall(r"^\|(.*)\|$", page.partition("## Roles")[2].partition("\n## ")[0], re.M)
    (_, *roles), _, *rows = [[cell.strip(" `") for cell in line.split("|")] for line in lines]
    return {
        " ".join(re.findall(r"\w+", operations)[:2]): {role for role, cell in zip(roles, cells, strict=True) if cell}
        for operations, *cells in rows
    }


ROWS = documented_roles()
INSPECT, READ, WRITE = ROWS.pop("List and"), ROWS.pop("Read rows"), ROWS.pop("Create and")
MAINTAIN, MONITOR, OPERATE = ROWS.pop("optimize vacuum"), ROWS.pop("Metrics status"), ROWS.pop("Drain a")
ADMIN, PIPELINES, MEMBERS = ROWS.pop("Drop restore"), ROWS.pop("Create run"), ROWS.pop("Add and")
assert ROWS == {}, "rows of the role table that nothing below checks"


def field(number, value):
    """A length-delimited protobuf field of less than 16 KiB."""
    value = value.encode() if isinstance(value, str) else value
    return bytes([number << 3 | 2, len(value) & 0x7F | 0x80, len(value) >> 7]) + value


# The table does not exist, which only an authorized caller may find out.
TABLE, DESCRIPTOR, NODE = field(1, "shop.absent"), field(3, "shop.absent"), b"\x08\x07"
RPCS = [
    ("ListTables ListBatches", b"", SIGNED_IN),
    ("DescribeTable ListTableHistory ListTableSources GetBatch WatchBatch ListBatches", TABLE, INSPECT),
    ("GetTableDependents", TABLE, INSPECT),
    ("ReadTable GetRows ReadChanges ReadRejects ExplainKey", TABLE, READ),
    ("AlterTable RaiseTableEpoch SubmitBatch ReplayRejects ReportReplayMismatch", TABLE, WRITE),
    ("CreateTable", field(1, json.dumps(spec("shop.new"))), WRITE),
    ("CreateTable", field(1, json.dumps(spec("shop.placed", location="hr.future"))), ADMIN),
    ("CancelBatch Optimize Vacuum Verify VerifyErasures", TABLE, MAINTAIN),
    ("SubmitJob", TABLE + field(3, b""), MAINTAIN),
    ("SubmitJob", TABLE + field(6, b""), MAINTAIN & READ),
    ("SubmitJob", TABLE + field(7, b""), WRITE),
    ("GetJob ListJobs CancelJob", b"", SIGNED_IN),
    ("ReleaseTable AcknowledgeTableWarnings", TABLE, OPERATE),
    ("DropTable AdoptTable ForgetTableSources Restore EraseWith", TABLE, ADMIN),
    ("SubmitJob", TABLE + field(8, b""), ADMIN),
    ("SubmitJob", TABLE + field(9, b""), ADMIN),
    ("SubmitJob", TABLE + field(10, "email"), WRITE),
    ("RecoverLake UpgradeCluster", b"", ADMIN),
    ("ListPipelines GetPipeline ListPipelineEvents GetPipelineDefinition", b"", MONITOR),
    ("GetPipelineVersions GetSourcePosition", b"", MONITOR),
    ("PausePipeline ResumePipeline", field(1, "absent"), OPERATE),
    ("CreatePipeline RunPipeline DiscoverPipeline DropPipeline SeekPipeline", field(1, "absent"), PIPELINES),
    ("CleanPipeline SelectPipelineTables", field(1, "absent"), PIPELINES),
    ("AcknowledgePipelineWarnings RequestPipelineVerification", field(1, "absent"), OPERATE),
    ("SendTestAlert", field(1, "absent"), PIPELINES),
    ("GetError", b"", ADMIN),
    ("GetClusterStatus", b"", MONITOR),
    ("DrainNode", NODE, OPERATE),
    ("AddNode RemoveNode", NODE, MEMBERS),
    ("DoGet", field(1, '{"read": {"table": "shop.absent"}}'), READ),
    ("DoGet", field(1, '{"changes": {"table": "shop.absent"}}'), READ),
    ("DoGet", field(1, '{"stream": {"table": "shop.absent"}}'), READ),
    ("DoGet", field(1, '{"rejects": {"table": "shop.absent"}}'), READ),
    ("GetFlightInfo", DESCRIPTOR, READ),
    ("GetSchema", DESCRIPTOR, INSPECT),
    ("DoPut", field(1, DESCRIPTOR), WRITE),
    ("ListFlights Handshake PollFlightInfo DoExchange DoAction ListActions ServerReflectionInfo", b"", SIGNED_IN),
    ("Check Watch", b"", PUBLIC),
    ("Unlisted", b"", set()),
]
OTHER_SERVICES = {
    "arrow.flight.protocol.FlightService": (
        "DoGet DoPut GetFlightInfo GetSchema ListFlights Handshake PollFlightInfo DoExchange DoAction ListActions"
    ),
    "grpc.health.v1.Health": "Check Watch",
    "grpc.reflection.v1.ServerReflection": "ServerReflectionInfo",
    "grpc.reflection.v1alpha.ServerReflection": "ServerReflectionInfo",
    "tidegate.v1.TableService": "Unlisted",
}
ROUTES = [
    ("/ /favicon.ico /assets/{name} /healthz /readyz", PUBLIC),
    ("/metrics /api/nodes /api/pipelines /api/pipeline", MONITOR),
    ("/api/pipeline/pause /api/pipeline/resume /api/pipeline/acknowledge /api/table/acknowledge", OPERATE),
    ("/api/session /api/attention /api/tables /api/jobs", SIGNED_IN),
    ("/api/job/cancel", MAINTAIN),
    ("/api/table/refresh", WRITE),
    ("/api/table /api/history", INSPECT),
    ("/api/mirror/check /api/mirror/start", PIPELINES),
    ("/api/pipeline/unselected /api/pipeline/select /api/pipeline/recopy", PIPELINES),
    ("/api/pipeline/clean /api/pipeline/drop", PIPELINES),
    ("/api/pipeline/verify", OPERATE),
    ("/api/rows /api/changes /api/rejects /api/sql", READ),
    ("/unlisted", set()),
]


@pytest.fixture
def rig(request):
    return Rig(request)


def all_rpcs(repo):
    for service, methods in OTHER_SERVICES.items():
        yield from ((service, method) for method in methods.split())
    for file in (repo / "proto/tidegate").rglob("*.proto"):
        for kind, name in re.findall(r"^\s*(package|service|rpc) ([\w.]+)", file.read_text(), re.M):
            if kind == "package":
                package = name
            elif kind == "service":
                service = f"{package}.{name}"
            else:
                yield service, name


def status_of(channel, path, message, token):
    metadata = [("authorization", f"Bearer {token}")] if token else []
    call = channel.unary_stream(path)(message, metadata=metadata)
    try:
        next(call, None)
        return "OK"
    except grpc.RpcError as error:
        return error.code().name
    finally:
        call.cancel()


@pytest.mark.core
def test_every_rpc_admits_exactly_its_roles(rig, repo):
    [node] = rig.cluster(voters=1)
    trust, denials = grpc.ssl_channel_credentials(rig.authority.path.read_bytes()), 0
    with grpc.secure_channel(f"127.0.0.1:{node.port}", trust) as channel:
        for service, method in all_rpcs(repo):
            is_internal = ".internal." in service
            cases = [(b"", set())] if is_internal else [case for names, *case in RPCS if method in names.split()]
            assert cases, f"{service}/{method} is not listed"
            for message, allowed in cases:
                for caller, token in CALLERS.items():
                    found = status_of(channel, f"/{service}/{method}", message, token)
                    if caller in allowed:
                        assert found not in ("PERMISSION_DENIED", "UNAUTHENTICATED"), (method, caller)
                    else:
                        expected = "PERMISSION_DENIED" if is_internal or caller in SIGNED_IN else "UNAUTHENTICATED"
                        assert found == expected, (method, caller)
                        denials += 1
    assert sum(record["event"] == "denied" for record in rig.audit()) == denials


def test_every_route_admits_exactly_its_roles_and_leaks_no_secret(rig, repo):
    stores = {"s3": {"secret_access_key": "env:STORE_KEY"}}
    env = {"TIDEGATE_LOG": "trace,openraft=warn", "STORE_KEY": "planted-store-key"}
    landing = rig.cli.write("landing/items/1.jsonl", [EVENT]).parents[1]
    node = rig.node(auth=rig.auth, tls=rig.tls, stores=stores, sources={"directories": [landing]}, env=env)
    start_pipeline(node, landing)
    node.create(spec("shop.orders"))
    node.apply("shop.orders", [EVENT])
    node.run("verify", "shop.orders", "--no-wait", "--job-id", "check")
    routes = {path: allowed for paths, allowed in ROUTES for path in paths.split()}
    served = re.findall(r'\(\s*"(/[^"]*)",', (repo / "crates/server/src/http/mod.rs").read_text())
    assert {*served, "/unlisted"} == set(routes)
    texts = []
    for path, allowed in routes.items():
        body = {"sql": "SELECT * FROM shop.orders"} if path == "/api/sql" else None
        body = {"codes": []} if allowed is OPERATE or path in ("/api/job/cancel", "/api/table/refresh") else body
        # Only an admin learns that a URL is not accepted in place of a reference.
        body, passed = ({"url": "postgres://u:planted@127.0.0.1:1/d"}, 400) if allowed is PIPELINES else (body, 200)
        passed = 400 if path in ("/api/pipeline/verify", "/api/table/refresh") else passed
        url = path.format(name="app.js") + "?table=shop.orders&pipeline=landing&job=check"
        for caller, token in CALLERS.items():
            code, text = rig.fetch(node, url, token, body)
            assert code == (passed if caller in allowed else 403 if caller in SIGNED_IN else 401), (path, caller, text)
            texts.append(text.replace(EVENT["note"], "") if code == 200 and allowed == READ else text)
    texts.append(node.fails("table", "list", env=env | {"TIDEGATE_TOKEN": CALLERS["impostor"]}))
    texts.append(node.run("config", "show", "--config", f"node-{node.port}.json", env=env).stdout)
    texts += [node.run("--help").stdout, node.log.read_text(), json.dumps(rig.audit())]
    private_key = rig.tls["key"].read_text().splitlines()[-3]
    assert [line for text in texts for line in text.splitlines() if "planted" in line or private_key in line] == []


@pytest.mark.core
def test_listings_show_only_the_callers_tables(rig):
    node = rig.node(auth=rig.auth)
    for table in ("hr.salaries", "shop.orders"):
        node.create(spec(table))
        node.apply(table, [EVENT])
    node.env |= acting_as("reader")
    options = flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {TOKENS['reader']}".encode())])
    with flight.connect(f"grpc://127.0.0.1:{node.port}") as client:
        listings = [str([info.descriptor.path for info in client.list_flights(options=options)])]
    with grpc.insecure_channel(f"127.0.0.1:{node.port}") as channel:
        batches = channel.unary_unary("/tidegate.v1.BatchService/ListBatches")
        listings.append(str(batches(b"", metadata=[("authorization", f"Bearer {TOKENS['reader']}")])))
    listings += [node.run(*command).stdout for command in [("table", "list"), ("sql", "SHOW TABLES")]]
    for listing in [*listings, rig.fetch(node, "/api/tables", TOKENS["reader"])[1]]:
        assert "orders" in listing and "salaries" not in listing


def test_verify_follows_the_role_table(rig):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.orders"))
    dump = node.write("dump.jsonl", [EVENT])
    node.apply("shop.orders", dump)
    for options, allowed in [([], MAINTAIN), (["--against", dump], READ)]:
        for caller in ROLES:
            done = node.run("verify", "shop.orders", *options, env=acting_as(caller), code=int(caller not in allowed))
            assert caller in allowed or "PERMISSION_DENIED" in done.stderr, (options, caller)


def test_sql_follows_the_same_roles_and_is_read_only_in_the_console(rig):
    node = rig.node(auth=rig.auth)
    for table in ("hr.salaries", "shop.orders"):
        node.create(spec(table))
        node.apply(table, [EVENT])
    changes = [
        ("INSERT INTO shop.orders SELECT 2, seq, note FROM hr.salaries", ADMIN),
        ("DELETE FROM shop.orders WHERE id = 2", WRITE),
        ("OPTIMIZE shop.orders", MAINTAIN),
        ("DROP TABLE shop.orders", ADMIN),
    ]
    for statement, _ in changes:
        assert rig.fetch(node, "/api/sql", body={"sql": statement})[0] in (400, 403), statement
    assert node.rows("shop.orders") == [EVENT]
    queries = [
        ("SELECT * FROM table_changes('shop.orders', 1)", READ),
        ("SELECT * FROM shop.orders VERSION AS OF 1", READ),
        ("SELECT * FROM shop.orders WHERE id IN (SELECT id FROM hr.salaries)", ADMIN),
        ("DESCRIBE HISTORY shop.orders", INSPECT),
    ]
    for statement, allowed in queries + changes:
        for caller in ROLES:
            done = node.run("sql", statement, env=acting_as(caller), code=None)
            holds = done.returncode == 0 if caller in allowed else "PERMISSION_DENIED" in done.stderr
            assert holds, (statement, caller, done.stderr)
    last = rig.audit()[-1]
    assert (last["principal"], last["object"], last["event"]) == ("token:admin", "shop.orders", "finished")
