"""What the checks of SQL share: a `holdfast up` on free ports of loopback, and a list of failures."""

import argparse
import http.client
import json
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

Json = dict[str, Any]
PATIENCE_S = 600


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: Path(path).resolve())
    return parser


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class Holdfast:
    def __init__(self, binary: Path, folder: Path, flags: tuple[str, ...]) -> None:
        self.binary, self.folder, self.token, self.port = binary, folder, "", 0
        self.of_thread = threading.local()
        command = [str(binary), "up", "--config", "holdfast.toml", "--data", "data", "--http", "127.0.0.1:0", *flags]
        with (folder / "log").open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=folder)

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def is_ready(self) -> bool:
        page = re.search(r"page +http://127.0.0.1:(\d+)/", self.log())
        self.port = int(page[1]) if page else 0
        return page is not None

    def wait(self, what: str, is_done: Callable[[], object]) -> None:
        end = time.monotonic() + PATIENCE_S
        while not is_done():
            if self.process.poll() is not None or time.monotonic() > end:
                raise SystemExit(f"waited in vain for {what}:\n{self.log()[-2000:]}")
            time.sleep(0.1)

    def post(self, path: str, body: Json | list[Json], token: str = "") -> Json:
        """An answer, or a problem document. All requests here may be repeated."""
        token = token or self.token
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        if not hasattr(self.of_thread, "connection"):
            self.of_thread.connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        connection = self.of_thread.connection
        # The server closes idle connections.
        for _ in range(2):
            try:
                connection.request("POST", path, json.dumps(body).encode(), headers)
                return dict(json.loads(connection.getresponse().read()))
            except (OSError, http.client.HTTPException):
                connection.close()
        raise SystemExit(f"no answer to {str(body)[:2000]}\n{self.log()[-2000:]}")

    def ask(self, sql: str, token: str = "", **more: object) -> Json:
        return self.post("/api/v1/query", {"sql": sql, **more}, token)

    def send(self, table: str, rows: list[Json]) -> None:
        if rows and not (answer := self.post(f"/api/v1/ingest/{table}?wait=30s", rows)).get("visible"):
            raise SystemExit(f"rows of {table} are not counted: {answer}")

    def ingest(self, table: str, relation: Any) -> None:
        """Loads a relation of DuckDB, through a CSV file."""
        file = self.folder / f"{table}.csv"
        relation.write_csv(str(file))
        command = [str(self.binary), "ingest", table, str(file), "--server", f"http://127.0.0.1:{self.port}"]
        environment = os.environ | {"XDG_STATE_HOME": str(self.folder)}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        file.unlink()
        if done.returncode != 0:
            raise SystemExit(f"{file.name} is not loaded: {done.stderr}")

    def wait_for_rows(self, table: str, count: int) -> None:
        def has_all() -> bool:
            answer = self.ask(f"select count(*) from {table}", require="exact")
            if answer.get("status", 503) != 503:
                raise SystemExit(f"{table} cannot be counted: {answer}")
            return answer.get("rows") == [[count]]

        self.wait(f"{count} rows of {table}", has_all)

    def busy_cores(self, seconds: float) -> float:
        """The CPU time that the process uses in the next seconds, for each second."""

        def used() -> float:
            fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

        before = used()
        time.sleep(seconds)
        return (used() - before) / seconds


@contextmanager
def folder_for(kept: Path | None) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as temporary:
        folder = (kept or Path(temporary)).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        yield folder


@contextmanager
def running(binary: Path, config: str, *flags: str, kept: Path | None = None) -> Iterator[Holdfast]:
    with folder_for(kept) as folder:
        (folder / "holdfast.toml").write_text(config)
        server = Holdfast(binary, folder, flags)
        try:
            server.wait("the start", server.is_ready)
            yield server
        finally:
            try:
                if kept:
                    server.process.terminate()
                    server.process.wait(60)
            finally:
                server.process.kill()
                server.process.wait()


@contextmanager
def demo(binary: Path, days: int, *flags: str) -> Iterator[Holdfast]:
    """The demo with so many days of history, all counted, and without new orders."""
    with folder_for(None) as folder:
        # The demo makes up for the time since it last ran.
        with running(binary, "", kept=folder):
            (folder / "data" / "demo-sold-until").write_text(str(int(time.time() - days * 86_400) * 1000))
        with running(binary, "", "--demo", "--demo-rate", "0", *flags, kept=folder) as server:
            server.wait("the demo's history", lambda: "has sent its history" in server.log())
            sent = time.time()

            def is_counted(table: str) -> bool:
                answer = server.ask(f"select count(*) from {table}", require="exact")
                if answer.get("status", 503) != 503:
                    raise SystemExit(f"{table} cannot be counted: {answer}\n{server.log()[-2000:]}")
                return "rows" in answer and datetime.fromisoformat(answer["quality"]["as_of"]).timestamp() > sent

            tables = ["gmv_day", "gmv_hour", "products", "refunds", "orders", "order_items"]
            server.wait("the history to be counted", lambda: all(map(is_counted, tables)))
            yield server


def kind_of(answer: Json) -> str:
    """An error's message without its names and numbers."""
    return re.sub(r"'[^']*'|`[^`]*`|\d+", "_", str(answer.get("detail", "an answer")).split("\n")[0])[:90]


class Findings:
    """Queries by the kind of their trouble."""

    def __init__(self) -> None:
        self.kinds: dict[str, list[tuple[str, str]]] = defaultdict(list)

    def add(self, kind: str, sql: str, detail: str) -> None:
        self.kinds[kind].append((sql, detail))

    def __len__(self) -> int:
        return sum(map(len, self.kinds.values()))

    def show(self, title: str, each: int) -> None:
        """The shortest queries of the most frequent kinds."""
        for kind, found in sorted(self.kinds.items(), key=lambda it: -len(it[1]))[:20]:
            print(f"{title}, {len(found)} times: {kind}")
            for sql, detail in sorted(set(found), key=lambda it: len(it[0]))[:each]:
                print(f"  {sql}\n    {detail[:600]}")
