"""OAuth and MSK IAM, as far as they need no broker with SASL. The suite `kafka` has a real one."""

import json
import shutil
import ssl

import pytest
from pipeline_events import once, pipeline
from support.database_certificates import make_certificates
from support.token_server import CLIENT, SECRET, TokenServer


@pytest.fixture(scope="module")
def provider():
    with TokenServer() as server:
        server.lifetime = 3600
        yield server


def validate(cli, source, *args, secret=SECRET):
    done = cli.run("pipeline", "validate", "-f", pipeline(cli, source), *args, env={"SECRET": secret}, code=None)
    assert secret not in done.stderr
    return done.stderr if done.returncode else None


@pytest.mark.core
def test_validate_names_why_there_is_no_token(cli, kafka, provider):
    source = kafka.source(properties=provider.properties())
    assert "invalid_client" in validate(cli, source, secret="barley")
    assert validate(cli, source, "--offline", secret="barley") is None
    assert "check the scope" in validate(cli, kafka.source(properties=provider.properties("write")))


@pytest.mark.parametrize(
    ("properties", "cause"),
    [
        ({"sasl.oauthbearer.client.secret": SECRET}, "expected env:NAME or file:PATH"),
        ({"sasl.jaas.config": f'a.LoginModule required clientSecret="{SECRET}";'}, "expected env:NAME or file:PATH"),
        ({"sasl.oauthbearer.token.endpoint.url": f"http://a:{SECRET}@127.0.0.1:1/"}, "without credentials"),
        ({"sasl.oauthbearer.grant.type": "urn:ietf:params:oauth:grant-type:jwt-bearer"}, "client_credentials"),
        ({"security.protocol": "SSL"}, "expected SASL_SSL"),
    ],
)
def test_invalid_properties(cli, kafka, provider, properties, cause):
    assert cause in validate(cli, kafka.source(properties=provider.properties() | properties), "--offline")


def test_credentials_are_form_encoded_on_request(cli, kafka, registry):
    registry.schemas["/schemas/types"] = ["AVRO"]
    kafka.send("shop.a", [(None, {"ts_ms": 1})], 0)
    with TokenServer() as provider:
        provider.secret = secret = "a+b%41:c"
        assert "header.urlencode" in validate(cli, kafka.source(properties=provider.properties()), secret=secret)
        # The endpoint checks the scope after the credentials.
        properties = provider.properties("write") | {"sasl.oauthbearer.header.urlencode": True}
        assert "check the scope" in validate(cli, kafka.source(properties=properties), secret=secret)
        login = {"token_url": provider.url, "client_id": CLIENT, "client_secret": "env:SECRET", "urlencode": True}
        assert validate(cli, kafka.source(schema_registry={"url": registry.url, "oauth": login}), secret=secret) is None
        assert provider.issued


def test_ca_certificates_may_be_in_a_directory(cli, kafka):
    make_certificates(cli.cwd)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cli.cwd / "named.crt", cli.cwd / "named.key")
    (directory := cli.cwd / "authorities").mkdir()
    with TokenServer(context) as provider:
        source = kafka.source(properties=provider.properties("write") | {"https.ca.location": str(directory)})
        assert "no readable PEM certificate" in validate(cli, source)
        for name in ("other.crt", "ca.crt", "ca.conf"):
            shutil.copy(cli.cwd / name, directory)
        assert "check the scope" in validate(cli, source)


def test_msk_needs_a_region_that_agrees_with_its_brokers(cli, kafka, aws):
    del cli.env["AWS_REGION"]
    jaas = "software.amazon.msk.auth.iam.IAMLoginModule required;"
    properties = {"sasl.mechanism": "AWS_MSK_IAM", "sasl.jaas.config": jaas}
    assert "set source.kafka.aws_region" in validate(cli, kafka.source(properties=properties))
    brokers = ["b-1.shop.a1.c2.kafka.eu-west-1.amazonaws.com:9098"]
    source = kafka.source(properties=properties, brokers=brokers, aws_region="us-east-1")
    assert "expected eu-west-1" in validate(cli, source, "--offline")


@pytest.mark.core
def test_a_registry_with_oauth(cli, kafka, db, registry, provider):
    def source(scope):
        login = {"token_url": provider.url, "client_id": CLIENT, "client_secret": "env:SECRET", "scope": scope}
        return kafka.source(schema_registry={"url": registry.url, "oauth": login | {"logical_cluster": "lsrc-1"}})

    def admits(headers):
        token = headers["Authorization"].removeprefix("Bearer ")
        is_valid = provider.accepts(token, "registry") and token not in revoked
        revoked.add(token)
        return is_valid and headers["target-sr-cluster"] == "lsrc-1"

    # Each token is revoked after one use, so the second schema needs a new one.
    registry.admits, revoked = admits, set()
    for number in (1, 2):
        registry.schemas[f"/schemas/ids/{number}"] = {"schema": "{}", "schemaType": "JSON"}
        key, value = db.change("a", number, 1)
        kafka.send("shop.a", [(key, number.to_bytes(5) + json.dumps(value).encode())], 0)
    assert 'audience "payroll"' in validate(cli, source("payroll"))
    once(cli, pipeline(cli, source("schemas")), env={"SECRET": SECRET})
    assert cli.rows("a") == db.rows("a")
