"""A store that keeps work unfinished for as long as a test needs."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

EVENT = b'{"id": 1, "seq": 1}\n'


@contextmanager
def held_store():
    """An S3 endpoint whose every object is one event. It holds all requests but HEAD until `release` is set."""
    is_held, release = threading.Event(), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(206 if "range" in self.headers else 200)
            self.send_header("content-length", str(len(EVENT)))
            self.send_header("content-range", f"bytes 0-{len(EVENT) - 1}/{len(EVENT)}")
            self.send_header("etag", '"1"')
            self.send_header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")
            self.end_headers()

        def do_GET(self):
            is_held.set()
            release.wait()
            self.do_HEAD()
            self.wfile.write(EVENT)

        do_PUT = do_POST = do_DELETE = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        env = {"AWS_ENDPOINT": f"http://127.0.0.1:{server.server_port}", "AWS_ALLOW_HTTP": "true"}
        env |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        env |= {f"TIDEGATE_{setting}_PREFIXES": "s3://landing/" for setting in ("SOURCES", "EXPORTS")}
        env["TIDEGATE_STORES_RETRY_TIMEOUT"] = "15m"
        yield SimpleNamespace(env=env, is_held=is_held, release=release)
        release.set()
        server.shutdown()
