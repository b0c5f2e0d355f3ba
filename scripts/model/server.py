"""Processes of holdfast on free ports of loopback, and calls to them."""

import http.client
import json
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from truth import Json


class FailureError(Exception):
    """holdfast does not do what its documents say."""


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class Server:
    """`holdfast up`, and perhaps one more slave."""

    def __init__(self, binary: Path, folder: Path, patience: float) -> None:
        self.binary, self.folder, self.patience = binary, folder, patience
        self.config, self.data = folder / "cluster.toml", folder / "data"
        self.port, self.peer_port = 0, 0
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def spawn(self, name: str, *arguments: str | Path) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            command = [self.binary, *arguments, "--config", self.config]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.folder)

    def start(self) -> None:
        # Another program may take a port between the look for it and the start.
        for _ in range(20):
            self.port, self.peer_port = free_port(), self.peer_port or free_port()
            addresses = ["--http", f"127.0.0.1:{self.port}", "--listen", f"127.0.0.1:{self.peer_port}"]
            self.spawn("up", "up", "--data", self.data, *addresses)
            # While a tier is held, some partitions may not begin. So it need not be ready.
            self.wait("a start", lambda: None if self.has_ended() else self.trouble("/api/v1/definitions"))
            if not self.has_ended():
                return
            last = (self.folder / "up.log").read_text()[-600:]
            if "in use" not in last:
                break
            time.sleep(0.5)
        raise FailureError(f"it does not start: {last}")

    def start_slave(self) -> None:
        joining = ["--join", f"127.0.0.1:{self.peer_port}", "--data", str(self.folder / "slave")]
        self.spawn("slave", "node", "--role", "slave", "--name", "slave", *joining)

    def has_ended(self) -> bool:
        return self.processes["up"].poll() is not None

    def end(self, name: str, *, gently: bool = False) -> None:
        process = self.processes.pop(name)
        try:
            if gently:
                process.terminate()
                process.wait(self.patience)
        except subprocess.TimeoutExpired:
            raise FailureError(f"{name} does not end on SIGTERM") from None
        finally:
            process.kill()
            process.wait()

    def end_all(self) -> None:
        for name in list(self.processes):
            self.end(name)

    def command(self, *arguments: str | Path) -> None:
        try:
            command = [self.binary, *arguments]
            done = subprocess.run(command, capture_output=True, text=True, timeout=self.patience, check=False)
        except subprocess.TimeoutExpired:
            raise FailureError(f"holdfast {arguments[0]} does not end") from None
        if done.returncode != 0:
            raise FailureError(f"holdfast {arguments[0]} fails: {done.stderr}")

    def call(
        self, method: str, path: str, body: Json | str | None = None, key: str = "", timeout: float = 0
    ) -> tuple[int, Json]:
        """The status is 0 if there was no answer."""
        headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout or self.patience)
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
            response = connection.getresponse()
            content = response.read()
            return response.status, json.loads(content) if content[:1] == b"{" else {}
        except (OSError, http.client.HTTPException) as error:
            return 0, {"detail": repr(error)}
        finally:
            connection.close()

    def trouble(self, path: str, method: str = "GET", body: Json | None = None) -> str | None:
        """Why a request has failed that may succeed later."""
        status, answer = self.call(method, path, body)
        if status not in (0, 200, 202, 204, 409, 429, 503, 504):
            raise FailureError(f"{method} {path}: {status} {answer}")
        return None if 200 <= status < 300 else f"{status} {answer}"

    def put(self, path: str, body: Json | None = None) -> None:
        self.wait(f"PUT {path}", lambda: self.trouble(path, "PUT", body))

    def define(self, definitions: Json) -> None:
        """Does not wait for a changed metric to change over, as the request itself would."""

        def trouble() -> str | None:
            status, answer = self.call("PUT", "/api/v1/definitions", definitions, timeout=0.3)
            if status in (400, 422):
                raise FailureError(f"definitions are refused: {answer}")
            if status == 200:
                return None
            planned = self.call("PUT", "/api/v1/definitions?dry_run=true", definitions)[1]
            return None if planned.get("changes") == [] else f"{status} {answer} {planned}"

        self.wait("definitions to be in force", trouble)

    def wait(self, what: str, trouble: Callable[[], str | None]) -> None:
        """Until there is no trouble."""
        end, pause = time.monotonic() + self.patience, 0.01
        while (last := trouble()) is not None:
            if time.monotonic() > end:
                raise FailureError(f"waited {self.patience:.0f} s for {what}: {last}")
            time.sleep(pause)
            pause = min(pause * 1.5, 0.5)
