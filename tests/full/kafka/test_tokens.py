"""A real broker that accepts OAuth tokens which expire within seconds."""

import time

import pytest
from pipeline_events import Database, events_applied, once, pipeline, rows, status
from support.token_server import CLIENT, SECRET

ENV = {"SECRET": SECRET}


def source(broker, topic, properties):
    return broker.source(topic, brokers=[f"127.0.0.1:{broker.ports[3]}"], properties=properties)


def test_the_properties_of_a_java_client(cli, broker, provider):
    db, module = Database(), "org.apache.kafka.common.security.oauthbearer.OAuthBearer"
    broker.send("java", db.workload(["a"], 9))
    jaas = f'{module}LoginModule required clientId="{CLIENT}" clientSecret="{SECRET}" extension_identityPoolId="a,b";'
    properties = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": provider.url,
        "sasl.login.callback.handler.class": f"{module}LoginCallbackHandler",
        "sasl.jaas.config": "env:JAAS",
    }
    file = pipeline(cli, source(broker, "java", properties))
    assert cli.json("pipeline", "validate", "-f", file, env={"JAAS": jaas})["plan"][0]["action"] == "create"
    once(cli, file, env={"JAAS": jaas})
    assert cli.rows("a") == db.rows("a")


def test_validate_names_a_wrong_audience(cli, broker, provider):
    file = pipeline(cli, source(broker, "any", provider.properties("payroll")))
    error = cli.run("pipeline", "validate", "-f", file, env=ENV, code=None).stderr
    assert "invalid_token" in error and 'audience "payroll"' in error


@pytest.mark.parametrize("trigger", [{"interval": "100ms"}, {"interval": "12s", "max_interval": "1m"}])
def test_tokens_are_renewed_while_a_pipeline_idles_or_waits(cli, serve, broker, provider, eventually, trigger):
    db, node, topic = Database(), serve(env=ENV), f"idle-{len(trigger)}"
    broker.send(topic, db.workload(["a"], 9))
    node.run("pipeline", "create", "-f", pipeline(cli, source(broker, topic, provider.properties()), trigger=trigger))
    eventually(lambda: rows(node, "a") == db.rows("a"))
    time.sleep(4 * provider.lifetime)
    broker.send(topic, db.workload(["a"], 9))
    eventually(lambda: rows(node, "a") == db.rows("a"))
    assert "failed" not in node.run("pipeline", "events", "p").stdout


def test_three_nodes_stay_exact_through_kills_and_an_outage(cli, start_cluster, broker, provider, eventually):
    db, cluster, sent = Database(), start_cluster(env=ENV), []
    client = type(cli)(cli.binary, cli.cwd, TIDEGATE_ENDPOINT=",".join(node.endpoint for node in cluster.nodes))

    def send(seconds):
        for _ in range(seconds):
            sent.extend(records := db.workload(["a"], 20))
            broker.send("exact", records)
            time.sleep(1)

    def progress():
        send(2 * provider.lifetime)
        eventually(lambda: rows(client, "a") == db.rows("a"), 180)

    send(1)
    properties = provider.properties() | {"debug": "security"}
    client.run("pipeline", "create", "-f", pipeline(cli, source(broker, "exact", properties)))
    progress()
    for has_outage in (False, True):
        endpoints = {node["node_id"]: node["endpoint"] for node in client.json("cluster", "status")["nodes"]}
        owner = [node.endpoint for node in cluster.nodes].index(endpoints[status(client)["owner"]])
        provider.is_down = has_outage
        if has_outage:
            send(3 * provider.lifetime)
            eventually(lambda: "503" in str(status(client)))
        cluster.nodes[owner].process.kill()
        cluster.nodes[owner].process.wait()
        send(provider.lifetime)
        provider.is_down = False
        progress()
        cluster.start(owner)
        cluster.wait()
    assert events_applied(client, "a") == len(sent)

    stored = b"".join(path.read_bytes() for path in cli.cwd.rglob("*") if path.is_file())
    assert not any(secret.encode() in stored for secret in [SECRET, *provider.issued])
