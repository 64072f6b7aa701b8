import boto3
import pytest
from moto.server import ThreadedMotoServer


class Aws:
    """S3 and Glue on loopback, with the bucket and the database `lake`."""

    def __init__(self, endpoint):
        self.endpoint = endpoint
        settings = {"endpoint_url": endpoint, "region_name": "us-east-1"}
        settings |= {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
        self.glue, self.bucket = boto3.client("glue", **settings), boto3.resource("s3", **settings).Bucket("lake")
        self.bucket.create()
        self.glue.create_database(DatabaseInput={"Name": "lake"})
        self.env = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        self.env |= {"AWS_ENDPOINT": endpoint, "AWS_ENDPOINT_URL_GLUE": endpoint, "AWS_ALLOW_HTTP": "true"}


@pytest.fixture
def aws(cli):
    """Points `cli` at the mock server."""
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    aws = Aws(f"http://127.0.0.1:{server.get_host_and_port()[1]}")
    cli.env |= aws.env
    yield aws
    # The state of the mock outlives its server.
    aws.bucket.objects.delete()
    for database in aws.glue.get_databases()["DatabaseList"]:
        aws.glue.delete_database(Name=database["Name"])
    server.stop()


@pytest.fixture
def node(serve, free_port):
    """Starts nodes with an HTTP listener, at `node.http`."""

    def start(*args, token=None, **options):
        address = f"127.0.0.1:{free_port()}"
        started = serve("--http", address, *args, **options)
        started.http = f"http://{address}"
        started.env |= {"TIDEGATE_TOKEN": token} if token else {}
        started.json("table", "list")
        return started

    return start
