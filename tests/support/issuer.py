"""An issuer of bearer tokens on loopback. `GET /keys` has its keys; `POST /token` returns a token for the client id."""

import json
import ssl
import threading
import time
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from broker.config import Issuer

NAME, AUDIENCE = "test-issuer", "kafka"
FLAWS = ("expired", "unsigned", "forged", "other-issuer", "other-audience")
"""As client ids, they get a token of ann with this flaw."""


class LocalIssuer:
    """A context manager. `config`: for a node. `loads` counts the requests for keys, `status` is their HTTP status."""

    def __init__(self, certificate=None):
        self.loads, self.status, self.key_id = 0, 200, ""
        self.rotate()
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._server.issuer = self
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self._server.server_port}"
        self.config = Issuer(f"{self.url}/keys", NAME, (AUDIENCE,))
        self.settings = {
            "sasl.oauthbearer.jwks.endpoint.url": self.config.jwks_url,
            "sasl.oauthbearer.expected.issuer": NAME,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
        }

    def rotate(self):
        self.key = rsa.generate_private_key(65537, 2048)
        self.key_id += "k"

    def keys(self):
        return {"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(self.key.public_key(), as_dict=True) | {"kid": self.key_id}]}

    def claims(self, user, **changes):
        """None removes a claim."""
        now = int(time.time())
        claims = {"sub": user, "iss": NAME, "aud": AUDIENCE, "iat": now, "exp": now + 3600} | changes
        return {name: value for name, value in claims.items() if value is not None}

    def token(self, user, **changes):
        match user:
            case "expired":
                return self.token("ann", exp=int(time.time()) - 31)
            case "unsigned":
                return jwt.encode(self.claims("ann"), None, "none", {"kid": self.key_id})
            case "forged":
                return f"{self.token('ann').rpartition('.')[0]}.{self.token('eve').rpartition('.')[2]}"
            case "other-issuer":
                return self.token("ann", iss=NAME[:-1])
            case "other-audience":
                return self.token("ann", aud="shop")
        return jwt.encode(self.claims(user, **changes), self.key, "RS256", {"kid": self.key_id})

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        issuer = self.server.issuer
        issuer.loads += 1
        self._send(issuer.status, issuer.keys())

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        client_id = b64decode(self.headers["Authorization"].split()[1]).decode().partition(":")[0]
        self._send(200, {"access_token": self.server.issuer.token(client_id), "token_type": "Bearer", "expires_in": 3600})

    def _send(self, status, document):
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Location", self.path)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
