"""A MariaDB or MySQL server that can be killed and restored, and an address that leads to one of several."""

import contextlib
import getpass
import os
import select
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import free_port, kill, spawn, wait
from tests.checks.sources.postgres import Postgres

KINDS = "mariadb; a database that `scripts/services install` has unpacked, such as mysql8; or a folder like theirs"
FLAGS = ["--bind-address=127.0.0.1", "--socket=s", "--log-bin=binlog", "--relay-log=relay", "--binlog-format=ROW"]
FLAGS += ["--log-slave-updates", "--performance-schema=OFF", "--innodb-buffer-pool-size=32M", "--skip-name-resolve"]
FLAGS += ["--loose-gtid-mode=ON", "--loose-enforce-gtid-consistency=ON", "--innodb-use-native-aio=OFF"]
FLAGS += ["--skip-slave-start"]
RENAMED = [("reset master", "reset binary logs and gtids"), ("change master", "change replication source")]
RENAMED += [("master_", "source_"), (" slave", " replica")]


class Database:
    def __init__(self, kind: str, folder: Path, number: int = 1) -> None:
        self.folder, self.data, self.port, self.is_maria = folder, folder / "data", free_port(), "mariadb" in kind
        folder.mkdir()
        own = [f"--datadir={self.data}", f"--tmpdir={folder}", f"--user={getpass.getuser()}"]
        if kind == "mariadb":
            own = ["--no-defaults", *own, "--innodb-log-file-size=8M"]
            install = ["mariadb-install-db", *own, "--skip-test-db", "--auth-root-authentication-method=normal"]
            subprocess.run(install, check=True, capture_output=True)
            program = Path(shutil.which("mariadbd") or "/usr/sbin/mariadbd")
        else:
            program = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "holdfast" / kind / "server"
            shutil.copytree(program.with_name("data"), self.data)
        self.command = [str(program), *own, *FLAGS, f"--port={self.port}", f"--server-id={number}"]
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        kill(self.process)

    def start(self) -> None:
        def trouble() -> str | None:
            try:
                self.root = Connection(self.port)
            except (OSError, RefusedError) as error:
                return f"{error}: {(self.folder / 'log').read_text(errors='replace')[-500:]}"
            return None

        self.process = spawn(self.command, self.folder / "log", self.folder)
        wait("the database", trouble, 120, 0.05)

    def sql(self, *statements: str) -> list[list[str]]:
        return [self.root.texts(statement) for statement in statements][-1]

    def accepts(self, statement: str) -> bool:
        with contextlib.suppress(RefusedError):
            self.root.run(statement)
            return True
        return False

    def unlogged(self, *statements: str) -> None:
        self.sql("set sql_log_bin = 0", *statements, "set sql_log_bin = 1")

    def replication(self, *statements: str) -> None:
        """In the old words, which MySQL 8.4 no longer knows."""
        for statement in statements:
            if not self.accepts(renamed := statement):
                for old, new in [] if self.is_maria else RENAMED:
                    renamed = renamed.replace(old, new)
                self.sql(renamed)

    def is_replicating(self) -> bool:
        """Neither stopped nor throttled."""
        [status] = self.sql("show slave status" if self.accepts("show slave status") else "show replica status")
        return status[10:12] == ["Yes", "Yes"] and "Queueing" not in status[0]

    def back_up(self) -> None:
        """As a snapshot of its disk does."""
        shutil.rmtree(self.folder / "backup", ignore_errors=True)
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        shutil.copytree(self.data, self.folder / "backup", ignore=shutil.ignore_patterns("s", "s.lock"))
        self.process.send_signal(signal.SIGCONT)

    def restart(self, *, from_backup: bool = False) -> None:
        kill(self.process)
        if from_backup:
            shutil.rmtree(self.data)
            (self.folder / "backup").rename(self.data)
        self.start()


class Address:
    def __init__(self, request_delay: float = 0) -> None:
        self.request_delay = request_delay
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port, self.target, self.lock = self.listener.getsockname()[1], 0, threading.Lock()
        self.clients: set[socket.socket] = set()
        threading.Thread(target=self.serve, daemon=True).start()

    def lead_to(self, database: Database | Postgres | None) -> None:
        """Ends all connections."""
        with self.lock:
            self.target = database.port if database else 0
            for client in self.clients:
                with contextlib.suppress(OSError):
                    client.shutdown(socket.SHUT_RDWR)

    def serve(self) -> None:
        while True:
            client = self.listener.accept()[0]
            with self.lock:
                self.clients.add(client)
                threading.Thread(target=self.carry, args=(client, self.target), daemon=True).start()

    def delay(self, _data: bytes, /, *, is_request: bool) -> None:
        """Runs in the thread of its connection, which carries nothing meanwhile."""
        if is_request and self.request_delay:
            time.sleep(self.request_delay)

    def new_filter(self) -> Callable[[bytes], bytes]:
        """For what the server sends on one connection."""
        return bytes

    def carry(self, client: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as server:
            other, passed = {client: server, server: client}, self.new_filter()
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (end := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                self.delay(data, is_request=end is client)
                other[end].sendall(data if end is client else passed(data))
        with self.lock:
            self.clients.remove(client)
