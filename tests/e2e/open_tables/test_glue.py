"""Entries in AWS Glue, against a mock on loopback."""

import pytest
from open_tables_rig import alter, assert_same, delta_rows, events, load, spec
from pyiceberg.catalog import load_catalog
from werkzeug import Response

SPEC = spec("Shop.orders", glue_database="lake", deleted_file_retention="0s", maintenance="manual")
NAME = SPEC["name"]


def glue_rows(aws):
    settings = {"glue.endpoint": aws.endpoint, "s3.endpoint": aws.endpoint, "client.region": "us-east-1"}
    settings |= {"client.access-key-id": "test", "client.secret-access-key": "test"}
    return load_catalog("glue", type="glue", **settings).load_table("lake.shop_orders").scan().to_arrow()


def entries(aws, database="lake"):
    return aws.glue.get_tables(DatabaseName=database)["TableList"]


@pytest.mark.core
def test_an_entry_follows_its_table(cli, aws, free_port):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/tables"
    cli.create(SPEC)
    load(cli, NAME)
    registered = delta_rows(cli, NAME)
    assert_same(registered, glue_rows(aws))
    columns = [(own["Name"], own["Type"]) for own in entries(aws)[0]["StorageDescriptor"]["Columns"]]
    assert columns == [("id", "bigint"), ("seq", "bigint"), ("op", "string"), ("note", "string")]
    assert '"lake"."shop_orders"' in cli.run("table", "connect", NAME, "--engine", "athena").stdout

    # While Glue is unreachable, batches succeed and vacuum keeps what the entry needs.
    down = {"AWS_ENDPOINT_URL_GLUE": f"http://127.0.0.1:{free_port()}"}
    cli.apply(NAME, events(range(40), 4), env=down)
    cli.run("optimize", NAME, "--full", env=down)
    cli.run("vacuum", NAME, env=down)
    status = cli.json("table", "describe", NAME)["iceberg"]
    assert (status["version"], status["lag_versions"]) == (5, 2) and "GetTable failed" in status["error"]
    assert_same(registered, glue_rows(aws))
    cli.run("vacuum", NAME)
    assert_same(delta_rows(cli, NAME), glue_rows(aws))

    cli.apply(NAME, events([1], 5))
    assert entries(aws)[0]["StorageDescriptor"]["Location"] == "s3://lake/tables/_iceberg/Shop/orders"
    assert_same(delta_rows(cli, NAME), glue_rows(aws))

    alter(cli, SPEC | {"iceberg_version": 3})
    cli.apply(NAME, events([2], 6, "d"))
    assert_same(delta_rows(cli, NAME), glue_rows(aws))

    aws.glue.create_database(DatabaseInput={"Name": "other"})
    alter(cli, SPEC | {"glue_database": "other"})
    assert (len(entries(aws)), len(entries(aws, "other"))) == (0, 1)
    cli.run("table", "drop", NAME, "--yes")
    assert entries(aws, "other") == [] and [own.key for own in aws.bucket.objects.all()] == [
        "tables/tidegate-pipelines/.owner.json"
    ]


def test_an_entry_of_another_table_is_left_alone(cli, aws):
    cli.create(SPEC | {"name": "shop_orders"})
    before = entries(aws)
    cli.create(SPEC)
    cli.apply(NAME, events([1], 1))
    assert "belongs to another table" in cli.json("table", "describe", NAME)["iceberg"]["error"]
    cli.run("table", "drop", NAME, "--yes")
    assert entries(aws) == before


def test_a_missing_database_is_reported(cli, aws):
    cli.create(SPEC | {"glue_database": "missing"})
    assert "create the database" in cli.run("table", "describe", NAME).stdout


def test_throttling_is_retried(cli, aws):
    throttled = [Response('{"__type": "ThrottlingException"}', 400)] * 2
    aws.intercept = lambda request, forward: throttled.pop() if throttled else forward()
    cli.create(SPEC)
    assert (throttled, len(entries(aws))) == ([], 1)


@pytest.mark.parametrize("choice", ["--as-copy", "--take-over"])
def test_a_copy_of_the_lake_changes_an_entry_only_if_it_takes_over(cli, aws, choice):
    cli.env["TIDEGATE_LAKE"] = "s3://lake/tables"
    cli.create(SPEC)
    load(cli, NAME)
    before = entries(aws)
    for own in list(aws.bucket.objects.all()):
        aws.bucket.put_object(Key=f"copy/{own.key}", Body=own.get()["Body"].read())
    cli.env |= {"TIDEGATE_LAKE": "s3://lake/copy/tables", "TIDEGATE_LOCAL": str(cli.cwd / "copy")}
    cli.run("recover")
    cli.apply(NAME, events(range(40), 4))
    assert entries(aws) == before

    cli.run("recover", choice)
    cli.apply(NAME, events(range(40), 5))
    if choice == "--take-over":
        assert_same(delta_rows(cli, NAME), glue_rows(aws))
    else:
        cli.run("table", "drop", NAME, "--yes")
        assert entries(aws) == before
