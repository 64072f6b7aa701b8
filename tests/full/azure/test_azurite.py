"""The life of a table in Azurite, in embedded mode and on a node."""

import base64
import json
import os
import subprocess

import pytest
from azure.storage.blob import ContainerClient
from operations_rig import EVENT, Rig, spec

ACCOUNT, KEY = "account", base64.b64encode(b"a key that only this emulator knows").decode()


@pytest.fixture
def azurite(tmp_path, free_port, eventually):
    port, log = free_port(), tmp_path / "azurite.log"
    command = ["azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", str(port), "--inMemoryPersistence"]
    command += ["--disableTelemetry", "--skipApiVersionCheck", "--silent"]
    env = os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    with log.open("w") as output, subprocess.Popen(command, cwd=tmp_path, env=env, stdout=output) as process:
        try:
            eventually(lambda: "listens" in log.read_text())
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.mark.parametrize("root", ["az://data", f"abfss://data@{ACCOUNT}.dfs.localhost"])
def test_a_lake_in_azure(request, cli, azurite, eventually, root):
    container = ContainerClient(f"{azurite}/{ACCOUNT}", "data", {"account_name": ACCOUNT, "account_key": KEY})
    container.create_container()
    azure = {"use_emulator": True, "endpoint": f"{azurite}/{ACCOUNT}", "access_key": "env:KEY"}
    if root.startswith("az:"):
        azure["account"] = ACCOUNT
    config = {"lake": f"{root}/lake", "stores": {"azure": azure}}
    file = cli.write("tidegate.json", json.dumps(config))
    cli.env |= {"KEY": KEY, "AZURITE_BLOB_STORAGE_URL": azurite, "TIDEGATE_CONFIG": str(file)}

    rows = [EVENT | {"id": key} for key in range(12)]
    cli.create(spec("orders"))
    for row in rows:
        cli.apply("orders", [row])
    rows[0] |= {"seq": 2, "note": "from a blob"}
    container.upload_blob("landing/update.jsonl", json.dumps(rows[0]))
    assert cli.apply("orders", f"{root}/landing/")["updated"] == 1
    for command in ("optimize", "vacuum", "verify"):
        cli.run(command, "orders")
    assert cli.rows("orders") == rows
    assert cli.location("orders") == f"{root}/lake/orders"
    assert f"lake/orders/_delta_log/{13:020}.json" in container.list_blob_names()

    rig = Rig(request)
    node = rig.node(**config)
    node.run("table", "adopt", f"{root}/lake/orders")
    node.apply("orders", [EVENT, EVENT | {"id": 99}])
    assert node.rows("orders") == [*rows, EVENT | {"id": 99}]
    assert rig.is_ready(node)
    container.delete_container()
    eventually(lambda: not rig.is_ready(node))
    assert KEY not in node.log.read_text()
