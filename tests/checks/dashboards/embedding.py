"""A platform's site on loopback that embeds a dashboard for its sellers. Its origin is not holdfast's."""

import secrets
import threading
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.checks.harness import FailureError, Server

PAGE = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Your shop</title><link rel="icon" href="data:,">
<script type="module" src="{server}/embed.js"></script>
<holdfast-dashboard name="{name}" span="{span}" token-url="{token_url}"></holdfast-dashboard>{more}"""


class Site:
    """The server's configuration needs `origin` in cors_origins, and the file jwt.secret, which this writes."""

    def __init__(self, server: Server, rights: Sequence[str] = ()) -> None:
        """`rights`: flags of `holdfast token`, in place of a list with only the dashboard."""
        self.server, self.rights = server, rights
        self.tokens: dict[tuple[str, str], str] = {}
        files: dict[str, str] = {}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                content = files.get(self.path, "").encode()
                self.send_response(200 if content else 404)
                self.send_header("Content-Type", "text/plain" if self.path.endswith("/token") else "text/html")
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *_: object) -> None:
                pass

        listener = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        self.files, self.origin = files, f"http://127.0.0.1:{listener.server_port}"
        (server.folder / "jwt.secret").write_text(secrets.token_hex(32))

    def token(self, dashboard: str, seller: str) -> str:
        """Without `rights` it may read nothing else."""
        if (dashboard, seller) not in self.tokens:
            rights = ["--sub", seller, "--key", seller, "--expires-in", "12h"]
            rights += self.rights or ["--dashboard", dashboard]
            signed = self.server.run("token", "--config", self.server.config, *rights)
            if signed.returncode != 0:
                raise FailureError(f"holdfast token fails: {signed.stderr}")
            self.tokens[dashboard, seller] = signed.stdout.strip()
        return self.tokens[dashboard, seller]

    def headers(self, dashboard: str, seller: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token(dashboard, seller)}"}

    def page(self, dashboard: str, seller: str, span: str, more: str = "") -> str:
        """The address of a seller's page, which ends with the HTML `more`."""
        path = f"/{dashboard}/{seller}"
        self.files[f"{path}/token"] = self.token(dashboard, seller)
        page = PAGE.format(server=self.server.url, name=dashboard, span=span, token_url=f"{path}/token", more=more)
        self.files[f"{path}/{span}"] = page
        return f"{self.origin}{path}/{span}"
