"""The status, the console, the metrics and the log name a wrong certificate, a wrong clock and a broken link."""

import json
import time

import pytest
import tidegate
from cryptography import x509
from operations_rig import TOKENS, Rig, kill, status


@pytest.fixture
def rig(request):
    return Rig(request)


def warnings(node, code):
    return {found["endpoint"]: found["message"] for found in status(node)["warnings"] if found["code"] == code}


@pytest.mark.core
def test_a_wrong_certificate_and_a_wrong_clock_are_named(rig, eventually):
    [node] = rig.cluster(voters=1)
    pair = rig.authority.issue("worker", dns="elsewhere.invalid")
    config = node.config | {"roles": ["worker"], "tls": rig.tls | {"certificate": pair, "key": pair}}
    worker = rig.node(env={"TIDEGATE_CLOCK": str(int(time.time()) + 3600)}, **config)
    message = f"the certificate of {worker.endpoint} is not valid for the advertised host 127.0.0.1"
    assert eventually(lambda: warnings(node, "CERTIFICATE_INVALID")) == {worker.endpoint: message}
    assert message in node.run("cluster", "status").stdout
    assert message in [found["message"] for found in json.loads(rig.fetch(node, "/api/nodes")[1])["warnings"]]
    assert rig.metrics(node)[f'tidegate_cluster_warning{{code="CERTIFICATE_INVALID",address="{worker.endpoint}"}}']
    assert message in worker.log.read_text()
    assert "the node is ready" not in worker.log.read_text()

    rig.authority.issue("worker")
    eventually(lambda: not warnings(node, "CERTIFICATE_INVALID"))
    eventually(lambda: rig.is_ready(worker))
    eventually(lambda: warnings(node, "CLOCK_SKEW"))
    skew = eventually(lambda: rig.metrics(worker).get(f'tidegate_clock_skew_seconds{{peer="{node.endpoint}"}}'))
    assert -3600 <= skew < -3000

    rig.authority.issue("worker", dns="elsewhere.invalid")
    eventually(lambda: warnings(node, "CERTIFICATE_INVALID"))
    assert "has not joined" not in worker.log.read_text()


@pytest.mark.core
def test_a_standalone_node_reports_the_expiry_of_its_certificate(rig, eventually):
    node = rig.node(tls=rig.tls, auth=rig.auth)
    assert "expires within a day" in eventually(lambda: warnings(node, "CERTIFICATE_EXPIRING"))[node.endpoint]
    expiry = x509.load_pem_x509_certificate(rig.tls["certificate"].read_bytes()).not_valid_after_utc
    assert rig.metrics(node)["tidegate_certificate_expiry_timestamp_seconds"] == expiry.timestamp()


def test_a_broken_link_is_named_without_a_quorum(rig, eventually):
    node, other = rig.cluster(voters=2)
    kill(other)
    message = eventually(lambda: warnings(node, "BROKEN_LINK"))[other.endpoint]
    assert message.startswith(f"{node.endpoint} cannot call {other.endpoint}: ")
    assert rig.metrics(node)[f'tidegate_link_up{{peer="{other.endpoint}"}}'] == 0


@pytest.mark.core
def test_the_status_comes_from_the_first_ready_node(rig, free_port, eventually):
    ready = rig.node(tls=rig.tls, auth=rig.auth)
    ports = [free_port(), free_port()]
    peers = {"peers": [f"https://127.0.0.1:{port}" for port in ports]}
    isolated = rig.node(ports[0], tls=rig.tls, auth=rig.auth, lake=rig.directory / "lake", cluster=peers)
    assert "no quorum" in isolated.fails("cluster", "status", code=4)
    endpoints = f"{isolated.endpoint},{ready.endpoint}"
    assert ready.json("cluster", "status", env={"TIDEGATE_ENDPOINT": endpoints})["problems"] == []
    with tidegate.connect(endpoints, token=TOKENS["admin"], ca_cert=rig.authority.path) as lake:
        assert lake.cluster_status().failure_tolerance == 0
        assert eventually(lambda: lake.cluster_status().warnings)[0].endpoint == ready.endpoint
