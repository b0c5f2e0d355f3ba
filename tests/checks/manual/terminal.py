"""A reader's terminal: a folder, an environment, and the servers that were started from it."""

import contextlib
import os
import re
import signal
import subprocess
import time
from collections import defaultdict
from pathlib import Path

from tests.checks.harness import free_address
from tests.checks.manual.blocks import ExampleError

TIMEOUT_SECONDS = 90
POLL_SECONDS = 0.1
SERVER = re.compile(r"holdfast (up|node)(?!\S)")
LOOPBACK = re.compile(r"(?:127\.0\.0\.1|localhost):(\d+)")
# Each command has its own shell, so exported variables are passed on in a file.
KEEP_EXPORTS = """source ~/.exports; trap 'export -p > ~/.exports' EXIT\n"""


class Terminal:
    def __init__(self, binary: Path, folder: Path) -> None:
        self.folder = folder
        self.addresses: dict[str, str] = defaultdict(free_address)
        self.servers: list[subprocess.Popen[str]] = []
        (folder / ".exports").touch()
        (folder / ".bin").mkdir()
        (folder / ".bin/holdfast").symlink_to(binary)
        # Nothing else is inherited: the caller's variables could point to a real cluster.
        self.environment = {
            "PATH": f"{folder / '.bin'}:{os.environ['PATH']}",
            "HOME": str(folder),
            "HOLDFAST_SERVER": f"http://{self.address('7070')}",
            "HOLDFAST_HTTP__LISTEN": self.address("7070"),
            "HOLDFAST_NODE__LISTEN": self.address("7071"),
            "HOLDFAST_CLUSTER__MASTERS": f'["{self.address("7071")}"]',
            "HOLDFAST_MYSQL__LISTEN": "127.0.0.1:0",
        }
        (folder / ".curlrc").write_text("fail-with-body\nsilent\nshow-error\n")

    def address(self, port: str) -> str:
        """The free address that replaces a port of the manual."""
        return self.addresses[port]

    def run(self, command: str, exit_codes: tuple[int, ...] = (0,)) -> str:
        """Returns the command's output. A server is left running once it is ready."""
        if server := SERVER.match(command):
            if server[1] == "up":
                self.stop_servers()
            return self.start_server(command)
        process = self.spawn(command, subprocess.PIPE, subprocess.PIPE)
        try:
            output, errors = process.communicate(timeout=TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise ExampleError(f"{command.strip()}\ntimed out") from None
        finally:
            kill(process)
        if process.returncode not in exit_codes:
            raise ExampleError(f"{command.strip()}\nexited with {process.returncode}\n{output}{errors}")
        return output

    def wait_for(self, condition: str) -> None:
        """Repeats a command until it succeeds."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                self.run(condition)
                return
            except ExampleError:
                if time.monotonic() > deadline:
                    raise
            time.sleep(POLL_SECONDS)

    def start_server(self, command: str) -> str:
        output, log = (self.folder / f".server-{len(self.servers)}.{name}" for name in ("out", "log"))
        with output.open("w") as stdout, log.open("w") as stderr:
            server = self.spawn(f"exec {command}", stdout.fileno(), stderr.fileno())
        self.servers.append(server)
        log.with_suffix(".pid").write_text(str(server.pid))
        deadline = time.monotonic() + TIMEOUT_SECONDS
        # A server prints the address of its page when it is ready.
        while "http://" not in output.read_text():
            if server.poll() is not None or time.monotonic() > deadline:
                raise ExampleError(f"{command.strip()}\ndid not become ready\n{log.read_text()[-2000:]}")
            time.sleep(POLL_SECONDS)
        return output.read_text()

    def spawn(self, command: str, stdout: int, stderr: int) -> subprocess.Popen[str]:
        script = KEEP_EXPORTS + LOOPBACK.sub(lambda found: self.address(found[1]), command)
        return subprocess.Popen(
            ["bash", "-eo", "pipefail", "-c", script],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            encoding="utf-8",
            start_new_session=True,
        )

    def stop_servers(self) -> None:
        while self.servers:
            kill(self.servers.pop())

    def close(self) -> None:
        self.stop_servers()


def kill(process: subprocess.Popen[str]) -> None:
    """Ends a process and its children."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
