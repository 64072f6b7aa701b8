"""An S3 server on loopback (moto) that delays and records every request."""

import json
import logging
import subprocess
import sys
import threading
import time
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple


class Request(NamedTuple):
    start: float
    end: float
    method: str
    path: str
    downloaded: int


def round_trips(requests):
    """The longest chain of requests in which each starts after the previous one has ended."""
    count, reached = 0, 0.0
    for request in sorted(requests, key=lambda request: request.end):
        if request.start >= reached:
            count, reached = count + 1, request.end
    return count


class RecordedS3:
    def __init__(self, url, log):
        self.url, self.log = url, log
        self.env = {
            "AWS_ENDPOINT_URL": url,
            "AWS_REGION": "us-east-1",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }

    def take(self):
        """The requests since the last call."""
        return [Request(*json.loads(line)) for line in self.log.readlines()]


@contextmanager
def recorded_s3(directory, delay_seconds=0.0):
    """Runs the server with the bucket `lake`."""
    path = directory / "requests.jsonl"
    command = [sys.executable, __file__, path, str(delay_seconds)]
    with path.open("w+") as log, subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            url = f"http://127.0.0.1:{int(process.stdout.readline())}"
            urllib.request.urlopen(urllib.request.Request(f"{url}/lake", method="PUT")).close()
            yield RecordedS3(url, log)
        finally:
            process.kill()


def serve(path, delay_seconds):
    from moto.moto_server.werkzeug_app import create_backend_app
    from werkzeug.serving import make_server

    # moto checks a condition and writes in two steps, so only the delay is concurrent.
    backend, lock = create_backend_app("s3"), threading.Lock()

    def application(request, respond):
        start = time.time()
        method = "LIST" if "list-type" in request["QUERY_STRING"] else request["REQUEST_METHOD"]
        time.sleep(delay_seconds)
        with lock, path.open("a") as log:
            body = b"".join(backend(request, respond))
            print(json.dumps([start, time.time(), method, request["PATH_INFO"], len(body)]), file=log)
        return [body]

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", 0, application, threaded=True)
    print(server.port, flush=True)
    server.serve_forever()


if __name__ == "__main__":
    serve(Path(sys.argv[1]), float(sys.argv[2]))
