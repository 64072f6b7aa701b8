"""Where credentials and regions come from, and what a command says without them. Every endpoint is on loopback."""

import datetime
import json
import re
import socket
import subprocess
import threading
import time

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from store_stub import StoreStub, xml
from werkzeug import Response

SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq"}
KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
# It prints new keys that last for some seconds, unless the file `logged out` exists.
PROCESS = r"""
test -e "logged out" && { echo "the SSO session has expired" >&2; exit 255; }
echo run >> runs
printf '{"Version": 1, "AccessKeyId": "id-%d", "SecretAccessKey": "planted", "SessionToken": "planted",
  "Expiration": "%s"}' "$(wc -l < runs)" "$(date -u -d "+$1 seconds" +%FT%T+00:00)"
"""


def use_metadata_server(cli, address):
    cli.env |= {name: f"http://{address}" for name in ["AWS_METADATA_ENDPOINT", "AZURE_MSI_ENDPOINT"]}
    cli.env |= {name: address for name in ["GCE_METADATA_HOST", "GCE_METADATA_IP"]}


@pytest.fixture
def stub(cli):
    """A store, an empty home directory, and a metadata server that has no role."""
    stub = StoreStub()
    endpoint = {"endpoint": stub.endpoint, "allow_http": True}
    stores = {"s3": endpoint, "gcs": endpoint, "azure": endpoint | {"account": "account"}}
    config = cli.write("config.json", json.dumps({"lake": "s3://lake/root", "stores": stores}))
    cli.env |= {"HOME": str(cli.cwd), "TIDEGATE_CONFIG": str(config)}
    metadata = StoreStub()
    metadata.intercept = lambda request: Response(status=404)
    use_metadata_server(cli, f"127.0.0.1:{metadata.server.port}")
    stub.metadata = metadata
    yield stub
    stub.server.shutdown()
    metadata.server.shutdown()


def record_key_ids(stub):
    ids = []
    stub.intercept = lambda request: ids.append(re.search("Credential=(.+?)/", request.headers["Authorization"])[1])
    return ids


def use_process(cli, seconds):
    cli.write("my tools/credentials", PROCESS)
    cli.write(".aws/config", f'[default]\ncredential_process = sh "my tools/credentials" {seconds}\n')


@pytest.mark.parametrize(
    ("lake", "source", "remedy"),
    [
        pytest.param("s3://lake/root", "instance metadata service", "AWS_PROFILE", marks=pytest.mark.core),
        ("gs://lake/root", "metadata server", "gcloud auth"),
        ("az://lake/root", "managed identity", "AZURE_CLIENT_ID"),
    ],
)
def test_without_credentials_a_command_says_what_it_waits_for_and_fails_once(cli, stub, lake, source, remedy):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        use_metadata_server(cli, f"127.0.0.1:{silent.getsockname()[1]}")
        cli.env |= {"TIDEGATE_LAKE": lake, "TIDEGATE_STORES_RETRY_TIMEOUT": "1s"}
        command = [cli.binary, "table", "create", "-f", cli.write("t.json", json.dumps(SPEC))]
        with subprocess.Popen(command, cwd=cli.cwd, env=cli.env, stderr=subprocess.PIPE, text=True) as process:
            notice, error = process.stderr.readline(), process.stderr.read()
        assert "waiting for" in notice and source in notice
        assert "error[IO]" in error and source in error and remedy in error

        # All concurrent requests shared one attempt, and the cleanup made no other.
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


def test_a_node_recovers_when_its_role_returns(cli, stub, serve, eventually):
    # Credentials that have expired are fetched for each request.
    document = {"AccessKeyId": "role-id", "SecretAccessKey": "s", "Token": "t", "Expiration": "2000-01-01T00:00:00Z"}

    def answer(request):
        return Response(json.dumps(document) if request.path.endswith("/role") else "role")

    no_role, stub.metadata.intercept = stub.metadata.intercept, answer
    node = serve()
    node.create(SPEC)
    stub.metadata.intercept = no_role
    batch = cli.write("1.jsonl", [{"id": 1, "seq": 1}])
    threading.Timer(1, setattr, [stub.metadata, "intercept", answer]).start()
    eventually(lambda: node.run("apply", "t", batch, code=None).returncode == 0)
    assert node.rows("t") == [{"id": 1, "seq": 1}]


