"""A table lives the same life in every store that the manual names."""

import json

import pytest
from store_stub import StoreStub

STORES = {
    "gcs": ("gs://lake", set()),
    "onelake": ("abfss://lake@onelake.dfs.localhost", {"batch deletes"}),
    "s3 express": ("s3://lake--use1-az4--x-s3", {"offsets", "order"}),
    "s3 without batch deletes": ("s3://lake", {"batch deletes"}),
}
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "partition_by": ["part"], "checkpoint": {"commits": 3}}
SPEC |= {"deleted_file_retention": "0s", "log_retention": "0s"}


@pytest.fixture
def stub(cli):
    """Every provider has the stub's endpoint and static credentials."""
    stub = StoreStub()
    account = {"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True}
    account = cli.write("account.json", json.dumps(account | {"gcs_base_url": stub.endpoint}))
    stores = {
        "s3": {"region": "us-east-1", "access_key_id": "env:KEY", "secret_access_key": "env:KEY"},
        "gcs": {"service_account": str(account)},
        "azure": {"access_key": "env:KEY"},
    }
    stores = {name: own | {"endpoint": stub.endpoint, "allow_http": True} for name, own in stores.items()}
    cli.env |= {"KEY": "dGVzdA==", "TIDEGATE_CONFIG": str(cli.write("config.json", json.dumps({"stores": stores})))}
    yield stub
    stub.server.shutdown()


@pytest.mark.parametrize(
    "store", [name if name.startswith("s3") else pytest.param(name, marks=pytest.mark.core) for name in STORES]
)
def test_a_table_is_checkpointed_cleaned_erased_and_dropped(cli, stub, store):
    bucket, stub.lacks = STORES[store]
    cli.env["TIDEGATE_LAKE"], stub.throttled = f"{bucket}/root", 1
    if store == "s3 without batch deletes":
        cli.env["TIDEGATE_STORES_BATCH_DELETES"] = "false"
    cli.create(SPEC)
    rows = [{"id": seq % 4, "seq": seq, "part": "a b/é"} for seq in range(8)]
    for row in rows:
        cli.apply("t", [row])
    assert json.loads(stub.objects["root/t/_delta_log/_last_checkpoint"])["version"] == 6
    cli.run("vacuum", "t")
    log = sorted(key.split("/")[-1].lstrip("0") for key in stub.objects if "/_delta_log/0" in key)
    assert log == ["6.checkpoint.parquet", "6.json", "7.json", "8.json"]
    cli.run("erase", "t", "--key", 0)
    assert cli.rows("t") == rows[5:]
    cli.run("verify", "t", "--index")
    cli.run("table", "drop", "t", "--yes")
    assert stub.objects == {}


@pytest.mark.parametrize(
    ("lacking", "message"),
    [
        ("batch deletes", "stores.batch_deletes: false"),
        ("offsets", "failed to list from an offset"),
        ("parts", "failed to upload in parts"),
        ("copies", "failed to copy"),
        ("ranges", "failed to read a range"),
    ],
)
def test_the_probe_names_the_operation_that_a_store_lacks(cli, stub, lacking, message):
    cli.env["TIDEGATE_LAKE"], stub.lacks = "s3://lake/root", {lacking}
    assert message in cli.fails("table", "create", "-f", "-", stdin=json.dumps(SPEC), code=None)
    assert lacking == "batch deletes" or stub.objects == {}
