"""A table lives the same life in every store that the manual names."""

import json
import re

import pytest
from store_stub import StoreStub, xml
from werkzeug import Response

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


def error(code, status):
    return Response(xml(Error=xml(Code=code)), status)


@pytest.mark.parametrize(
    ("code", "status", "is_refused", "expected"),
    [
        ("ExpiredToken", 400, None, ["error[IO]", "credentials have expired", "credential_process"]),
        ("InvalidAccessKeyId", 403, None, ["error[PERMISSION_DENIED]", "does not accept the credentials"]),
        ("NoSuchBucket", 404, None, ["error[NOT_FOUND]", "the bucket does not exist", "create the bucket"]),
        ("PermanentRedirect", 301, None, ["error[IO]", "another region", "stores.s3.region"]),
        ("AccessDenied", 403, lambda request: request.method == "PUT", ["error[PERMISSION_DENIED]", "s3:PutObject"]),
        ("AccessDenied", 403, lambda request: "delete" in request.args, ["failed to delete", "s3:DeleteObject"]),
    ],
)
@pytest.mark.core
def test_a_mistake_gets_its_cause_and_its_remedy(cli, stub, code, status, is_refused, expected):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/root"
    stub.intercept = lambda request: error(code, status) if not is_refused or is_refused(request) else None
    message = cli.fails("table", "create", "-f", "-", stdin=json.dumps(SPEC), code=None)
    assert [text for text in expected if text not in message] == [], message


def test_an_error_does_not_repeat_the_session_token(cli, stub):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/root"
    answer = xml(Error=xml(Code="ExpiredToken", Message="It has expired") + "<Token-0>planted</Token-0>")
    stub.intercept = lambda request: Response(answer, status=400)
    message = cli.fails("table", "create", "-f", "-", stdin=json.dumps(SPEC))
    assert "It has expired" in message
    assert "planted" not in message


def test_an_expired_token_is_named_although_the_answer_to_head_has_no_body(cli, stub):
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    stub.intercept = lambda request: error("ExpiredToken", 400)
    assert "credentials have expired" in cli.fails("apply", "t", "s3://landing/in/1.csv", code=None)


@pytest.mark.parametrize(
    "answer",
    [
        xml(Error=xml(Code="SlowDown")),
        xml(DeleteResult=xml(Error=xml(Key="{key}", Code="InternalError", Message="Try again"))),
    ],
)
def test_a_batch_delete_that_fails_inside_a_successful_answer_is_retried(cli, stub, answer):
    answers = [answer]

    def fail_once(request):
        if "delete" in request.args and answers:
            key = re.search("<Key>(.*?)</Key>", request.get_data(as_text=True))[1]
            return Response(answers.pop().format(key=key))

    cli.env["TIDEGATE_LAKE"], stub.intercept = "s3://lake/root", fail_once
    cli.create(SPEC)
    assert answers == [] and [key for key in stub.objects if "probe" in key] == []


def test_a_key_that_looks_like_an_error_code_can_be_uploaded_in_parts(cli, stub):
    # The probe uploads in parts, and the answer to its last request repeats the key.
    cli.env |= {"TIDEGATE_LAKE": "s3://lake/root/SlowDown/InternalError", "TIDEGATE_STORES_RETRY_TIMEOUT": "1s"}
    cli.create(SPEC)
    assert cli.rows("t") == []


@pytest.mark.parametrize("store", ["gcs", "onelake", "s3 without batch deletes"])
def test_only_an_empty_object_with_an_unaddressable_key_is_skipped(cli, stub, store):
    source = f"{STORES[store][0]}/in/"
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    stub.objects |= {"in/1.csv": b"id,seq\n1,1\n", "in//": b"", "in/./": b""}
    assert 'skipped the empty object "in//"' in cli.run("apply", "t", source).stderr
    stub.objects |= {"in/2.csv": b"id,seq\n2,1\n", "in//3.csv": b"id,seq\n3,1\n"}
    assert 'object "in//3.csv": cannot be read' in cli.fails("apply", "t", source, code=None)
    assert cli.rows("t") == [{"id": 1, "seq": 1}]


def test_a_stalled_upload_is_retried(cli, stub):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/root"
    cli.create(SPEC)
    answers = [error("RequestTimeout", 400)]
    stub.intercept = lambda request: answers.pop() if answers and request.path.endswith(".parquet") else None
    cli.apply("t", [{"id": 1, "seq": 1, "part": "a"}])
    assert (answers, len(cli.rows("t"))) == ([], 1)
