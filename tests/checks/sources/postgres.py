"""A PostgreSQL server that can be killed, restored, followed by a standby and promoted.

It starts with an empty database `shop`, and a role `holdfast` that may log in, by SCRAM, and replicate.
"""

import contextlib
import fcntl
import functools
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from tests.checks.harness import SERVICES, cpu_seconds, free_port, spawn, wait
from tests.checks.sources.postgres_wire import Session

POSTGRES_KINDS = ["postgres", "postgres18"]
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "holdfast"
# The server refuses to run as root.
AS_OWNER = ["setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups"] if os.geteuid() == 0 else []
PASSWORD = "holdfast"
# Lines of a [[source]].
SOURCE = f'kind = "postgres"\nurl = "postgres://holdfast@127.0.0.1:{{port}}/shop"\npassword = "{PASSWORD}"'
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "wal_level": "logical",
    "max_slot_wal_keep_size": "1GB",
    "max_replication_slots": "30",
    "max_wal_senders": "30",
    "max_prepared_transactions": "10",
    "wal_retrieve_retry_interval": "100ms",
    "shared_buffers": "32MB",
    "fsync": "off",
    "timezone": "UTC",
}
LOGINS = """
host all holdfast 127.0.0.1/32 scram-sha-256
host all,replication all 127.0.0.1/32 trust
"""


@functools.cache
def programs(kind: str) -> Path:
    """Installs them if need be."""
    return Path(subprocess.check_output([SERVICES, "programs", kind], text=True).strip())


def copy_folder(source: Path, target: Path) -> None:
    """With its owner."""
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", source, target], check=True)


