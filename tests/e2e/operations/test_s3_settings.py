"""Which credentials and URL an embedded command uses for S3, as seen by a stub that rejects every request."""

import json
import re

import pytest
from operations_rig import http_stub, spec

CREDENTIALS = """
[default]
aws_access_key_id = default-id
aws_secret_access_key = planted-default
[etl]
aws_access_key_id = etl-id
aws_secret_access_key = planted-etl
aws_session_token = planted-session
"""
KEYS = {"AWS_ACCESS_KEY_ID": "env-id", "AWS_SECRET_ACCESS_KEY": "planted-env"}


@pytest.fixture
def attempt(cli):
    """Tries to create a table, and returns the error and the requests."""
    requests = []
    cli.write(".aws/credentials", CREDENTIALS)
    cli.write(".aws/config", "[profile etl]\nregion = eu-west-1\n[profile sso]\nsso_session = work\n")

    def respond(request):
        requests.append(request)
        return 403, ""

    def run(env, **s3):
        settings = {"lake": "s3://bucket/lake", "stores": {"s3": {"endpoint": url, "allow_http": True} | s3}}
        # Whatever goes wrong, the stub is the only server that is contacted.
        env = env | {"HOME": str(cli.cwd), "AWS_METADATA_ENDPOINT": url, "AWS_PROXY_URL": url}
        env["TIDEGATE_CONFIG"] = str(cli.write("tidegate.json", json.dumps(settings)))
        error = cli.fails("table", "create", "-f", "-", stdin=json.dumps(spec("t")), env=env, code=None)
        assert "planted" not in error
        return error, requests

    with http_stub(respond) as url:
        run.url = url
        yield run


@pytest.mark.parametrize(
    "env, s3, expected",
    [
        ({}, {}, ("default-id", "us-east-1")),
        ({"AWS_PROFILE": "etl"}, {}, ("etl-id", "eu-west-1")),
        ({"AWS_PROFILE": "etl"}, {"region": "us-west-2"}, ("etl-id", "us-west-2")),
        ({"AWS_PROFILE": "sso"} | KEYS, {}, ("env-id", "us-east-1")),
        ({"TIDEGATE_STORES_S3_PROFILE": "etl"} | KEYS, {}, ("etl-id", "eu-west-1")),
        ({"ID": "own-id"} | KEYS, {"access_key_id": "env:ID"}, ("own-id", "us-east-1")),
        ({"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, {}, ("default-id", "us-east-1")),
    ],
)
@pytest.mark.core
def test_credentials_follow_their_precedence(attempt, env, s3, expected):
    headers = attempt(env, **s3)[1][0].headers
    assert re.search(r"Credential=(.+?)/\d+/(.+?)/", headers["authorization"]).groups() == expected
    assert headers["x-amz-security-token"] == ("planted-session" if expected[0] == "etl-id" else None)


@pytest.mark.parametrize("profile, reason", [("absent", "not found"), ("sso", "sso_session is not supported")])
def test_an_unusable_profile_is_an_error(attempt, profile, reason):
    error, requests = attempt({"AWS_PROFILE": profile})
    assert reason in error and requests == []


@pytest.mark.parametrize("key_id, token", [("own-id", None), ("env-id", "planted-token")])
def test_a_session_token_stays_with_its_access_key(attempt, key_id, token):
    env = KEYS | {"AWS_SESSION_TOKEN": "planted-token", "ID": key_id, "SECRET": "planted-own"}
    headers = attempt(env, access_key_id="env:ID", secret_access_key="env:SECRET")[1][0].headers
    assert f"Credential={key_id}/" in headers["authorization"]
    assert headers["x-amz-security-token"] == token


@pytest.mark.parametrize("setting", ["role_arn", "sso_session", "login_session"])
def test_an_unsupported_default_profile_is_an_error_unless_it_is_unused(attempt, cli, setting):
    cli.write(".aws/config", f"[default]\n{setting} = value\n")
    error, requests = attempt({})
    assert f"AWS profile default: {setting} is not supported" in error and requests == []
    assert "authorization" not in attempt({"AWS_SKIP_SIGNATURE": "true"})[1][-1].headers
    assert "Credential=env-id/" in attempt(KEYS)[1][-1].headers["authorization"]


def test_exported_keys_take_the_region_of_the_default_profile_only_for_aws(attempt, cli):
    cli.write(".aws/config", "[default]\nregion = eu-north-1\nsso_session = work\n")
    assert "/us-east-1/s3/" in attempt(KEYS)[1][-1].headers["authorization"]
    # The stub is the proxy, and rejects the tunnel.
    error, _ = attempt(KEYS | {"TIDEGATE_STORES_RETRY_TIMEOUT": "0s"}, endpoint=None)
    assert "https://s3.eu-north-1.amazonaws.com/bucket/" in error


def test_a_configured_azure_key_overrides_a_token_in_the_environment(cli):
    requests = []

    def respond(request):
        requests.append(request)
        return 403, ""

    with http_stub(respond) as url:
        azure = {"account": "account", "endpoint": url, "allow_http": True, "access_key": "env:KEY"}
        config = cli.write("tidegate.json", json.dumps({"lake": "az://container/lake", "stores": {"azure": azure}}))
        env = {"TIDEGATE_CONFIG": str(config), "KEY": "a2V5", "AZURE_STORAGE_TOKEN": "planted"}
        env |= {"AZURE_MSI_ENDPOINT": url, "AZURE_PROXY_URL": url}
        cli.fails("table", "create", "-f", "-", stdin=json.dumps(spec("t")), env=env, code=None)
    assert requests[0].headers["authorization"].startswith("SharedKey account:")


def test_a_virtual_hosted_endpoint_keeps_the_bucket(attempt):
    _, requests = attempt(KEYS, virtual_hosted=True, endpoint=attempt.url.replace("127.0.0.1", "localhost"))
    assert requests[0].path.startswith(attempt.url.replace("127.0.0.1", "bucket.localhost") + "/lake/")
