"""Tokens, JWTs and certificates; the audit log; limits for each client."""

import json
import queue
import time

import grpc
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from operations_rig import EVENT, TOKENS, Authority, Rig, acting_as, http_stub, kill, spec
from pyarrow import flight


@pytest.fixture
def rig(request):
    return Rig(request)


@pytest.mark.core
def test_tokens_are_created_and_revoked_without_a_restart(rig, cli, eventually):
    node, file = rig.node(auth=rig.auth), rig.auth["tokens_file"]
    create = ("token", "create", "--file", file, "--role", "writer:shop.*")
    expired = cli.json(*create, "old", "--expires-in", "1h", env={"TIDEGATE_CLOCK": "1000"})["token"]
    token = cli.run(*create, "etl").stdout.strip()
    assert token not in file.read_text()
    assert "already exists" in cli.fails(*create, "etl", code=2)
    assert cli.json("token", "list", "--file", file)[-1] == {
        "name": "etl",
        "roles": ["writer:shop.*"],
        "expires_at": None,
    }

    eventually(lambda: rig.fetch(node, "/api/session", token)[0] == 200)
    assert "expired" in node.fails("table", "list", env={"TIDEGATE_TOKEN": expired})
    denial = node.fails("cluster", "status", "--token-file", cli.write("token", token + "\n"))
    assert "token:etl does not have the role monitor" in denial
    cli.run("token", "revoke", "etl", "--config", f"node-{node.port}.json")
    eventually(lambda: rig.fetch(node, "/api/session", token)[0] == 401)

    cli.write("mistake", f"{token}: admin").replace(file)
    eventually(lambda: "failed to reload" in node.log.read_text())
    assert rig.metrics(node)['tidegate_reload_failed{setting="auth.tokens_file"}'] == 1
    assert token not in node.log.read_text()


@pytest.mark.core
def test_the_audit_log_records_changes_and_denials(rig):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.orders"))
    rig.auth["audit_log"].rename(rig.directory / "rotated.jsonl")
    node.rows("shop.orders")
    node.fails("table", "drop", "--yes", "shop.orders", env=acting_as("writer"))
    node.run("table", "drop", "--yes", "shop.orders")
    assert [(record["principal"], record["event"], record.get("detail")) for record in rig.audit()] == [
        ("token:writer", "denied", "token:writer does not have the role admin"),
        ("token:admin", "allowed", None),
        ("token:admin", "finished", "Ok"),
    ]
    subjects = {(record["operation"], record["object"]) for record in rig.audit()}
    assert subjects == {("/tidegate.v1.TableService/DropTable", "shop.orders")}

    rig.auth["audit_log"].unlink()
    rig.auth["audit_log"].mkdir()
    assert "auth.audit_log" in node.fails("table", "create", "-f", "-", stdin=json.dumps(spec("unrecorded")))
    assert node.json("table", "list") == []


def test_the_audit_log_records_the_result_of_each_upload_and_statement(rig, eventually):
    node = rig.node(auth=rig.auth)
    node.create(spec("shop.orders", on_invalid="fail"))
    node.apply("shop.orders", [EVENT])
    node.apply("shop.orders", [EVENT | {"id": 2}], "--dry-run")
    node.fails("apply", "shop.orders", node.write("bad.jsonl", [EVENT | {"id": None}]))

    def uploads():
        return [record["detail"] for record in rig.audit() if "DoPut" in record["operation"] and "detail" in record]

    eventually(lambda: len(uploads()) == 3)
    assert uploads() == ["Ok", "Ok", "InvalidArgument"]
    assert [series for series in rig.metrics(node) if 'method="DoPut",code="Cancelled"' in series] == []

    statements = {
        "CREATE TABLE": "t (id BIGINT, note STRING)",
        "INSERT": "INTO t VALUES (1, 'planted')",
        "UPDATE": "t SET id = 2",
        "MERGE": "INTO t USING (SELECT 2 AS id) s ON t.id = s.id WHEN MATCHED THEN DELETE",
        "DELETE": "FROM t",
        "TRUNCATE": "TABLE t",
        "RESTORE": "TABLE t TO VERSION AS OF 1",
        "ALTER TABLE": "t ADD COLUMNS (more INT)",
        "OPTIMIZE": "t",
        "VACUUM": "t",
        "DROP TABLE": "t",
    }
    rig.auth["audit_log"].unlink()
    script = ";".join(f"{kind} {rest}" for kind, rest in statements.items())
    ticket = flight.Ticket(json.dumps({"sql": f"{script}; SELECT 1; OPTIMIZE t"}))
    options = flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {TOKENS['admin']}".encode())])
    with flight.connect(f"grpc://127.0.0.1:{node.port}") as client, pytest.raises(KeyError, match="does not exist"):
        client.do_get(ticket, options).read_all()
    node.fails("sql", "SELECT * FROM shop.orders", env=acting_as("operator"))
    found = [(record["statement"], record["detail"]) for record in rig.audit() if "detail" in record]
    denial = ("SELECT", "token:operator does not have the role reader:shop.orders")
    assert found == [(kind, "Ok") for kind in statements] + [("OPTIMIZE", "NotFound"), denial]
    assert "planted" not in json.dumps(rig.audit())


