#!/usr/bin/env python3
"""A shop's backend: serves its dashboard, and signs a token for the merchant who is logged in. Needs only Python.

backend.py SECRET_FILE [PORT] [HOLDFAST_URL]
"""

import base64
import hmac
import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

if len(sys.argv) < 2:
    sys.exit(__doc__)
SECRET = Path(sys.argv[1]).read_bytes().strip()
PORT = int(sys.argv[2]) if len(sys.argv) > 2 else 8000
HOLDFAST = sys.argv[3] if len(sys.argv) > 3 else "http://127.0.0.1:7070"
# Yours comes from the session of whoever is logged in, and never from the request.
MERCHANT = 1


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def token_for(merchant: int) -> str:
    """A JWT, as any library for them makes it."""
    claims = {"sub": f"merchant-{merchant}", "scope": "rows", "keys": [merchant], "exp": int(time.time()) + 600}
    message = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return f"{message}.{encoded(hmac.digest(SECRET, message.encode(), 'sha256'))}"


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/token":
            media, body = "application/json", json.dumps({"holdfast": HOLDFAST, "token": token_for(MERCHANT)})
        elif self.path in ("/", "/dashboard.js"):
            media, name = ("text/html", "index.html") if self.path == "/" else ("text/javascript", "dashboard.js")
            body = Path(__file__).with_name(name).read_text(encoding="utf-8")
        else:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Type", f"{media}; charset=utf-8")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body.encode())


server = ThreadingHTTPServer(("127.0.0.1", PORT), Shop)
print(f"the dashboard is at http://127.0.0.1:{server.server_port}/", flush=True)
server.serve_forever()