@pytest.mark.core
def test_a_credential_process_runs_once_for_a_command_and_reports_its_error(cli, stub):
    use_process(cli, 3600)
    ids = record_key_ids(stub)
    cli.create(SPEC)
    stub.objects["in/1.csv"] = b"id,seq\n1,1\n"
    cli.apply("t", "s3://landing/in/")
    assert sorted(set(ids)) == ["id-1", "id-2"]
    cli.write("logged out", "")
    error = cli.fails("read", "t", code=None)
    assert "the SSO session has expired" in error and "aws sso login" in error and "planted" not in error


def test_a_node_renews_the_credentials_of_a_process(cli, stub, serve):
    use_process(cli, 4)
    ids = record_key_ids(stub)
    node = serve()
    node.create(SPEC)
    earlier = set(ids)
    time.sleep(4)
    ids.clear()
    node.apply("t", [{"id": 1, "seq": 1}])
    assert ids and ids[-1] not in earlier


def test_a_container_token_may_be_in_a_variable(cli, stub):
    expiration = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=1)).strftime("%FT%TZ")
    document = {"AccessKeyId": "shell-id", "SecretAccessKey": "s", "Token": "t", "Expiration": expiration}
    failures = [503]

    def answer(request):
        is_allowed = request.path == "/credentials" and request.headers.get("Authorization") == "planted"
        return Response(json.dumps(document), failures.pop() if failures else 200 if is_allowed else 401)

    stub.metadata.intercept, ids = answer, record_key_ids(stub)
    cli.env["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = f"{stub.metadata.endpoint}/credentials"
    cli.env["AWS_CONTAINER_AUTHORIZATION_TOKEN"] = "planted"
    cli.create(SPEC)
    assert set(ids) == {"shell-id"}
    error = cli.fails("read", "t", env={"AWS_CONTAINER_AUTHORIZATION_TOKEN": "planted-old"}, code=None)
    assert "container's credential endpoint" in error and "401" in error and "planted" not in error


def is_signed_for(request, region):
    """Whether botocore computes the request's signature for this region."""
    names, signature = re.search("SignedHeaders=(.+?), Signature=(.+)", request.headers["Authorization"]).groups()
    headers = {name: request.headers[name] for name in names.split(";")}
    copy = AWSRequest(request.method, request.host_url + request.environ["RAW_URI"][1:], headers)
    copy.context["timestamp"] = request.headers["X-Amz-Date"]
    signer = S3SigV4Auth(Credentials(*KEYS.values()), "s3", region)
    return signer.signature(signer.string_to_sign(copy, signer.canonical_request(copy)), copy) == signature


@pytest.mark.parametrize("status", [pytest.param(301, marks=pytest.mark.core), 400])
def test_each_bucket_is_used_in_its_own_region(cli, stub, status):
    regions, accepted, redirected = {"lake": "eu-west-1", "landing": "ap-south-1"}, [], []

    def redirect(request):
        region = regions[request.path.split("/")[1]]
        if is_signed_for(request, region):
            return accepted.append(request)
        redirected.append(request)
        return Response(xml(Error=xml(Code="PermanentRedirect")), status, {"x-amz-bucket-region": region})

    cli.env |= KEYS
    stub.intercept, stub.objects["in/a b.csv"] = redirect, b"id,seq\n1,1\n"
    cli.create(SPEC)
    cli.apply("t", "s3://landing/in/")
    assert cli.rows("t") == [{"id": 1, "seq": 1}]
    assert len(redirected) < len(accepted)


def test_a_renewal_that_hangs_leaves_the_valid_credentials_in_use(cli, stub, serve, eventually):
    use_process(cli, 8)
    cli.write("my tools/credentials", f"test -e runs && exec sleep 8\n{PROCESS}")
    ids = record_key_ids(stub)
    node = serve()
    eventually((cli.cwd / "runs").exists)
    started = (cli.cwd / "runs").stat().st_mtime
    time.sleep(max(0, started + 4.5 - time.time()))
    node.create(SPEC)
    assert set(ids) == {"id-1"}
