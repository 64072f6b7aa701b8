"""Starts nodes with authentication, TLS and an HTTP listener, all on loopback."""

import contextlib
import datetime
import hashlib
import http.server
import ipaddress
import json
import ssl
import threading
import urllib.error
import urllib.request

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

ROLES = {
    "reader": "reader:shop.*",
    "writer": "writer:shop.*",
    "outsider": "writer:hr.*",
    "monitor": "monitor",
    "operator": "operator",
    "admin": "admin",
}
TOKENS = {name: f"planted-secret-of-{name}" for name in ROLES}
EVENT = {"id": 1, "seq": 1, "note": "planted-row-value"}


def spec(name, **fields):
    schema = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "note", "type": "string"}]
    return {"name": name, "schema": schema, "keys": ["id"], "sequence_by": "seq"} | fields


def acting_as(name):
    return {"TIDEGATE_TOKEN": TOKENS[name]}


class Authority:
    """A certificate authority whose certificate is at `path`."""

    def __init__(self, directory, name):
        self.directory, self.name, self.key = directory, name, ec.generate_private_key(ec.SECP256R1())
        self.path = directory / f"{name}.pem"
        self.path.write_bytes(self.sign(name, self.key, x509.BasicConstraints(ca=True, path_length=None)))

    def sign(self, name, key, extension):
        now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={text}") for text in (self.name, name))
        serial = x509.random_serial_number()
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), serial, now - 30 * day, now + day)
        certificate = builder.add_extension(extension, critical=True).sign(self.key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM)

    def issue(self, name, dns=None):
        """Returns one file with the certificate and its key."""
        key = ec.generate_private_key(ec.SECP256R1())
        host = x509.DNSName(dns) if dns else x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        path = self.directory / f"{name}.pem"
        path.write_bytes(self.sign(name, key, x509.SubjectAlternativeName([host])) + key.private_bytes(*form))
        return path


class Rig:
    def __init__(self, request):
        for fixture in ("cli", "serve", "free_port", "eventually"):
            setattr(self, fixture, request.getfixturevalue(fixture))
        self.directory = self.cli.cwd
        self.authority = Authority(self.directory, "node-ca")
        pair = self.authority.issue("node")
        self.tls = {"certificate": pair, "key": pair, "peer_ca": self.authority.path}
        tokens = [
            {"name": name, "sha256": hashlib.sha256(TOKENS[name].encode()).hexdigest(), "roles": [role]}
            for name, role in ROLES.items()
        ]
        tokens_file = self.cli.write("tokens.json", json.dumps({"tokens": tokens}))
        self.auth = {"tokens_file": tokens_file, "audit_log": self.directory / "audit.jsonl"}

    def node(self, port=None, env=None, **config):
        """Starts a node. Its command line acts as the admin."""
        port, http = port or self.free_port(), f"127.0.0.1:{self.free_port()}"
        file = self.cli.write(f"node-{port}.json", json.dumps(config, default=str))
        node = self.serve("--config", file, "--http", http, data=f"data-{port}", port=port, env=env)
        scheme = "https" if "tls" in config else "http"
        node.config, node.http, node.endpoint = config, f"{scheme}://{http}", f"{scheme}://127.0.0.1:{port}"
        node.env |= acting_as("admin")
        node.env |= {"TIDEGATE_ENDPOINT": node.endpoint, "TIDEGATE_CA_CERT": str(self.authority.path)}
        self.eventually(lambda: node.http in node.log.read_text() or node.process.poll() is not None)
        assert node.process.poll() is None, node.log.read_text()
        return node

    def cluster(self, voters=3, workers=0, **config):
        """Starts a cluster with TLS and authentication, and waits until it is complete."""
        ports = [self.free_port() for _ in range(voters)]
        peers = [f"https://127.0.0.1:{port}" for port in ports]
        config |= {"tls": self.tls, "auth": self.auth, "lake": self.directory / "lake", "cluster": {"peers": peers}}
        nodes = [self.node(port, **config) for port in ports]
        nodes += [self.node(roles=["worker"], **config) for _ in range(workers)]
        self.eventually(lambda: all(map(self.is_ready, nodes)))
        self.eventually(lambda: sum("worker" in node["roles"] for node in status(nodes[0])["nodes"]) == len(nodes))
        return nodes

    def fetch(self, node, path, token=TOKENS["admin"], body=None, headers=None):
        """Returns the HTTP status and the text of a response."""
        headers = {"content-type": "application/json"} | (headers or {})
        if token:
            headers["authorization"] = f"Bearer {token}"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.authority.path)
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(node.http + path, data, headers)
        try:
            response = urllib.request.urlopen(request, context=context)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode()

    def is_ready(self, node):
        return self.fetch(node, "/readyz", token=None)[0] == 200

    def metrics(self, node):
        samples = (line.rsplit(" ", 1) for line in self.fetch(node, "/metrics")[1].splitlines() if line[0] != "#")
        return {series: float(value) for series, value in samples}

    def audit(self):
        return [json.loads(line) for line in self.auth["audit_log"].read_text().splitlines()]


def status(node):
    return node.json("cluster", "status", code=None)


def kill(*nodes):
    for node in nodes:
        node.process.kill()
        node.process.wait()


@contextlib.contextmanager
def http_stub(respond):
    """Serves `respond(request) -> (status, text)` on loopback, and yields the URL."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            code, text = respond(self)
            self.send_response(code)
            self.end_headers()
            self.wfile.write(text.encode())

        do_PUT = do_POST = do_HEAD = do_DELETE = do_GET

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def held_downloads(aws):
    """Keeps batches that read from the bucket `landing` running."""
    release = threading.Event()

    def hold(request, forward):
        if request.method == "GET" and request.path.startswith("/landing/"):
            release.wait(300)
        return forward()

    aws.intercept = hold
    try:
        yield
    finally:
        release.set()


def start_pipeline(node, landing, **fields):
    """Feeds the tables `landed.NAME` from the directories `NAME` under `landing`. `fields` replace the file's."""
    defaults = {field: value for field, value in spec("", on_invalid="fail").items() if field != "name"}
    pipeline = {
        "name": "landing",
        "source": {"format": "flat", "path": str(landing)},
        "trigger": {"interval": "500ms"},
        "defaults": defaults,
        "tables": [{"match": "*", "name": "landed.{table}"}],
    } | fields
    node.run("pipeline", "create", "-f", node.write("pipeline.json", json.dumps(pipeline)))
