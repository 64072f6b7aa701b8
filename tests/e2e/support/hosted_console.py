"""The console of a command that runs with `--http`."""

import json
import re
import urllib.error
import urllib.request


class Console:
    def __init__(self, diagnostics, eventually):
        found = eventually(lambda: re.search(r"console on ((\S+)/#token=(\S+))\n", diagnostics()))
        self.link, self.url, self.token = found.groups()
        self.responses = []

    def call(self, path, body=None, status=200, **headers):
        """Gets a route of the API, or posts a body to it."""
        headers = {"content-type": "application/json", "authorization": f"Bearer {self.token}"} | headers
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.url}/api/{path}", data, {k: v for k, v in headers.items() if v})
        try:
            response = urllib.request.urlopen(request)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            self.responses.append(response.read().decode())
        assert response.status == status, self.responses[-1]
        return json.loads(self.responses[-1])
