"""A holdfast that runs: started on free ports of 127.0.0.1, asked over HTTP, and ended whatever happens.

Waits are long, since tests share their machine with much else; they end as soon as what they wait for is so.
"""

import http.client
import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request
from datetime import UTC, datetime


class FailedError(Exception):
    """Nothing more can be said about a part: its text is the break."""


STARTED = set()
ENDING = threading.Event()


def end_started():
    """Nothing outlives this check, however it ends."""
    ENDING.set()
    for process in list(STARTED):
        process.kill()
        process.wait()


def now():
    return datetime.now(UTC)


def read_time(text):
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


GIVEN = set()


def free_port():
    """Another one each time.

    Below the ports that systems give to outgoing connections: one of those could take it before its server does.
    """
    while True:
        port = random.randrange(21_000, 32_000)
        with socket.socket() as tried:
            try:
                tried.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in GIVEN:
            GIVEN.add(port)
            return port


def environment(**more):
    """That of this process, without what configures a holdfast; its last words are a reason, no backtrace."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    return inherited | {"RUST_BACKTRACE": "0"} | more


def run(binary, *arguments, cwd=None, **variables):
    """A command that ends by itself."""
    if ENDING.is_set():
        raise FailedError("interrupted")
    return subprocess.run(
        [binary, *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        cwd=cwd,
        env=environment(**variables),
        stdin=subprocess.DEVNULL,
        check=False,
    )


class Node:
    """`holdfast up` in a folder with data, and with config.toml if it is not one of the shipped defaults."""

    def __init__(self, binary, folder, **variables):
        self.binary, self.folder, self.log = binary, folder, folder / "up.log"
        self.process, self.patience, self.variables = None, 60, variables
        self.start()

    def start(self):
        if ENDING.is_set():
            raise FailedError("interrupted")
        http, listen = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.url = f"http://{http}"
        config = ["--config", "config.toml"] if (self.folder / "config.toml").exists() else []
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [self.binary, "up", *config, "--data", "data", "--http", http, "--listen", listen],
                cwd=self.folder,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env=environment(**self.variables),
            )
        STARTED.add(self.process)
        end = time.monotonic() + 120
        while self.get("/readyz")[0] != 200:
            if self.process.poll() is not None or time.monotonic() > end or ENDING.is_set():
                self.stop(signal.SIGKILL)
                lines = self.log.read_text(errors="replace").splitlines()
                said = [line for line in lines if line.strip() and not line.startswith("note: ")]
                raise FailedError(f"`up` does not become ready on it: {' / '.join(said[-2:])}")
            time.sleep(0.05)

    def stop(self, how=signal.SIGTERM):
        if self.process.poll() is None:
            self.process.send_signal(how)
            try:
                self.process.wait(60)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        STARTED.discard(self.process)

    def ask(self, method, path, body=None, lines=None, **headers):
        """Status, headers and body, or the first `lines` of one that has no end; 0 if nobody answers."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        body = body.encode() if isinstance(body, str) else body
        request = urllib.request.Request(self.url + path, data=body, headers=headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                body = answer.read() if lines is None else b"".join(answer.readline() for _ in range(lines))
                return answer.status, answer.headers, body
        except urllib.error.HTTPError as error:
            return error.code, error.headers, error.read()
        except (OSError, http.client.HTTPException) as error:
            return 0, {}, str(error).encode()

    def get(self, path):
        status, _, body = self.ask("GET", path)
        return status, body

    def send(self, table, body, key=None, form="application/x-ndjson"):
        """What became of the changes. Sent again while the node is busy, of which none were counted then."""
        headers = {"Content_Type": form} | ({"Idempotency_Key": key} if key else {})
        end = time.monotonic() + 60
        while True:
            status, _, answer = self.ask("POST", f"/api/v1/ingest/{table}", body, **headers)
            if status == 200:
                return json.loads(answer)
            if status != 429 or time.monotonic() > end:
                raise FailedError(f"rows for {table} are refused: {status} {answer.decode(errors='replace')[:300]}")
            time.sleep(0.2)

    def query(self, sql):
        body = json.dumps({"sql": sql})
        status, _, answer = self.ask("POST", "/api/v1/query", body, Content_Type="application/json")
        try:
            return status, json.loads(answer)
        except ValueError:
            return status, {"detail": answer.decode(errors="replace")}

    def settled(self, sql, since):
        """The exact answer of a time after `since`."""
        end = time.monotonic() + self.patience
        while True:
            status, answer = self.query(sql)
            if status not in (200, 429, 503):
                raise FailedError(f"{sql}: {status} {answer.get('detail', answer)}")
            quality = answer.get("quality", {})
            as_of = quality.get("as_of")
            if quality.get("exact") and as_of and read_time(as_of) > since:
                return answer
            if time.monotonic() > end:
                # Others will not be either; it is enough to look at them.
                waited, self.patience = self.patience, 0.2
                instead = json.dumps(quality or answer, ensure_ascii=False)[:400]
                raise FailedError(f"{sql}: not exact after {waited} s: {status} {instead}")
            time.sleep(0.05)