@pytest.mark.core
def test_jwts_are_verified(rig, eventually):
    keys = {"RS256": rsa.generate_private_key(65537, 2048), "ES256": ec.generate_private_key(ec.SECP256R1())}

    def respond(request):
        if request.path == "/.well-known/openid-configuration":
            return 200, json.dumps({"issuer": issuer, "jwks_uri": f"{issuer}/keys"})
        public = [
            jwt.get_algorithm_by_name(name).to_jwk(key.public_key(), as_dict=True) | {"kid": name}
            for name, key in keys.items()
        ]
        return 200, json.dumps({"keys": public})

    def token(algorithm="RS256", key=None, **changes):
        claims = {"iss": issuer, "aud": "tidegate", "sub": "etl", "exp": time.time() + 600, "roles": ["monitor"]}
        claims = {name: value for name, value in (claims | changes).items() if value is not None}
        return jwt.encode(
            claims, key or keys.get(algorithm), algorithm, {"kid": algorithm if algorithm in keys else "RS256"}
        )

    with http_stub(respond) as issuer:
        oidc = {"issuer": issuer, "audience": "tidegate"}
        node = rig.node(auth={"oidc": oidc | {"groups": [{"name": "monitor", "roles": ["monitor"]}]}})
        for valid in [token(), token("ES256"), token("PS256", keys["RS256"]), token(aud=["other", "tidegate"])]:
            node.run("cluster", "status", env={"TIDEGATE_TOKEN": valid})
        for invalid, reason in [
            (token(exp=time.time() - 120), "expired"),
            (token(exp=None), "exp claim"),
            (token(nbf=time.time() + 600), "not valid yet"),
            (token(aud="other"), "wrong audience"),
            (token(aud=None), "wrong audience"),
            (token(aud=None, client_id="other"), "wrong audience"),
            (token(aud="other", client_id="tidegate"), "wrong audience"),
            (token(iss=f"{issuer}/other"), "wrong issuer"),
            (token("none"), "expected a signed JWT"),
            (token().rsplit(".", 1)[0] + ".", "signature"),
            (token("HS256", "a shared secret of sufficient length"), "signature"),
            (token("ES256", ec.generate_private_key(ec.SECP256R1())), "signature"),
            (token(roles=["admin"]), "oidc:etl does not have the role monitor"),
        ]:
            error = node.fails("cluster", "status", env={"TIDEGATE_TOKEN": invalid})
            assert reason in error and invalid.split(".")[1] not in error + node.log.read_text()

        groups = {"roles_claim": "realm.groups", "groups": [{"name": "sre", "roles": ["operator"]}]}
        mapped = rig.node(auth={"oidc": oidc | groups})
        assert rig.fetch(mapped, "/metrics", token(realm={"groups": ["sre"]}))[0] == 200
        assert rig.fetch(mapped, "/metrics", token(realm={"groups": ["admin"]}))[0] == 403
        assert rig.fetch(mapped, "/metrics", token(realm={"groups": "former sre"}))[0] == 403

        scopes = {"roles_claim": "scope", "groups": [{"name": "lake/monitor", "roles": ["monitor"]}]}
        scoped, cognito = rig.node(auth={"oidc": oidc | scopes}), {"aud": None, "client_id": "tidegate"}
        assert rig.fetch(scoped, "/metrics", token(scope="openid lake/monitor", **cognito))[0] == 200
        assert rig.fetch(scoped, "/metrics", token(scope="openid lake/other", **cognito))[0] == 403

        withdrawn = token()
        keys = {"EdDSA": ed25519.Ed25519PrivateKey.generate()}
        eventually(lambda: rig.fetch(node, "/metrics", token("EdDSA"))[0] == 200)
        assert rig.fetch(node, "/metrics", withdrawn)[0] == 401


def presenting(pair):
    return {"TIDEGATE_TOKEN": "", "TIDEGATE_CLIENT_CERTIFICATE": str(pair), "TIDEGATE_CLIENT_KEY": str(pair)}


