"""Receives the notices of the alert that fires once for each newcomer, and judges them."""

import json
import threading
import time
from collections import Counter
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.checks.harness import Json

# These are about partitions, and come with outages.
UNDECIDED = ("unknown", "known")


class Webhook:
    def __init__(self, host: str, log: Path) -> None:
        # With the time of their arrival.
        self.notices: list[tuple[float, Json]] = []
        notices = self.notices

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                with log.open("a") as file:
                    print(time.strftime("%T"), json.dumps(body), file=file)
                notices.extend((time.time(), it) for it in body["notices"] if it["state"] not in UNDECIDED)
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        server = ThreadingHTTPServer((host, 0), Handler)
        self.url = f"http://{host}:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def delays(self, newcomers: dict[int, float]) -> dict[int, float]:
        """From each newcomer's order until its first notice."""
        firing = [(came, it) for came, it in self.notices[::-1] if it["state"] == "firing"]
        return {it["key"]: came - newcomers[it["key"]] for came, it in firing if it["key"] in newcomers}

    def untold(self, newcomers: dict[int, float]) -> str | None:
        untold = newcomers.keys() - self.delays(newcomers).keys()
        return f"no notice about {sorted(untold)}" if untold else None

    def wrong(self, newcomers: dict[int, float]) -> list[str]:
        """A `clear` may correct a check from before the order. Its commit takes less than a second."""

        def is_true(notice: Json) -> bool:
            checked = datetime.fromisoformat(notice["at"]).timestamp()
            return notice["key"] in newcomers and (notice["state"] != "clear" or checked < newcomers[notice["key"]] + 1)

        unmarked = Counter(it["key"] for _, it in self.notices if not it["maybe_repeated"])
        false = [it for _, it in self.notices if not is_true(it)]
        repeated = [key for key, count in unmarked.items() if count > 1]
        return [f"a false notice: {it}" for it in false] + [f"told twice, and not marked: {it}" for it in repeated]
