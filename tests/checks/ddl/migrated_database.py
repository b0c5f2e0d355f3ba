"""The server of the migrated tables, and their sources.

Two tables share a source, so that one is read again while the log is followed for the other.
"""

import argparse
import contextlib
import os
import subprocess
from pathlib import Path

from tests.checks.ddl import postgres_statements, statements
from tests.checks.ddl.migrated_table import DATABASE, MigratedTable
from tests.checks.ddl.postgres_table import PostgresTable
from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import SERVICES, FailureError
from tests.checks.sources.postgres import SOURCE, Postgres

Table = MigratedTable | PostgresTable


def sources(lines: str, tables: list[str]) -> str:
    """`{name}` in the lines is the source's."""
    pairs = {f"s{first // 2}": tables[first : first + 2] for first in range(0, len(tables), 2)}
    return "".join(
        f'[[source]]\nname = "{it}"\ntables = {pair}\n{lines.format(name=it)}\n' for it, pair in pairs.items()
    )


class MigratedMysql:
    families = statements.FAMILIES

    def __init__(self, options: argparse.Namespace, stack: contextlib.ExitStack, folder: Path) -> None:
        self.server, self.folder = options.server, folder
        if not options.port:
            stack.callback(self.services, "stop")
            self.services("start")
        self.connection = Connection(options.port or int((folder / self.server / "ports").read_text()))
        self.set_up_session()
        self.connection.run(f"drop database if exists {DATABASE}")
        self.connection.run(f"create database {DATABASE} character set latin1")
        self.connection.run(f"use {DATABASE}")
        self.connection.run("create table parent (id int primary key)")
        self.connection.run("insert into parent values (0), (1), (5), (-3), (200), (70000)")
        names, is_maria = [f"orders{it:02}" for it in range(options.tables)], self.server.startswith("mariadb")
        self.tables = [MigratedTable(name, options.seed, self.connection, is_maria=is_maria) for name in names]

    def services(self, verb: str) -> None:
        command: list[str | Path] = [SERVICES, verb, self.server]
        environment = os.environ | {"HOLDFAST_SERVICES": str(self.folder)}
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)

    def set_up_session(self) -> None:
        # Names in the log would hide columns that are followed wrongly. Not every server has each of these.
        for setting in [
            "global binlog_row_metadata = 'MINIMAL'",
            "global innodb_flush_log_at_trx_commit = 2, global sync_binlog = 0",
            "system_versioning_alter_history = keep",
            "sql_mode = '', time_zone = '+00:00'",
        ]:
            with contextlib.suppress(RefusedError):
                self.connection.run(f"set {setting}")

    def sources(self) -> str:
        lines = f'kind = "mysql"\nurl = "mysql://root@127.0.0.1:{self.connection.port}"'
        return sources(lines, [f"{DATABASE}.{table.name}" for table in self.tables])

    def unfit(self) -> list[PostgresTable]:
        """Its tables are mended at once."""
        return []

    def start_again(self) -> None:
        self.services("stop")
        self.services("start")
        self.connection.connect()
        self.set_up_session()
        self.connection.run(f"use {DATABASE}")


class MigratedPostgres:
    families = postgres_statements.FAMILIES

    def __init__(self, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.server = stack.enter_context(Postgres(options.server))
        # Each reading logs in anew, and SCRAM is slow on purpose.
        (self.server.data / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
        self.server.configure(jit="off")
        for right in ("usage on schemas", "select on tables"):
            self.server.sql(f"alter default privileges grant {right} to holdfast")
        self.tables = [
            PostgresTable(f"orders{it:02}", options.seed, self.server, f"s{it // 2}") for it in range(options.tables)
        ]

    def sources(self) -> str:
        lines = SOURCE.format(port=self.server.port) + '\npublication = "{name}"'
        return sources(lines, [f"{table.schema}.{table.name}" for table in self.tables])

    def unfit(self) -> list[PostgresTable]:
        return [table for table in self.tables if not table.fits()]

    def start_again(self) -> None:
        raise FailureError(f"no statement is known to end a session of PostgreSQL: {self.server.log()[-2000:]}")
