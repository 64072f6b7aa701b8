"""A mock Kafka cluster and schema registry, and pipelines that run in the background."""

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from pipeline_events import Database


class MockKafka:
    """librdkafka's mock cluster, which lives as long as its producer. Topics have four partitions."""

    def __init__(self):
        from confluent_kafka import Producer

        self.producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
        (broker,) = self.producer.list_topics(timeout=30).brokers.values()
        self.address = f"{broker.host}:{broker.port}"

    def send(self, topic, records, partition=None, **options):
        def encode(part):
            return part if part is None or isinstance(part, bytes) else json.dumps(part).encode()

        placement = {} if partition is None else {"partition": partition}
        for key, value in records:
            self.producer.produce(topic, key=encode(key), value=encode(value), **placement, **options)
        assert self.producer.flush(60) == 0

    def source(self, format="debezium", **options):
        return {"format": format, "kafka": {"brokers": [self.address], "topics": ["shop.*"]} | options}


@pytest.fixture
def kafka():
    return MockKafka()


@pytest.fixture
def registry():
    """Serves `schemas` by path, to the requests whose headers it `admits`. A path without a subject serves any."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.requests.append(self.path)
            path = self.path if self.path in server.schemas else self.path.partition("?subject=")[0]
            found = 200 if path in server.schemas else 404
            self.send_response(503 if server.is_down else found if server.admits(self.headers) else 401)
            self.end_headers()
            self.wfile.write(json.dumps(server.schemas.get(path, server.missing)).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url, server.requests, server.is_down = f"http://127.0.0.1:{server.server_port}", [], False
        server.schemas, server.admits, server.missing = {}, lambda headers: True, {"error_code": 40403}
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def db():
    return Database()


@pytest.fixture
def background(cli):
    """Starts `pipeline run` and returns its process."""
    processes = []

    def start(file, *args):
        processes.append(subprocess.Popen([cli.binary, "pipeline", "run", "-f", file, *args], cwd=cli.cwd, env=cli.env))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()
