#!/usr/bin/env python3
"""A black-box test of migrations: random statements of one to four clauses, among random changes of rows.

After each statement that the server accepts, holdfast's next exact answer is compared with the server's own `select`,
value for value. Several tables take a statement at once. The seed and the server decide all statements.

    scripts/ddl/fuzz.py target/release/holdfast mysql8 --statements 2000
"""

import argparse
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
sys.path.extend([str(SCRIPTS), str(SCRIPTS / "model")])

from harness import FailureError  # noqa: E402
from migrated_table import DATABASE, LIFE, MigratedTable  # noqa: E402
from server import ModelServer  # noqa: E402
from statements import FAMILIES  # noqa: E402
from wire import Connection, RefusedError  # noqa: E402

SERVERS = ["mariadb", "mariadb11", "mysql57", "mysql8", "mysql"]
COLUMNS = {"id": "int", "shop": "int"} | {family.names[0]: family.captured_as for family in FAMILIES}
# Verification would heal what this test is to find.
VERIFICATION_OFF = 'verify_every = "0s"'
# The line of holdfast's log that tells of a reading.
READING = re.compile(r"reads tables again.*")
SETTINGS = """
[cluster]
partitions = 2
[gate]
heartbeat = "50ms"
[slave]
emit_interval = "20ms"
[query]
local_max_age = "1ms"
[capture]
heartbeat = "40ms"
save = "200ms"
retry_first = "10ms"
retry_most = "50ms"
"""
Rows = Counter[tuple[object, ...]]


def configuration(settings: str, names: list[str], port: int) -> str:
    """Two tables share a source, so that one is read again while the log is followed for the other."""
    columns = ", ".join(f'{name} = "{kind}"' for name, kind in (COLUMNS | {"at": "timestamp"}).items())
    groups = [name for name in COLUMNS if name not in ("shop", "ratio")]
    for name in names:
        settings += f'[[table]]\nname = "{name}"\nkey = ["id"]\npartition_by = "shop"\ntime = "at"\n'
        settings += f'columns = {{ {columns} }}\n[[metric]]\nname = "of_{name}"\ntable = "{name}"\nwindows = ["day"]\n'
        settings += f'group_by = {groups}\nselect = ["count(*) as n", "max(ratio) as ratio"]\n'
    for first in range(0, len(names), 2):
        settings += f'[[source]]\nname = "s{first}"\nkind = "mysql"\nurl = "mysql://root@127.0.0.1:{port}"\n'
        settings += f"tables = {[f'{DATABASE}.{name}' for name in names[first : first + 2]]}\n"
    return settings


def normal(kind: str, value: object) -> object:
    """A value of either side, in a form that can be compared."""
    if value is None or kind == "text":
        return value
    if kind == "timestamp":
        return None if str(value).startswith("0000") else datetime.fromisoformat(str(value)).replace(tzinfo=UTC)
    return float(str(value)) if kind == "double" else Decimal(str(value))


def row_of(values: list[object]) -> tuple[object, ...]:
    return tuple(normal(kind, value) for kind, value in zip(COLUMNS.values(), values, strict=True))


