"""The servers of this suite, as a pytest plugin."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from support.token_server import TokenServer


class Broker:
    def __init__(self, directory, ports, keys_url):
        self.directory, self.ports, self.keys_url = directory, ports, keys_url
        self.settings = {"bootstrap.servers": f"127.0.0.1:{ports[0]}", "log_level": 0, "reconnect.backoff.max.ms": 500}

    def start(self):
        command = [Path(__file__).with_name("broker"), self.directory, *map(str, self.ports), self.keys_url]
        self.process = subprocess.Popen(command)
        self.admin = AdminClient(self.settings)
        self.admin.list_topics(timeout=240)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def send(self, topic, records, partition=0, producer=None, **options):
        producer = Producer(self.settings) if producer is None else producer
        for key, value in records:
            producer.produce(topic, value and json.dumps(value), json.dumps(key), partition, **options)
        assert producer.flush(120) == 0

    def read(self, topic, partitions):
        """The records that a topic still holds."""
        options = {"group.id": "reader", "enable.partition.eof": True, "enable.auto.commit": False}
        with contextlib.closing(Consumer(self.settings | options)) as consumer:
            consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(partitions)])
            records, ended = [], set()
            while len(ended) < partitions:
                record = consumer.poll(120)
                if error := record.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    ended.add(record.partition())
                else:
                    records.append(record)
            return records

    def source(self, topic, **options):
        kafka = {"brokers": [self.settings["bootstrap.servers"]], "topics": [topic]}
        return {"format": "debezium", "kafka": kafka | options}


@pytest.fixture(scope="session")
def provider():
    """The identity provider of the broker's OAuth listener."""
    with TokenServer() as server:
        yield server


@pytest.fixture(scope="module")
def broker(tmp_path_factory, free_port, provider):
    broker = Broker(tmp_path_factory.mktemp("kafka"), [free_port() for _ in range(4)], provider.keys_url)
    try:
        broker.start()
        yield broker
    finally:
        broker.kill()


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def spawn(stack, *command):
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.kill)
    return process


def start_postgres(stack, port):
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    # PostgreSQL does not run as root.
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(directory, user)
    options = dict(user=user, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["initdb", "-N", "-A", "trust", "-U", "postgres", "-E", "UTF8", "data"], **options)
    settings = f"-F -h 127.0.0.1 -p {port} -k {directory} -c wal_level=logical -c wal_sender_timeout=0"
    subprocess.run(["pg_ctl", "-D", "data", "-l", "log", "-o", settings, "start"], **options)
    stack.callback(subprocess.run, ["pg_ctl", "-D", "data", "-m", "immediate", "stop"], **options)
    return f"postgresql://postgres@127.0.0.1:{port}/postgres"


def run_connector(stack, broker, name, directory, settings):
    """Starts Debezium with settings that are separated by spaces."""
    common = f"name={name} topic.prefix={name} offset.storage.file.filename={directory}/{name}-offsets"
    java = ["java", "-Xmx400m", "-XX:TieredStopAtLevel=1", "KafkaConnector"]
    arguments = f"{common} offset.flush.interval.ms=3000 {settings}".split()
    return spawn(stack, *java, broker.settings["bootstrap.servers"], *arguments)


def start_connector(stack, broker, name, database_port, directory, extra=""):
    settings = (
        "connector.class=io.debezium.connector.postgresql.PostgresConnector plugin.name=pgoutput "
        f"database.hostname=127.0.0.1 database.port={database_port} database.user=postgres database.dbname=postgres "
        f"provide.transaction.metadata=true {extra}"
    )
    return run_connector(stack, broker, name, directory, settings)


def record_capture(name, capture):
    """With TIDEGATE_TEST_RECORD=1, replaces a capture that the default tier replays."""
    if os.environ.get("TIDEGATE_TEST_RECORD") == "1":
        path = Path(__file__).parents[2] / "e2e/pipelines/captures" / f"{name}.json"
        path.write_text(json.dumps(capture, indent=0) + "\n")
