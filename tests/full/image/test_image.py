"""A node runs from the built image, with the image's own user, entry point, configuration and health command."""

import os
import re
import shlex
import shutil
from contextlib import closing

import pytest
from image_rig import Container, Image, Network
from rehearsal import documented_credentials


@pytest.fixture(scope="module")
def image(repo, binary, tmp_path_factory):
    scratch = tmp_path_factory.mktemp("image")
    try:
        yield Image(repo, binary, os.environ["TIDEGATE_TEST_BASE"], scratch)
    finally:
        # Every image and container is a whole copy of the files.
        shutil.rmtree(scratch)


@pytest.fixture
def network():
    with closing(Network()) as network:
        yield network


@pytest.mark.parametrize("lake", [None, "/mnt/lake"], ids=["one volume", "the lake volume of Compose"])
def test_a_node_keeps_its_rows_in_a_new_container(repo, image, network, cli, tmp_path, eventually, lake):
    credentials = documented_credentials(repo, "Docker", tmp_path / "credentials")
    volumes = {path: tmp_path / f"volume-{number}" for number, path in enumerate(image.config["Volumes"])}
    volumes |= {lake: tmp_path / "lake"} if lake else {}
    settings = (image, network, volumes, credentials / "node", {"TIDEGATE_LAKE": lake} if lake else {})
    program = cli.write("client", f'#!/bin/sh\nexec {shlex.join([*network.enter, cli.binary])} "$@"\n')
    program.chmod(0o755)
    client = type(cli)(
        program, tmp_path, TIDEGATE_ENDPOINT="https://localhost:7420", TIDEGATE_CA_CERT=credentials / "node/ca.crt"
    )
    assert set(image.config["ExposedPorts"]) == {"7420/tcp", "7480/tcp"}

    first = Container(*settings)
    assert not first.is_healthy()
    with first.running(eventually) as node:
        assert re.findall(r"^[UG]id:\s+(\d+)", (node / "status").read_text(), re.MULTILINE) == ["10001", "10001"]
        assert "PERMISSION_DENIED" in client.fails("table", "list")
        client.env["TIDEGATE_TOKEN_FILE"] = credentials / "admin.token"
        client.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
        events = [{"id": 1, "seq": 2, "city": "Pune"}, {"id": 1, "seq": 1, "city": "Goa"}]
        assert client.apply("t", events)["inserted"] == 1
        assert client.location("t").startswith(lake or "/var/lib/tidegate")
    # Compose and the chart make the root file system read-only, except for /tmp.
    written = {path.relative_to(first.root) for path in first.root.rglob("*") if path.lstat().st_uid == 10001}
    assert {f"/{path}" for path in written if path.parts[0] != "tmp"} == {"/var/lib/tidegate", "/mnt/lake"}

    with Container(*settings).running(eventually):
        assert client.rows("t") == [events[0]]