class Run:
    def __init__(self, options: argparse.Namespace, port: int, folder: Path) -> None:
        self.options, self.port, self.log = options, port, folder / "up.log"
        self.holdfast = ModelServer(options.binary, folder, patience=options.patience)
        self.database = Connection(port)
        is_maria = options.server.startswith("mariadb")
        names = [f"orders{index:02}" for index in range(options.tables)]
        self.tables = [MigratedTable(name, options.seed, self.database, is_maria=is_maria) for name in names]
        self.accepted = self.readings = self.wrong = self.damaged = self.crashes = self.logged = 0

    def set_up_session(self) -> None:
        # Names in the log would hide columns that are followed wrongly. Not every server has each of these.
        for setting in [
            "global binlog_row_metadata = 'MINIMAL'",
            "global innodb_flush_log_at_trx_commit = 2, global sync_binlog = 0",
            "system_versioning_alter_history = keep",
            "sql_mode = '', time_zone = '+00:00'",
        ]:
            with contextlib.suppress(RefusedError):
                self.database.run(f"set {setting}")

    def start(self) -> None:
        self.set_up_session()
        self.database.run(f"drop database if exists {DATABASE}")
        self.database.run(f"create database {DATABASE} character set latin1")
        self.database.run(f"use {DATABASE}")
        self.database.run("create table parent (id int primary key)")
        self.database.run("insert into parent values (0), (1), (5), (-3), (200), (70000)")
        for table in self.tables:
            table.create()
        names = [table.name for table in self.tables]
        self.holdfast.config.write_text(configuration(f"{SETTINGS}{VERIFICATION_OFF}\n", names, self.port))
        try:
            self.holdfast.command("config", "check", "--config", self.holdfast.config)
        except FailureError:
            # Earlier versions have no verification.
            self.holdfast.config.write_text(configuration(SETTINGS, names, self.port))
        self.holdfast.start_answering()
        self.compare(self.tables)

    def round(self) -> None:
        tables = self.tables[: self.options.statements - self.accepted]
        if old := [table for table in tables if table.age >= LIFE]:
            for table in old:
                table.create()
            self.compare(old)
        self.new_readings()
        for table in tables:
            table.change_rows()
            table.migrate()
            table.change_rows()
        self.accepted += len(tables)
        self.compare(tables)
        readings = self.new_readings()
        for table in tables:
            reading = next((line for line in readings if table.name in line), None)
            self.readings += reading is not None
            if self.options.verbose:
                print(*table.migration, f"=> {reading or 'no reading'}\n", sep="\n", flush=True)

    def start_database_again(self) -> None:
        """Some statements make some servers crash."""
        self.crashes += 1
        for verb in ("stop", "start"):
            services(verb, self.options.server, self.holdfast.folder)
        self.database.connect()
        self.set_up_session()
        self.database.run(f"use {DATABASE}")
        for table in self.tables:
            table.create()
        self.compare(self.tables)

    def new_readings(self) -> list[str]:
        with self.log.open("rb") as log:
            log.seek(self.logged)
            text = log.read()
        self.logged += len(text)
        if b"panicked" in text:
            raise FailureError("the log has a panic")
        return READING.findall(text.decode(errors="replace"))

    def compare(self, tables: list[MigratedTable]) -> None:
        changed_at = datetime.now(UTC)
        for table in tables:
            expected = self.truth(table)
            if any("\N{REPLACEMENT CHARACTER}" in str(value) for row in expected for value in row):
                # `convert to` has left a label that is no text, so there is no right answer.
                self.damaged += 1
                table.age = LIFE
                continue
            answered = self.answer(table, changed_at)
            if answered != expected:
                self.wrong += 1
                print(f"a wrong exact answer after {self.accepted} statements:", *table.history, sep="\n  ")
                print(f"columns: {list(COLUMNS)}")
                for side, rows in [("only holdfast", answered), ("only the database", expected)]:
                    for row, count in rows.items():
                        if answered[row] != expected[row]:
                            print(f"{side}: {count} × {' | '.join(map(str, row))}")
                print(f"again: {self.again()}\n", flush=True)
                table.age = LIFE

    def truth(self, table: MigratedTable) -> Rows:
        forms = {"token": "lower(hex(token))", "ratio": "ratio + 0e0"}
        rows = self.database.run(f"select {', '.join(forms.get(name, name) for name in COLUMNS)} from {table.name}")
        return Counter(
            row_of([None if cell is None else cell.decode(errors="replace") for cell in row]) for row in rows
        )

    def answer(self, table: MigratedTable, changed_at: datetime) -> Rows:
        """The first exact answer that vouches for all changes."""
        rows: Rows = Counter()

        def trouble() -> str | None:
            query = {"sql": f"select {', '.join(COLUMNS)}, n from of_{table.name}_day"}
            status, answer = self.holdfast.call("POST", "/api/v1/query", query)
            quality = answer.get("quality", {})
            if status != 200 or not quality["exact"] or datetime.fromisoformat(quality["as_of"]) <= changed_at:
                return "\n  ".join([str(quality or answer), *table.history])
            for *values, count in answer["rows"]:
                rows[row_of(values)] += int(count)
            return None

        self.holdfast.wait(f"an exact answer over {table.name}", trouble)
        return rows

    def again(self) -> str:
        options = self.options
        numbers = f"--seed {options.seed} --tables {options.tables} --statements {max(self.accepted, 1)}"
        return f"{sys.argv[0]} {options.binary} {options.server} {numbers}"


def services(verb: str, server: str, folder: Path) -> None:
    environment = os.environ | {"HOLDFAST_SERVICES": str(folder)}
    subprocess.run([SCRIPTS / "services", verb, server], env=environment, stdout=subprocess.DEVNULL, check=True)


@contextlib.contextmanager
def database(options: argparse.Namespace, folder: Path) -> Iterator[int]:
    """The port of a server of its own, unless one is given."""
    if options.port:
        yield options.port
        return
    try:
        services("start", options.server, folder)
        yield int((folder / options.server / "ports").read_text())
    finally:
        services("stop", options.server, folder)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("server", choices=SERVERS, help="as scripts/services calls it")
    parser.add_argument("--statements", type=int, default=200, help="that the server accepts")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--tables", type=int, default=8, help="that take a statement at once")
    parser.add_argument("--port", type=int, help="of such a server on loopback that runs already, and is for tests")
    parser.add_argument("--patience", type=float, default=60, help="seconds for an exact answer")
    parser.add_argument("--verbose", action="store_true", help="print each statement, and why it caused a reading")
    options = parser.parse_args()
    folder, began, failure = Path(tempfile.mkdtemp(prefix="holdfast-ddl-")), time.monotonic(), None
    with database(options, folder) as port:
        run = Run(options, port, folder)
        try:
            run.start()
            while run.accepted < options.statements:
                try:
                    run.round()
                except ConnectionError:
                    if options.port:
                        raise
                    run.start_database_again()
            if run.accepted >= 50 and not run.readings:
                raise FailureError(f"the log has no line '{READING.pattern}', so readings were not counted")
        except (FailureError, ConnectionError, RefusedError) as error:
            failure = error
            print(f"{error}\nagain: {run.again()}")
        finally:
            run.holdfast.end_all()
    print(
        f"{options.server}, seed {options.seed}, {time.monotonic() - began:.0f} s: {run.accepted} statements accepted "
        f"({sum(table.refused for table in run.tables)} refused, {run.crashes} crashed the server, "
        f"{run.damaged} damaged a label), "
        f"{run.readings} caused a reading, {run.wrong} wrong exact answers"
    )
    if failure or run.wrong:
        print(f"logs and data: {folder}")
    else:
        shutil.rmtree(folder)
    return 1 if failure or run.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
