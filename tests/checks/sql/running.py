"""What the checks of SQL share: a server with tables to fill, and a list of failures."""

import argparse
import json
import re
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

from tests.checks.harness import FailureError, Server, cpu_seconds, proc_number
from tests.checks.harness import Json as Json

LOAD_TIMEOUT_S = 3_600
PATIENCE_S = 600


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: Path(path).resolve())
    return parser


class Holdfast(Server):
    """Each thread keeps its connection."""

    def __init__(self, binary: Path, folder: Path, config: str) -> None:
        super().__init__(binary, folder, config, PATIENCE_S)
        self.token, self.of_thread = "", threading.local()

    def post(self, path: str, body: Json | list[Json], token: str = "") -> Json:
        """An answer, or a problem document. All requests here may be repeated."""
        token = token or self.token
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        if not hasattr(self.of_thread, "connection"):
            self.of_thread.connection = self.connect()
        # The server closes idle connections.
        for _ in range(2):
            status, content = self.exchange("POST", path, body, headers, kept=self.of_thread.connection)
            if status:
                return dict(json.loads(content))
        raise FailureError(f"no answer to {str(body)[:2000]}")

    def ask(self, sql: str, token: str = "", **more: object) -> Json:
        return self.post("/api/v1/query", {"sql": sql, **more}, token)

    def send(self, table: str, rows: list[Json]) -> None:
        if rows and not (answer := self.post(f"/api/v1/ingest/{table}?wait=30s", rows)).get("visible"):
            raise SystemExit(f"rows of {table} are not counted: {answer}")

    def ingest(self, table: str, relation: Any) -> None:
        """Loads a relation of DuckDB, through a CSV file."""
        file = self.folder / f"{table}.csv"
        relation.write_csv(str(file))
        self.command("ingest", table, file, timeout=LOAD_TIMEOUT_S)
        file.unlink()

    def wait_for_rows(self, table: str, count: int) -> None:
        def has_all() -> bool:
            answer = self.ask(f"select count(*) from {table}", require="exact")
            if answer.get("status", 503) != 503:
                raise SystemExit(f"{table} cannot be counted: {answer}")
            return answer.get("rows") == [[count]]

        self.until(f"{count} rows of {table}", has_all)

    def memory_mib(self, field: str) -> int:
        return proc_number(self.pid, field) // 1024

    def busy_cores(self, seconds: float) -> float:
        """The CPU time that the process uses in the next seconds, for each second."""
        before = cpu_seconds(self.pid)
        time.sleep(seconds)
        return (cpu_seconds(self.pid) - before) / seconds


@contextmanager
def folder_for(kept: Path | None) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as temporary:
        folder = (kept or Path(temporary)).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        yield folder


@contextmanager
def running(binary: Path, config: str, *flags: str, kept: Path | None = None) -> Iterator[Holdfast]:
    with folder_for(kept) as folder, Holdfast(binary, folder, config) as server:
        server.start(*flags)
        try:
            yield server
        finally:
            if kept and not server.has_ended():
                server.end(gently=True, patience=60)


@contextmanager
def demo(binary: Path, days: int, *flags: str) -> Iterator[Holdfast]:
    """The demo with so many days of history, all counted, and without new orders."""
    with folder_for(None) as folder:
        # The demo makes up for the time since it last ran.
        with running(binary, "", kept=folder):
            (folder / "data" / "demo-sold-until").write_text(str(int(time.time() - days * 86_400) * 1000))
        with running(binary, "", "--demo", "--demo-rate", "0", *flags, kept=folder) as server:
            server.until("the demo's history", lambda: "has sent its history" in server.log())
            sent = time.time()

            def is_counted(table: str) -> bool:
                answer = server.ask(f"select count(*) from {table}", require="exact")
                if answer.get("status", 503) != 503:
                    raise SystemExit(f"{table} cannot be counted: {answer}\n{server.log()[-2000:]}")
                return "rows" in answer and datetime.fromisoformat(answer["quality"]["as_of"]).timestamp() > sent

            tables = ["gmv_day", "gmv_hour", "products", "refunds", "orders", "order_items"]
            server.until("the history to be counted", lambda: all(map(is_counted, tables)))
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

    def show(self, title: str, each: int, kinds: int = 20) -> None:
        """The shortest queries of the most frequent kinds."""
        for kind, found in sorted(self.kinds.items(), key=lambda it: -len(it[1]))[:kinds]:
            print(f"{title}, {len(found)} times: {kind}")
            for sql, detail in sorted(set(found), key=lambda it: len(it[0]))[:each]:
                print(f"  {sql}\n    {detail[:600]}")
