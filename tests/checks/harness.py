"""Starts holdfast on free ports of loopback, calls it, waits for it, measures it and ends it, for all scripts."""

import http.client
import json
import os
import socket
import subprocess
import time
from collections import deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any, Self

Json = dict[str, Any]
Body = Json | list[Json] | str | bytes | None
Process = subprocess.Popen[bytes]
CSV = {"Content-Type": "text/csv"}
REPOSITORY = Path(__file__).resolve().parents[2]
SERVICES = REPOSITORY / "scripts/services"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve()
RELEASE_BINARY = TARGET / "release/holdfast"

# The oldest are let go. Else a run with hundreds of servers would have too many open files.
_reserved: deque[socket.socket] = deque(maxlen=256)


class FailureError(Exception):
    """holdfast does not do what its documents say."""


class RequestError(FailureError):
    """A request is refused. The status is 0 if there was no answer."""

    def __init__(self, request: str, status: int, problem: Json) -> None:
        super().__init__(f"{request}: {status or 'no answer'} {problem}")
        self.status, self.problem = status, problem


def free_port() -> int:
    """It stays free before a server's start, and between its starts."""
    # Bound but not listening: the kernel assigns the port to nobody else, and a server can still bind it.
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    _reserved.append(reserved)
    return int(reserved.getsockname()[1])


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def spawn(command: Sequence[str | Path], log: Path, cwd: Path, env: dict[str, str] | None = None) -> Process:
    with log.open("ab") as output:
        return subprocess.Popen(command, cwd=cwd, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def kill(process: Process) -> None:
    process.kill()
    process.wait()


def wait(what: str, trouble: Callable[[], str | None], patience: float, every: float = 0) -> None:
    """Until there is no trouble. A failed request is trouble, too. Without `every` the pauses grow."""
    end, pause = time.monotonic() + patience, 0.01
    while True:
        try:
            if (last := trouble()) is None:
                return
        except RequestError as error:
            last = str(error)
        if time.monotonic() > end:
            raise FailureError(f"waited {patience:.0f} s for {what}: {last}")
        time.sleep(every or pause)
        pause = min(pause * 1.5, 0.5)


def cpu_seconds(pid: int, *, with_ended_children: bool = False) -> float:
    """In user and kernel mode."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11 : 15 if with_ended_children else 13])) / os.sysconf("SC_CLK_TCK")


def proc_number(pid: int, name: str, file: str = "status") -> int:
    """Such as VmRSS, the resident memory in KiB, or VmHWM, its peak."""
    return int(Path(f"/proc/{pid}/{file}").read_text().partition(f"\n{name}:")[2].split()[0])


def document(content: bytes) -> Json:
    return dict(json.loads(content)) if content[:1] == b"{" else {}


class Client:
    """Calls a node. Each request has a new connection, unless it is given one."""

    def __init__(self, address: str, patience: float = 60) -> None:
        self.address, self.url, self.patience = address, f"http://{address}", patience

    def connect(self, timeout: float = 0) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.address, timeout=timeout or self.patience)

    def exchange(
        self,
        method: str,
        path: str,
        body: Body = None,
        headers: dict[str, str] | None = None,
        timeout: float = 0,
        kept: http.client.HTTPConnection | None = None,
    ) -> tuple[int, bytes]:
        """Status and content. The status is 0 if there was no answer."""
        text = json.dumps(body) if isinstance(body, dict | list) else body
        headers = {"Content-Type": "application/json"} | (headers or {})
        connection = kept or self.connect(timeout)
        try:
            connection.request(method, path, text.encode() if isinstance(text, str) else text, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return 0, json.dumps({"detail": repr(error)}).encode()
        if not kept:
            connection.close()
        return response.status, content

    def request(
        self, method: str, path: str, body: Body = None, headers: dict[str, str] | None = None, timeout: float = 0
    ) -> bytes:
        """The content of a success. All else is a RequestError."""
        status, content = self.exchange(method, path, body, headers, timeout)
        if not 200 <= status < 300:
            raise RequestError(f"{method} {path}", status, document(content))
        return content

    def query(self, sql: str, timeout: float = 0, **more: object) -> Json:
        """An answer, exact or not."""
        content = self.request("POST", "/api/v1/query", {"sql": sql, **more}, timeout=timeout)
        return dict(json.loads(content, parse_float=Decimal))


class Server(Client):
    """Named processes of holdfast in one folder; usually one, `up`. No wait is longer than `patience` seconds.

    `with` starts nothing. At its end the processes are killed, and a FailureError ends the script.
    """

    def __init__(self, binary: str | Path, folder: Path, config: str = "", patience: float = 60) -> None:
        super().__init__(free_address(), patience)
        self.binary, self.folder = Path(binary).resolve(), folder.resolve()
        if not self.binary.is_file():
            raise SystemExit(f"there is no file {binary}; `cargo build --release` makes target/release/holdfast")
        self.config, self.data = self.folder / "cluster.toml", self.folder / "data"
        self.peer_address, self.mysql_port = free_address(), free_port()
        self.processes: dict[str, Process] = {}
        self.folder.mkdir(parents=True, exist_ok=True)
        self.config.write_text(config)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        # The folder is often temporary, so this is the last chance to show the logs.
        logs = [f"the end of {name}.log:\n{self.log(name)[-2000:]}" for name in self.processes if error]
        self.end_all()
        if isinstance(error, FailureError):
            raise SystemExit("\n".join([str(error), *logs])) from None

    @property
    def pid(self) -> int:
        return self.processes["up"].pid

    def spawn(self, name: str, *arguments: str | Path, wrapper: Sequence[str] = ()) -> None:
        command = [*wrapper, self.binary, *arguments, "--config", self.config]
        environment = os.environ | {"HOLDFAST_MYSQL__LISTEN": f"127.0.0.1:{self.mysql_port if name == 'up' else 0}"}
        self.processes[name] = spawn(command, self.folder / f"{name}.log", self.folder, environment)

    def launch(self, *flags: str, wrapper: Sequence[str] = ()) -> None:
        """Starts `holdfast up`, and does not wait for it."""
        addresses = ["--http", self.address, "--listen", self.peer_address]
        self.spawn("up", "up", "--data", self.data, *addresses, *flags, wrapper=wrapper)

    def start(self, *flags: str, wrapper: Sequence[str] = ()) -> None:
        """Starts `holdfast up`, and waits until it says that every partition is served."""
        earlier = len(self.log())
        self.launch(*flags, wrapper=wrapper)
        self.until("the start", lambda: "holdfast is ready" in self.log()[earlier:])

    def log(self, name: str = "up") -> str:
        """Of all starts."""
        file = self.folder / f"{name}.log"
        return file.read_text(errors="replace") if file.exists() else ""

    def has_ended(self, name: str = "up") -> bool:
        """By itself, not through `end`."""
        process = self.processes.get(name)
        return process is not None and process.poll() is not None

    def end(self, name: str = "up", *, gently: bool = False, patience: float = 0) -> None:
        process = self.processes.pop(name)
        try:
            if gently:
                process.terminate()
                process.wait(patience or self.patience)
        except subprocess.TimeoutExpired:
            raise FailureError(f"{name} does not end on SIGTERM: {self.log(name)[-600:]}") from None
        finally:
            kill(process)

    def end_all(self) -> None:
        for name in list(self.processes):
            self.end(name)

    def wait(self, what: str, trouble: Callable[[], str | None], every: float = 0) -> None:
        """Until there is no trouble. It fails at once if `up` has ended."""

        def while_running() -> str | None:
            if self.has_ended():
                code = self.processes["up"].returncode
                raise FailureError(f"waited for {what}, but holdfast has ended with {code}: {self.log()[-600:]}")
            return trouble()

        wait(what, while_running, self.patience, every)

    def until(self, what: str, is_done: Callable[[], object], every: float = 0.1) -> None:
        self.wait(what, lambda: None if is_done() else "in vain", every)

    def come_to_rest(self) -> None:
        def is_idle() -> bool:
            before = cpu_seconds(self.pid)
            time.sleep(0.5)
            return cpu_seconds(self.pid) - before < 0.25

        self.until("the end of earlier work", is_idle)

    def exact(self, sql: str, every: float, timeout: float = 0, **more: object) -> list[list[Any]]:
        """The rows of the first exact answer."""
        answer: Json = {}

        def trouble() -> str | None:
            answer.update(self.query(sql, timeout, **more))
            return None if answer["quality"]["exact"] else str(answer["quality"])[:500]

        self.wait(f"an exact answer to '{sql}'", trouble, every)
        return list(answer["rows"])

    def run(self, *arguments: str | Path, timeout: float = 0) -> subprocess.CompletedProcess[str]:
        """A command of holdfast against this server, whatever its exit code."""
        command, timeout = [self.binary, *arguments], timeout or self.patience
        # `ingest` keeps a journal of its loads, which does not belong in the caller's home.
        env = os.environ | {"HOLDFAST_SERVER": self.url, "XDG_STATE_HOME": str(self.folder)}
        try:
            return subprocess.run(command, env=env, capture_output=True, text=True, timeout=timeout, check=False)
        except subprocess.TimeoutExpired:
            raise FailureError(f"holdfast {arguments[0]} does not end in {timeout:.0f} s") from None

    def command(self, *arguments: str | Path, timeout: float = 0) -> None:
        """A command that has to succeed."""
        done = self.run(*arguments, timeout=timeout)
        if done.returncode != 0:
            raise FailureError(f"holdfast {' '.join(map(str, arguments))} fails: {done.stderr}")