class Postgres:
    """`with` ends it, and removes its folder. A standby inherits the settings of its primary."""

    def __init__(self, kind: str, standby_of: "Postgres | None" = None, **settings: str) -> None:
        self.kind, self.programs, self.port = kind, programs(kind), free_port()
        # A folder of its own, since the server's user may not enter the caller's.
        self.folder = Path(tempfile.mkdtemp(prefix="holdfast-postgres-"))
        self.data = self.folder / "data"
        # Of the test's own sessions. They take precedence over the server's.
        self.session_settings: dict[str, str] = standby_of.session_settings if standby_of else {}
        if AS_OWNER:
            shutil.chown(self.folder, "nobody")
        if standby_of:
            settings = self.copy_primary(standby_of) | settings
        else:
            self.copy_empty()
            settings = SETTINGS | settings
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
        self.version = int((self.data / "PG_VERSION").read_text())
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.folder)

    def tool(self, name: str, *arguments: str | Path, given: str = "") -> None:
        command = [*AS_OWNER, self.programs / name, *arguments]
        subprocess.run(command, cwd=self.folder, input=given, text=True, stdout=subprocess.DEVNULL, check=True)

    def initialise(self) -> None:
        """Empty data with a new system identifier, for a server that does not run."""
        shutil.rmtree(self.data, ignore_errors=True)
        self.tool("initdb", "-N", "-Atrust", "-Upostgres", "-EUTF8", "--locale=C", "--wal-segsize=1", self.data)
        statements = f"create database shop\ncreate role holdfast login replication password '{PASSWORD}'\n"
        quietly = ["-c", "log_checkpoints=off", "-c", "exit_on_error=on"]
        self.tool("postgres", "--single", "-F", *quietly, "-D", self.data, "postgres", given=statements)
        (self.data / "pg_hba.conf").write_text(LOGINS)

    def copy_empty(self) -> None:
        """initdb runs once for each installation."""
        empty = CACHE / f"{self.kind}-empty-{(self.programs / 'postgres').stat().st_mtime:.0f}"
        CACHE.mkdir(parents=True, exist_ok=True)
        with empty.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not empty.exists():
                self.initialise()
                copy_folder(self.data, empty.with_suffix(".new"))
                empty.with_suffix(".new").rename(empty)
        copy_folder(empty, self.data)

    def copy_primary(self, primary: "Postgres") -> dict[str, str]:
        """Gives the settings by which this server follows it."""
        place, slot = f"host=127.0.0.1 port={primary.port} user=postgres dbname=postgres", f"standby_{self.port}"
        self.tool("pg_basebackup", "-N", "--no-manifest", "-cfast", "-CS", slot, "-d", place, "-D", self.data)
        (self.data / "standby.signal").touch()
        return {"primary_conninfo": f"{place} application_name=standby", "primary_slot_name": slot}

    def start(self) -> None:
        def trouble() -> str | None:
            try:
                self.root = self.session()
            except OSError as error:
                return f"{error}: {self.log()[-500:]}"
            return None

        command: list[str | Path] = [*AS_OWNER, self.programs / "postgres", "-D", self.data, f"--port={self.port}"]
        self.process = spawn(command, self.folder / "log", self.folder)
        wait("the database", trouble, 120)

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def session(self, database: str = "shop", user: str = "postgres", **settings: str) -> Session:
        return Session(self.port, database, user, **self.session_settings | settings)

    def sql(self, *statements: str) -> list[list[str]]:
        return self.root.sql(*statements)

    def one(self, statement: str) -> str:
        return self.root.one(statement)

    def accepts(self, statement: str) -> bool:
        return self.root.accepts(statement)

    def until(self, condition: str) -> None:
        wait(condition, lambda: None if self.sql(f"select {condition}") == [["t"]] else self.log()[-500:], 60)

    def configure(self, **settings: str | None) -> None:
        """None takes a setting back. Some take effect only at a restart."""
        for name, value in settings.items():
            self.sql(f"alter system reset {name}" if value is None else f"alter system set {name} = $${value}$$")
        loaded = self.one("select extract(epoch from pg_conf_load_time())")
        self.sql("select pg_reload_conf()")
        self.until(f"extract(epoch from pg_conf_load_time()) > {loaded}")

    def publish(self, *tables: str) -> None:
        """What a source asks of the owner of plain tables."""
        self.sql(*(f"alter table {it} replica identity full; grant select on {it} to holdfast" for it in tables))
        self.sql(f"create publication holdfast for table {', '.join(tables)}")

    def children(self) -> list[int]:
        pid = self.process.pid
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    @contextlib.contextmanager
    def frozen(self, then: signal.Signals = signal.SIGCONT) -> Iterator[None]:
        """No process of the server runs meanwhile. `then` goes to all but the first."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        for child in (children := self.children()):
            os.kill(child, signal.SIGSTOP)
        try:
            yield
        finally:
            for child in children:
                os.kill(child, then)
            self.process.send_signal(signal.SIGCONT)

    def cpu_seconds(self) -> float:
        """Of all its processes, also those that have ended."""
        with self.frozen():
            return sum(cpu_seconds(pid, with_ended_children=True) for pid in [self.process.pid, *self.children()])

    def kill(self) -> None:
        """A crash. The first process lives just long enough to free the shared memory."""
        if self.process.poll() is None:
            with self.frozen(then=signal.SIGKILL):
                self.process.send_signal(signal.SIGQUIT)
            self.process.wait(60)

    def shut_down(self, patience: float = 60) -> None:
        """In the mode `fast`, which waits for readers of the log."""
        self.process.send_signal(signal.SIGINT)
        wait("the database to shut down", lambda: self.log()[-500:] if self.process.poll() is None else None, patience)

    def back_up(self) -> None:
        """As a snapshot of its disk does, so with its slots."""
        with self.frozen():
            copy_folder(self.data, self.folder / "backup")

    def restart(self, *, from_backup: bool = False) -> None:
        self.kill()
        if from_backup:
            shutil.rmtree(self.data)
            (self.folder / "backup").rename(self.data)
        self.start()

    def catch_up(self, primary: "Postgres") -> None:
        # A commit of its own flushes the asynchronous ones before it.
        end = primary.one("set local synchronous_commit = local; select pg_logical_emit_message(true, 'test', '')")
        self.until(f"pg_last_wal_replay_lsn() > '{end}'")

    def copy_slot(self, primary: "Postgres", slot: str) -> None:
        """As managers of clusters do, so that it survives a failover."""
        self.shut_down()
        with primary.frozen():
            copy_folder(primary.data / "pg_replslot" / slot, self.data / "pg_replslot" / slot)
            # The slot begins before the base backup does.
            for segment in (primary.data / "pg_wal").glob("0*"):
                subprocess.run(["cp", "-a", segment, self.data / "pg_wal"], check=True)
        self.start()

    def stop_following(self) -> None:
        """A promotion loses what the primary commits after this."""
        self.configure(primary_conninfo="")
        self.until("not exists (select from pg_stat_wal_receiver)")

    def promote(self) -> None:
        self.sql("select pg_promote(wait => false)")
        self.until("not pg_is_in_recovery()")
        # Its own standbys would inherit what `stop_following` has set.
        self.sql("alter system reset primary_conninfo")
