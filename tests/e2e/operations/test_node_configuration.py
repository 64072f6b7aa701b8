"""Unknown variables, warnings about unsafe settings, and when a node listens."""

import json
import socket

import pytest

TLS = {"certificate": "node.pem", "key": "node.key"}
AUTH = {"tokens_file": "tokens.json"}


def config(cli, settings):
    return "--config", cli.write("node.json", json.dumps(settings))


@pytest.mark.parametrize("command", [["serve", "--listen", "127.0.0.1:0"], ["config", "validate"]], ids=" ".join)
@pytest.mark.core
def test_an_unknown_variable_of_tls_is_refused(cli, command):
    printed = cli.fails(*command, env={"TIDEGATE_TLS_CLIENT_AUTHORITY": "ca.pem"}, code=2)
    assert "TIDEGATE_TLS_CLIENT_AUTHORITY: unknown setting" in printed and "TIDEGATE_TLS_CLIENT_CA" in printed


def test_other_unknown_variables_are_reported(cli):
    printed = cli.run("config", "validate", env={"TIDEGATE_LIMIT_STREAMS": "7", "TIDEGATE_CA_CERT": "ca.pem"}).stderr
    assert "TIDEGATE_LIMIT_STREAMS" in printed and "TIDEGATE_CA_CERT" not in printed


def test_sizes_may_be_fractional(cli):
    assert cli.json("config", "show", *config(cli, {"cache_memory": "1.5GiB"}))["node"]["cache_memory"] == "1536MiB"


@pytest.mark.parametrize(
    "settings, code, text",
    [
        ({}, 0, ""),
        ({"listen": "0.0.0.0:7420", "tls": TLS, "auth": AUTH}, 0, ""),
        ({"listen": "0.0.0.0:7420", "tls": TLS}, 2, "add `auth: {tokens_file: tokens.yaml}`"),
        ({"http": {"listen": "0.0.0.0:7480"}, "tls": TLS}, 2, "other machines can reach http.listen 0.0.0.0:7480"),
        ({"tls": TLS | {"client_ca": "clients.pem"}}, 2, "auth: is required with tls.client_ca"),
        ({"listen": "0.0.0.0:7420", "tls": TLS, "auth": {"anonymous_roles": ["admin"]}}, 0, "has no authentication"),
        ({"listen": "0.0.0.0:7420", "insecure_dev": True}, 0, "WARNING: listen 0.0.0.0:7420 has no authentication"),
        ({"auth": {"oidc": {"audience": "tidegate", "issuer": "https://login.example"}}}, 2, "auth.oidc.groups"),
        ({"listen": "0.0.0.0:7420", "insecure_dev": True, "auth": AUTH}, 0, "has no TLS"),
        ({"http": {"listen": "0.0.0.0:7480"}}, 2, "requires TLS"),
        ({"auth": AUTH, "lake": "lake", "cluster": {"peers": ["http://127.0.0.1:7420"]}}, 2, "requires TLS"),
        ({"auth": {"oidc": {"audience": "tidegate"}}}, 2, "issuer and audience"),
        ({"auth": {"oidc": {"audience": "tidegate", "issuer": "http://login.example"}}}, 2, "https://"),
        ({"auth": {"anonymous_roles": ["admin:shop.*"]}}, 2, "invalid role"),
    ],
)
def test_validate_reports_unsafe_settings(cli, settings, code, text):
    printed = cli.run("--quiet", "config", "validate", *config(cli, settings), code=code).stderr
    assert text in printed if text else printed == ""


@pytest.mark.parametrize("is_clustered", [True, False])
def test_only_a_single_node_lets_clients_wait_for_its_start(serve, free_port, is_clustered):
    port = free_port()
    peers = ["--peers", f"http://127.0.0.1:{port}"] if is_clustered else []
    with socket.create_server(("127.0.0.1", 0)) as silent_store:
        variables = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{silent_store.getsockname()[1]}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }
        serve("--lake", "s3://lake/tables", *peers, port=port, env=variables, wait=False)
        silent_store.settimeout(90)
        probe, _ = silent_store.accept()
        with probe, socket.socket() as client:
            is_refused = client.connect_ex(("127.0.0.1", port)) != 0
    assert is_refused == is_clustered
