"""A webhook on loopback that records the messages of a pipeline."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

TOKEN = "secret-token"


@dataclass
class Receiver:
    url: str = ""
    status: int = 200
    # The statuses of the next requests, which take precedence.
    next_statuses: list[int] = field(default_factory=list)
    retry_after: int = 0
    # Slack requires a text.
    accepts: Callable[[dict[str, Any]], Any] = lambda message: message.get("text")
    requests: int = 0
    messages: list[dict[str, Any]] = field(default_factory=list)

    def alerts(self, section: str) -> list[tuple[str, str | None]]:
        """The kind and table of each alert that was `raised` or `resolved`."""
        return [(alert["kind"], alert["table"]) for message in self.messages for alert in message[section]]


@contextlib.contextmanager
def receiving() -> Iterator[Receiver]:
    receiver = Receiver()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            is_valid = self.headers["Content-Type"] == "application/json" and receiver.accepts(message)
            status = receiver.status if is_valid else 400
            if receiver.next_statuses:
                status = receiver.next_statuses.pop(0)
            receiver.requests += 1
            if status == 200:
                receiver.messages.append(message)
            self.send_response(status)
            self.send_header("Location", receiver.url)
            self.send_header("Retry-After", str(receiver.retry_after))
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        receiver.url = f"http://127.0.0.1:{server.server_port}/{TOKEN}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield receiver
        finally:
            server.shutdown()