@pytest.mark.core
def test_client_certificates_have_roles(rig):
    clients = Authority(rig.directory, "client-ca")
    auth = rig.auth | {"certificates": [{"name": "etl.example.com", "roles": ["writer:shop.*"]}]}
    node = rig.node(auth=auth, tls=rig.tls | {"client_ca": clients.path, "client_certificate_optional": True})
    node.create(spec("shop.orders"))
    etl = presenting(clients.issue("etl", "etl.example.com"))
    assert node.apply("shop.orders", [EVENT], env=etl)["inserted"] == 1
    assert "certificate:etl.example.com does not" in node.fails("table", "drop", "--yes", "shop.orders", env=etl)
    for name in ("other.example.com", "*.example.com"):
        assert "auth.certificates" in node.fails("table", "list", env=presenting(clients.issue("other", name)))


def test_tls_failures_name_their_cause(rig):
    clients, unknown = Authority(rig.directory, "client-ca"), Authority(rig.directory, "unknown-ca")
    node = rig.node(tls=rig.tls | {"client_ca": clients.path}, auth=rig.auth)
    plain = rig.node()
    for env, cause in [
        ({}, "requires a client certificate"),
        (presenting(unknown.issue("stranger")), "tls.client_ca"),
        ({"TIDEGATE_CA_CERT": str(unknown.path)}, "--ca-cert"),
        ({"TIDEGATE_ENDPOINT": f"https://localhost:{node.port}"}, "for another host"),
        ({"TIDEGATE_ENDPOINT": f"http://127.0.0.1:{node.port}"}, "use an https:// endpoint"),
        ({"TIDEGATE_ENDPOINT": f"https://127.0.0.1:{plain.port}"}, "use an http:// endpoint"),
    ]:
        error = node.fails("table", "list", env=env, code=4)
        assert cause in error and "running" not in error
    assert rig.is_ready(node) and rig.fetch(node, "/api/tables")[0] == 401
    admin = presenting(clients.issue("etl")) | acting_as("admin")
    node.run("table", "list", "--ca-cert", node.env.pop("TIDEGATE_CA_CERT"), env=admin)


def test_a_running_node_uses_new_certificates_in_both_directions(rig, eventually):
    running, restarted = rig.cluster(voters=2)
    kill(restarted)
    Authority(rig.directory, "node-ca").issue("node")
    eventually(lambda: "reloaded" in running.log.read_text())
    restarted = rig.node(restarted.port, **restarted.config)
    worker = rig.node(roles=["worker"], **restarted.config)
    eventually(lambda: all(map(rig.is_ready, [restarted, worker, running])))
    running.create(spec("shop.orders"))
    restarted.apply("shop.orders", [EVENT])
    assert running.rows("shop.orders") == [EVENT]
    # The running node dials the address to check its id, and reports whom it found there.
    found = str(restarted.json("cluster", "status")["node_id"])
    assert found in running.fails("cluster", "add", "7", restarted.endpoint, code=2)


def test_one_client_cannot_use_up_the_calls_of_others(rig, eventually):
    node, messages = rig.node(auth=rig.auth, limits={"calls_per_client": 1}), queue.Queue()
    with grpc.insecure_channel(f"127.0.0.1:{node.port}") as channel:
        upload = channel.stream_stream("/arrow.flight.protocol.FlightService/DoPut")
        reflect = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
        metadata = [("authorization", f"Bearer {TOKENS['writer']}")]
        held = reflect(iter(messages.get, None), metadata=metadata)
        held.initial_metadata()
        with pytest.raises(grpc.RpcError, match="limit of 1 concurrent calls"):
            next(upload(iter([]), metadata=metadata))
        assert rig.fetch(node, "/api/tables", TOKENS["writer"])[0] == 429
        assert rig.fetch(node, "/api/tables", TOKENS["reader"])[0] == 200
        held.cancel()
        messages.put(None)
    eventually(lambda: rig.fetch(node, "/api/tables", TOKENS["writer"])[0] == 200)


def test_anonymous_clients_get_only_the_configured_roles(rig):
    node = rig.node(auth=rig.auth | {"anonymous_roles": ["monitor"]})
    assert rig.fetch(node, "/metrics", token=None)[0] == 200
    assert rig.fetch(node, "/api/table?table=t", token=None)[0] == 403
    assert rig.fetch(node, "/metrics", token="wrong")[0] == 401
    assert rig.fetch(node, "/metrics", token=None, headers={"host": "rebound.example"})[0] == 400
