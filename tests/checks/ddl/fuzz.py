"""A black-box test of migrations: random statements of one to four clauses, among random changes of rows.

After each statement that the server accepts, holdfast's next exact answer is compared with the server's own `select`,
value for value. Several tables take a statement at once. The seed and the server decide all statements.
On PostgreSQL a statement may be a migration of several steps, in a transaction or not, with changes between them.

    python3 -m tests.checks.ddl.fuzz target/release/holdfast mysql8 --statements 2000
"""

import argparse
import contextlib
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

from tests.checks.ddl.migrated_database import MigratedMysql, MigratedPostgres, Table
from tests.checks.ddl.migrated_table import LIFE
from tests.checks.ddl.wire import RefusedError
from tests.checks.harness import FailureError
from tests.checks.model.server import ModelServer
from tests.checks.sources.postgres import POSTGRES_KINDS

SERVERS = ["mariadb", "mariadb11", "mysql57", "mysql8", "mysql", *POSTGRES_KINDS]
COUNTS = ["statements accepted", "refused", "crashed the server", "damaged a label", "left a table unfit"]
COUNTS += ["caused a reading", "wrong exact answers", "dead ends"]
# Seconds for which a table that does not fit is watched: several heartbeats.
UNFIT_FOR = 0.3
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
retry_first = "100ms"
retry_most = "300ms"
"""
Rows = Counter[tuple[object, ...]]


def configuration(settings: str, names: list[str], kinds: dict[str, str]) -> str:
    columns = ", ".join(f'{name} = "{kind}"' for name, kind in (kinds | {"at": "timestamp"}).items())
    groups = [name for name in kinds if name not in ("shop", "ratio")]
    for name in names:
        settings += f'[[table]]\nname = "{name}"\nkey = ["id"]\npartition_by = "shop"\ntime = "at"\n'
        settings += f'columns = {{ {columns} }}\n[[metric]]\nname = "of_{name}"\ntable = "{name}"\nwindows = ["day"]\n'
        settings += f'group_by = {groups}\nselect = ["count(*) as n", "max(ratio) as ratio"]\n'
    return settings


def normal(kind: str, value: object) -> object:
    """A value of either side, in a form that can be compared."""
    if value is None or kind in ("text", "date"):
        return value
    if kind == "bool":
        return str(value).lower()
    if kind == "timestamp":
        return None if str(value).startswith("0000") else datetime.fromisoformat(str(value)).replace(tzinfo=UTC)
    return float(str(value)) if kind == "double" else Decimal(str(value))


class Run:
    def __init__(self, options: argparse.Namespace, database: MigratedMysql | MigratedPostgres, folder: Path) -> None:
        self.options, self.database, self.log = options, database, folder / "up.log"
        self.holdfast = ModelServer(options.binary, folder, patience=options.patience)
        self.columns = {"id": "int", "shop": "int"} | {it.names[0]: it.captured_as for it in database.families}
        self.tables: list[Table] = [*database.tables]
        self.counts, self.accepted, self.logged = Counter[str](), 0, 0

    def row_of(self, values: list[object]) -> tuple[object, ...]:
        return tuple(normal(kind, value) for kind, value in zip(self.columns.values(), values, strict=True))

    def start(self) -> None:
        for table in self.tables:
            table.create()
        names, sources = [table.name for table in self.tables], self.database.sources()
        self.holdfast.config.write_text(configuration(f"{SETTINGS}{VERIFICATION_OFF}\n", names, self.columns) + sources)
        try:
            self.holdfast.command("config", "check", "--config", self.holdfast.config)
        except FailureError:
            # Earlier versions have no verification.
            self.holdfast.config.write_text(configuration(SETTINGS, names, self.columns) + sources)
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
        self.mend_late()
        self.compare(tables)
        readings = self.new_readings()
        for table in tables:
            reading = next((line for line in readings if table.name in line), None)
            self.counts["caused a reading"] += reading is not None
            if self.options.verbose:
                print(*table.migration, f"=> {reading or 'no reading'}\n", sep="\n", flush=True)

    def mend_late(self) -> None:
        """A table that does not fit need not have an exact answer. But if it has one, that is right."""
        if not (unfit := self.database.unfit()):
            return
        self.counts["left a table unfit"] += len(unfit)
        changed_at = datetime.now(UTC)
        time.sleep(UNFIT_FOR)
        for table in unfit:
            if not isinstance(answered := self.answer(table, changed_at), str):
                lacks_column = self.columns.keys() - {"id", "shop", *table.columns()}
                self.judge(table, answered, Counter() if lacks_column else self.truth(table))
        for table in unfit:
            table.mend()

    def start_database_again(self) -> None:
        """Some statements make some servers crash."""
        self.counts["crashed the server"] += 1
        self.database.start_again()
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

    def compare(self, tables: list[Table]) -> None:
        changed_at = datetime.now(UTC)
        for table in tables:
            expected = self.truth(table)
            if any("\N{REPLACEMENT CHARACTER}" in str(value) for row in expected for value in row):
                # `convert to` has left a label that is no text, so there is no right answer.
                self.counts["damaged a label"] += 1
                table.age = LIFE
                continue
            self.judge(table, self.first_answer(table, changed_at), expected)

    def judge(self, table: Table, answered: Rows, expected: Rows) -> None:
        if answered == expected:
            return
        self.counts["wrong exact answers"] += 1
        print(f"a wrong exact answer after {self.accepted} statements:", *table.history, sep="\n  ")
        print(f"columns: {list(self.columns)}")
        for side, rows in [("only holdfast", answered), ("only the database", expected)]:
            for row, count in rows.items():
                if answered[row] != expected[row]:
                    print(f"{side}: {count} × {' | '.join(str(value)[:40] for value in row)}")
        print(f"again: {self.again()}\n", flush=True)
        table.age = LIFE

    def truth(self, table: Table) -> Rows:
        rows = table.rows(list(self.columns))
        return Counter(self.row_of([None if it is None else it.decode(errors="replace") for it in row]) for row in rows)

    def answer(self, table: Table, changed_at: datetime) -> Rows | str:
        """An exact answer that vouches for all changes, or why there is none."""
        query = {"sql": f"select {', '.join(self.columns)}, n from of_{table.name}_day"}
        status, answer = self.holdfast.call("POST", "/api/v1/query", query)
        quality = answer.get("quality", {})
        if status != 200 or not quality["exact"] or datetime.fromisoformat(quality["as_of"]) <= changed_at:
            return str(quality or answer)
        rows: Rows = Counter()
        for *values, count in answer["rows"]:
            rows[self.row_of(values)] += int(count)
        return rows

    def first_answer(self, table: Table, changed_at: datetime) -> Rows:
        rows: Rows = Counter()

        def trouble() -> str | None:
            if isinstance(answered := self.answer(table, changed_at), str):
                return "\n  ".join([answered, *table.history])
            rows.update(answered)
            return None

        self.holdfast.wait(f"an exact answer over {table.name}", trouble)
        return rows

    def again(self) -> str:
        options = self.options
        numbers = f"--seed {options.seed} --tables {options.tables} --statements {max(self.accepted, 1)}"
        return f"python3 -m tests.checks.ddl.fuzz {options.binary} {options.server} {numbers}"


def job(options: argparse.Namespace) -> Counter[str]:
    folder = Path(tempfile.mkdtemp(prefix="holdfast-ddl-"))
    with contextlib.ExitStack() as stack:
        is_postgres = options.server in POSTGRES_KINDS
        run = Run(
            options, MigratedPostgres(options, stack) if is_postgres else MigratedMysql(options, stack, folder), folder
        )
        stack.callback(run.holdfast.end_all)
        try:
            run.start()
            while run.accepted < options.statements:
                try:
                    run.round()
                except ConnectionError:
                    if options.port:
                        raise
                    run.start_database_again()
            if run.accepted >= 50 and not run.counts["caused a reading"]:
                raise FailureError(f"the log has no line '{READING.pattern}', so readings were not counted")
        except (FailureError, ConnectionError, RefusedError) as error:
            run.counts["dead ends"] += 1
            print(f"{error}\nagain: {run.again()}")
    if has_failed(run.counts):
        print(f"logs and data: {folder}", flush=True)
    else:
        shutil.rmtree(folder)
    return run.counts + Counter({"statements accepted": run.accepted, "refused": sum(it.refused for it in run.tables)})


def has_failed(counts: Counter[str]) -> bool:
    return counts["wrong exact answers"] + counts["dead ends"] > 0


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
    parser.add_argument(
        "--jobs", type=int, default=1, help="servers that share the statements, each with the next seed"
    )
    options, began = parser.parse_args(), time.monotonic()
    if options.port and (options.jobs > 1 or options.server in POSTGRES_KINDS):
        parser.error("--port is for one job on MySQL or MariaDB")
    shares = [
        {"seed": options.seed + it, "statements": (options.statements + it) // options.jobs}
        for it in range(options.jobs)
    ]
    with ProcessPoolExecutor(options.jobs) as pool:
        counts = sum(pool.map(job, [argparse.Namespace(**vars(options) | it) for it in shares]), Counter[str]())
    told = ", ".join(f"{counts[what]} {what}" for what in COUNTS)
    print(f"{options.server}, seed {options.seed}, {time.monotonic() - began:.0f} s: {told}")
    return has_failed(counts)


if __name__ == "__main__":
    sys.exit(main())
