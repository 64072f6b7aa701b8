"""An OAuth identity provider on loopback, with the client credentials grant of RFC 6749 and RS256 tokens."""

import base64
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote_plus

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

CLIENT, SECRET = "tidegate", "open-sesame"
# The audience that each scope grants.
AUDIENCES = {"read": "kafka", "schemas": "registry", "payroll": "payroll"}


class Handler(BaseHTTPRequestHandler):
    def reply(self, status, body):
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_GET(self):
        key = jwt.algorithms.RSAAlgorithm.to_jwk(self.server.key.public_key(), as_dict=True)
        self.reply(200, {"keys": [key | {"kid": "1", "alg": "RS256"}]})

    def do_POST(self):
        form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
        scope, server = form.get("scope", ["read"])[0], self.server
        if server.is_down:
            return self.reply(503, {})
        # RFC 6749, section 2.3.1.
        credentials = base64.b64decode(self.headers["Authorization"].removeprefix("Basic ")).decode()
        if [unquote_plus(part) for part in credentials.split(":")] != [CLIENT, server.secret]:
            return self.reply(401, {"error": "invalid_client"})
        if form["grant_type"] != ["client_credentials"]:
            return self.reply(400, {"error": "unsupported_grant_type"})
        if scope not in AUDIENCES:
            return self.reply(400, {"error": "invalid_scope"})
        now = int(time.time())
        claims = {"iss": "test", "sub": CLIENT, "aud": AUDIENCES[scope], "scope": scope, "jti": str(len(server.issued))}
        token = jwt.encode(claims | {"iat": now, "exp": now + server.lifetime}, server.key, "RS256", {"kid": "1"})
        server.issued.append(token)
        self.reply(200, {"access_token": token, "token_type": "Bearer", "expires_in": server.lifetime})

    def log_message(self, *_):
        pass


class TokenServer(ThreadingHTTPServer):
    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        origin = "https://localhost" if tls else "http://127.0.0.1"
        self.key = rsa.generate_private_key(65537, 2048)
        self.url, self.keys_url = (f"{origin}:{self.server_port}/{path}" for path in ("token", "keys"))
        self.lifetime, self.is_down, self.issued, self.secret = 4, False, [], SECRET
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def accepts(self, token, audience):
        try:
            return bool(jwt.decode(token, self.key.public_key(), ["RS256"], audience=audience))
        except jwt.InvalidTokenError:
            return False

    def properties(self, scope="read"):
        """The properties of a librdkafka client, whose secret is in the variable `SECRET`."""
        login = {"method": "oidc", "token.endpoint.url": self.url, "client.id": CLIENT, "client.secret": "env:SECRET"}
        login = {f"sasl.oauthbearer.{name}": value for name, value in (login | {"scope": scope}).items()}
        return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanisms": "OAUTHBEARER"} | login
