"""An OpenID Connect provider whose answers a test can falsify."""

import json
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from authlib.oauth2.rfc7636 import create_s256_code_challenge
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey


class MockIdentity(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.is_down = False
        self.userinfo = {"sub": "1"}
        self.metadata = {
            "issuer": self.url,
            "id_token_signing_alg_values_supported": ["ES256"],
            "jwks_uri": f"{self.url}/keys",
            **{f"{name}_endpoint": f"{self.url}/{name}" for name in ("authorization", "token", "userinfo")},
        }
        self.userinfo_status = 200
        self._tokens = {}
        self.rotate_key()

    def rotate_key(self):
        self.key = ECKey.generate_key(auto_kid=True)

    def sign_with_secret(self):
        """Use the client's secret and publish no keys, as Authentik does without a signing key."""
        self.key = OctKey.generate_key(auto_kid=True)
        self.metadata["id_token_signing_alg_values_supported"] = ["HS256"]

    def authorize(self, url, claims):
        """Return the parameters with which a browser would come back from `url`."""
        query = dict(parse_qsl(urlsplit(url).query))
        now = int(time.time())
        standard = {"iss": self.url, "aud": "oah", "sub": "1", "iat": now, "exp": now + 600, "nonce": query["nonce"]}
        [algorithm] = self.metadata["id_token_signing_alg_values_supported"]
        token = jwt.encode({"alg": algorithm, "kid": self.key.kid}, standard | claims, self.key)
        self._tokens[query["code_challenge"]] = {"id_token": token, "access_token": "dummy", "token_type": "Bearer"}
        return {"code": "dummy", "state": query["state"]}

    def exchange(self, form):
        return self._tokens.pop(create_s256_code_challenge(form["code_verifier"]), {"error": "invalid_grant"})


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/keys":
            key = self.server.key
            self._send({"keys": [key.as_dict(private=False)]} if isinstance(key, ECKey) else {})
        elif self.path == "/userinfo":
            self._send(self.server.userinfo, self.server.userinfo_status)
        else:
            self._send(self.server.metadata)

    def do_POST(self):
        form = self.rfile.read(int(self.headers["content-length"])).decode()
        self._send(self.server.exchange(dict(parse_qsl(form))))

    def _send(self, document, status=200):
        self.send_response(503 if self.server.is_down else 400 if "error" in document else status)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *_):
        """Keep requests out of the test's output."""


@contextmanager
def mock_identity():
    with MockIdentity() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
