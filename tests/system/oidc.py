"""An OpenID Connect provider that logs everybody in at once, as a member of `groups`."""

import base64
import http.server
import json
import subprocess
import threading
import time
from contextlib import ExitStack
from urllib.parse import parse_qsl, urlencode, urlsplit

from tests.harness.process import scratch

CLIENT_ID = "dashboard"


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Provider:
    def __init__(self, stack: ExitStack) -> None:
        self.groups: list[str] = []
        self.key, self.nonce, provider = scratch(stack) / "key", "", self
        subprocess.run(["openssl", "genrsa", "-out", self.key, "2048"], check=True, capture_output=True)

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                url = urlsplit(self.path)
                query = dict(parse_qsl(url.query))
                if url.path == "/authorize":
                    provider.nonce = query.get("nonce", "")
                    self.send_response(302)
                    code = urlencode({"code": "code", "state": query["state"]})
                    self.send_header("Location", f"{query['redirect_uri']}?{code}")
                    self.end_headers()
                else:
                    self.send_response(200)
                    self.send_header("Content-Type", "application/json")
                    self.end_headers()
                    self.wfile.write(json.dumps(provider.document(url.path)).encode())

            do_POST = do_GET

            def log_message(self, format: str, *args: object) -> None:
                pass

        server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        self.issuer = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)

    def document(self, path: str) -> object:
        if path == "/token":
            return {"access_token": "access", "token_type": "Bearer", "expires_in": 3600, "id_token": self.id_token()}
        if path == "/keys":
            modulus = subprocess.check_output(["openssl", "rsa", "-in", self.key, "-noout", "-modulus"], text=True)
            return {"keys": [{"kty": "RSA", "e": "AQAB", "n": encode(bytes.fromhex(modulus.partition("=")[2]))}]}
        paths = {"authorization_endpoint": "/authorize", "token_endpoint": "/token", "jwks_uri": "/keys", "issuer": ""}
        return {key: self.issuer + it for key, it in paths.items()}

    def id_token(self) -> str:
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "exp": int(time.time()) + 3600, "nonce": self.nonce}
        claims |= {"sub": "ann", "email": "ann@example.org", "email_verified": True, "groups": self.groups}
        signed = ".".join(encode(json.dumps(it).encode()) for it in ({"alg": "RS256"}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed.encode())
        return f"{signed}.{encode(signature)}"
