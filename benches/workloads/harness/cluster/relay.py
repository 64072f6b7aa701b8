"""A relay on loopback between a node and the S3 server, which counts the bytes of index runs and data files.

The nodes' metrics count store requests, but neither their bytes nor the kind of object.
"""

import re
import socket
import socketserver
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

INDEX_DOWNLOAD = re.compile(rb"GET /\S+/_tidegate/index/[^/?\s]+\.run[? ]")
# Excludes the directories of the log and of private files, whose names start with an underscore.
DATA_UPLOAD = re.compile(rb"PUT (/[^_/?\s][^/?\s]*)+\.parquet[? ]")
CONTENT_LENGTH = re.compile(rb"^content-length: *(\d+)", re.IGNORECASE | re.MULTILINE)
END_OF_HEADERS = b"\r\n\r\n"
BUFFER_BYTES = 1 << 20


class Relay(socketserver.ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 1024

    def __init__(self, store_port: int) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.store_port, self.url = store_port, f"http://127.0.0.1:{self.server_address[1]}"
        # Bytes of HTTP bodies: `index` for downloaded runs, and `data` for uploaded data files.
        self.counts, self.lock = Counter[str](), threading.Lock()

    def count(self, kind: str, size: int) -> None:
        with self.lock:
            self.counts[kind] += size

    def reset(self) -> None:
        with self.lock:
            self.counts.clear()


class Connection(socketserver.StreamRequestHandler):
    """Forwards bytes unchanged. The client does not pipeline requests, so a response belongs to the latest one."""

    server: Relay
    disable_nagle_algorithm = True
    is_index = False
    # The received part of the response's headers, or None once they have ended.
    headers: bytes | None = None

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.store_port)) as store:
            store.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            responses = threading.Thread(target=self.forward_responses, args=[store], daemon=True)
            responses.start()
            with suppress(OSError):
                while self.forward_request(store):
                    pass
            with suppress(OSError):
                store.shutdown(socket.SHUT_RDWR)
            responses.join()

    def forward_request(self, store: socket.socket) -> bool:
        """Returns False if the client has closed the connection."""
        head = b""
        while not head.endswith(END_OF_HEADERS):
            if not (line := self.rfile.readline()):
                return False
            head += line
        self.is_index, self.headers = bool(INDEX_DOWNLOAD.match(head)), b""
        store.sendall(head)
        length, is_data = CONTENT_LENGTH.search(head), DATA_UPLOAD.match(head)
        remaining = int(length[1]) if length else 0
        while remaining:
            if not (chunk := self.rfile.read(min(remaining, BUFFER_BYTES))):
                return False
            if is_data:
                self.server.count("data", len(chunk))
            store.sendall(chunk)
            remaining -= len(chunk)
        return True

    def forward_responses(self, store: socket.socket) -> None:
        with suppress(OSError):
            while chunk := store.recv(BUFFER_BYTES):
                if self.is_index:
                    self.server.count("index", len(self.body_of(chunk)))
                self.connection.sendall(chunk)
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)

    def body_of(self, chunk: bytes) -> bytes:
        if self.headers is None:
            return chunk
        headers, end, body = (self.headers + chunk).partition(END_OF_HEADERS)
        self.headers = None if end else headers
        return body


@contextmanager
def relay(store_port: int) -> Iterator[Relay]:
    with Relay(store_port) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
