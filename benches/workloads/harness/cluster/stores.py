"""The stores that hold lakes and source files: a directory, or SeaweedFS on loopback."""

import json
import os
import shutil
import subprocess
import sys
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import boto3
import duckdb
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from harness.cluster.processes import Server, free_ports, wait_for

TESTS = Path(__file__).resolve().parents[4] / "tests"
sys.path.append(str(TESTS / "interop"))
from readers import open_duckdb  # noqa: E402

SEAWEEDFS = "seaweedfs=4.18"
# The servers within one SeaweedFS process.
PARTS = ["master", "volume", "filer", "s3"]
ACCESS_KEY, SECRET_KEY, REGION = "test", "test-secret", "us-east-1"
# The bucket of the source files.
SOURCES = "sources"
VOLUMES_PER_BUCKET = 7


class Store(ABC):
    title: str
    # The environment of a Tidegate process that uses the store.
    variables: dict[str, str]

    @abstractmethod
    def create(self, name: str) -> str:
        """Creates an empty location, and returns its path or URL."""

    @abstractmethod
    def delete(self, name: str) -> None: ...

    @abstractmethod
    def source_url(self, directory: Path) -> str:
        """The URL at which nodes read the files of a directory."""

    def open_reader(self) -> duckdb.DuckDBPyConnection:
        reader: duckdb.DuckDBPyConnection = open_duckdb(("httpfs", "delta"))
        reader.execute("SET memory_limit = '1GiB'; SET enable_external_file_cache = false")
        reader.execute("SET enable_progress_bar = false")
        return reader


class LocalStore(Store):
    title = "Local lake"

    def __init__(self, directory: Path, inputs: Path) -> None:
        self.directory, self.variables = directory, {"TIDEGATE_SOURCES_DIRECTORIES": str(inputs)}
        inputs.mkdir(exist_ok=True)

    def create(self, name: str) -> str:
        (self.directory / name).mkdir(parents=True)
        return str(self.directory / name)

    def delete(self, name: str) -> None:
        shutil.rmtree(self.directory / name)

    def source_url(self, directory: Path) -> str:
        return f"{directory.as_uri()}/"


class SeaweedStore(Store):
    """Each location is a bucket, because SeaweedFS frees disk space at once only when a bucket is deleted."""

    title = "SeaweedFS"

    def __init__(self, port: int, master_port: int) -> None:
        self.master = f"http://127.0.0.1:{master_port}"
        self.port, self.uploaded, endpoint = port, set[Path](), f"http://127.0.0.1:{port}"
        self.variables = {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": REGION,
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "TIDEGATE_SOURCES_PREFIXES": f"s3://{SOURCES}",
        }
        self.client = boto3.client(
            "s3",
            endpoint_url=endpoint,
            region_name=REGION,
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
            config=Config(s3={"addressing_style": "path"}, request_checksum_calculation="when_required"),
        )

    def is_ready(self) -> bool:
        with suppress(BotoCoreError, ClientError):
            self.client.list_buckets()
            # The volume server registers with the master some time after the S3 server responds.
            with urllib.request.urlopen(f"{self.master}/dir/status") as status:
                return bool(json.load(status)["Topology"]["Free"])
        return False

    def create(self, name: str) -> str:
        self.client.create_bucket(Bucket=name)
        # Without volumes, the first write to a bucket can wait half a minute for them.
        urllib.request.urlopen(f"{self.master}/vol/grow?collection={name}&count={VOLUMES_PER_BUCKET}").close()
        return f"s3://{name}/lake"

    def delete(self, name: str) -> None:
        self.client.delete_bucket(Bucket=name)

    def upload(self, path: Path) -> str:
        """Copies a file into the bucket of the sources, and returns the URL of its directory."""
        self.client.upload_file(str(path), SOURCES, f"{path.parent.name}/{path.name}")
        return f"s3://{SOURCES}/{path.parent.name}/"

    def source_url(self, directory: Path) -> str:
        for path in sorted(set(directory.iterdir()) - self.uploaded):
            self.upload(path)
            self.uploaded.add(path)
        return f"s3://{SOURCES}/{directory.name}/"

    def list_keys(self, bucket: str, prefix: str = "") -> Iterator[str]:
        for page in self.client.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix):
            yield from (item["Key"] for item in page.get("Contents", []))

    def read_objects(self, bucket: str) -> Iterator[tuple[str, bytes]]:
        for key in self.list_keys(bucket):
            try:
                yield key, self.client.get_object(Bucket=bucket, Key=key)["Body"].read()
            except self.client.exceptions.NoSuchKey:
                continue  # It was deleted after the listing.

    def delete_directory(self, url: str) -> None:
        """SeaweedFS frees the space at its next garbage collection."""
        bucket, _, path = url.removeprefix("s3://").partition("/")
        for key in self.list_keys(bucket, f"{path.rstrip('/')}/"):
            self.client.delete_object(Bucket=bucket, Key=key)

    def delete_sources(self) -> None:
        self.delete(SOURCES)
        self.create(SOURCES)
        self.uploaded.clear()

    def open_reader(self) -> duckdb.DuckDBPyConnection:
        reader = super().open_reader()
        reader.execute(f"""
            CREATE SECRET (TYPE s3, KEY_ID '{ACCESS_KEY}', SECRET '{SECRET_KEY}', REGION '{REGION}',
                ENDPOINT '127.0.0.1:{self.port}', URL_STYLE 'path', USE_SSL false)
        """)
        return reader


def find_weed() -> Path:
    """Takes `weed` from PATH, or installs it in the tools directory of the tests."""
    tools = Path(os.environ.get("CARGO_TARGET_DIR", TESTS.parent / "target"), "tools")
    variables = {"TIDEGATE_TEST_TOOLS": str(tools), **os.environ}
    found = subprocess.run([TESTS / "full/conda-tool", "weed", SEAWEEDFS], env=variables, stdout=subprocess.PIPE)
    if found.returncode:
        sys.exit("failed to install SeaweedFS; put `weed` on PATH, or pass --stores local")
    return Path(os.fsdecode(found.stdout.strip()), "weed").absolute()


@contextmanager
def seaweedfs(weed: Path, directory: Path) -> Iterator[SeaweedStore]:
    directory.mkdir()
    credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identities = [{"name": "bench", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}]
    (directory / "identities.json").write_text(json.dumps({"identities": identities}))
    names = [f"{part}.{port}" for part in PARTS for port in ("port", "port.grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    settings: dict[str, object] = {
        "dir": directory,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.telemetry": "false",
        # Every bucket takes several volumes, which use no disk space while they are empty.
        "volume.max": 256,
        "filer.localSocket": "filer.sock",
        "s3": "true",
        "s3.allowDeleteBucketNotEmpty": "true",
        "s3.config": "identities.json",
        "s3.localSocket": "s3.sock",
        "s3.port.iceberg": 0,
        **ports,
    }
    command = [str(weed), "-logtostderr", "server", *(f"-{name}={value}" for name, value in settings.items())]
    store = SeaweedStore(ports["s3.port"], ports["master.port"])
    server = Server("SeaweedFS", command, {}, directory)

    def is_ready() -> bool:
        server.require_running()
        return store.is_ready()

    try:
        wait_for("SeaweedFS", is_ready)
        store.create(SOURCES)
        yield store
    finally:
        server.process.kill()
        server.process.wait()
        shutil.rmtree(directory)
        # SeaweedFS has no setting for the location of these sockets.
        for part in PARTS:
            Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)
