"""Tries verification and reading again at size, on a real database, while it takes 5,000 changes a second.

    python3 -m tests.checks.verification CHECK [--rows N]

    faults   plants --faults [200] faults with the log off: all are named and corrected
    calm     verifies again and again, for --minutes [60]: nothing differs
    size     verifies once: how long it takes, and what it costs the database
    reread   moves rows with the log off, and adds a column: no answer drops while the table is read again

It starts the database --source [mariadb] of scripts/services, and stops it. The exit code is 0 if the check holds.
PostgreSQL cannot switch its log off, so there a proxy drops those rows from the stream.
"""

import argparse
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from tests.checks.harness import RELEASE_BINARY, SERVICES, FailureError, RequestError, Server, cpu_seconds
from tests.checks.sources.lossy_address import LossyAddress
from tests.checks.sources.postgres import POSTGRES_KINDS, SOURCE, Postgres

ROWS = {"faults": 200_000, "calm": 200_000, "size": 10_000_000, "reread": 5_000_000}
ROWS_A_STATEMENT = 50
PATIENCE_S = 1_800
CONFIG = """
[capture]
verify_every = "0s"
[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant"
time = "paid_at"
columns = {{ id = "int", merchant = "int", status = "text", amount = "int", paid_at = "timestamp"{more} }}
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(amount) as total"]
windows = ["day"]
[[source]]
name = "shop"
{source}
tables = ["shop.orders"]
"""


class MysqlSession:
    """A connection to the database, as its root."""

    MINUTES, INSERT_IF_NEW, TIME = "interval {} minute", "insert ignore {}", "datetime"

    def __init__(self, port: int) -> None:
        self.port = port
        self.source = f'kind = "mysql"\nurl = "mysql://holdfast@127.0.0.1:{port}"\npassword = "holdfast"'
        options = ["--no-defaults", "--protocol=tcp", "-h127.0.0.1", f"-P{port}", "-uroot", "-N", "-B", "--unbuffered"]
        command = ["mariadb", *options, "shop"]
        self.client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def ask(self, statements: str) -> str:
        """The last statement selects one row."""
        if not (self.client.stdin and self.client.stdout):
            sys.exit("check-verification: the database's client has no pipes")
        self.client.stdin.write(statements + ";\n")
        return self.client.stdout.readline().strip() or sys.exit(f"check-verification: this failed: {statements}")

    def run(self, statements: str) -> None:
        self.ask(f"{statements}; select 1")

    def unlogged(self, statement: str) -> None:
        self.run(f"set sql_log_bin = 0; {statement}; set sql_log_bin = 1")

    def another(self) -> "MysqlSession":
        return MysqlSession(self.port)

    def used(self) -> tuple[float, int]:
        """The server's seconds of a core, and the bytes that it has sent."""
        pid = int(Path(self.ask("select @@pid_file")).read_text(encoding="ascii"))
        return cpu_seconds(pid), int(self.ask("show global status like 'bytes_sent'").split()[1])


class PostgresSession:
    MINUTES, INSERT_IF_NEW, TIME = "make_interval(mins => {})", "insert {} on conflict do nothing", "timestamp"

    def __init__(self, server: Postgres, address: LossyAddress) -> None:
        self.server, self.address, self.source = server, address, SOURCE.format(port=address.port)
        self.run = server.session(search_path="shop").sql

    def ask(self, statements: str) -> str:
        return " ".join(self.run(statements)[0])

    def unlogged(self, statement: str) -> None:
        origin = "select pg_replication_origin_session"
        self.run(f"{origin}_setup('unseen')", statement, f"{origin}_reset()")

    def another(self) -> "PostgresSession":
        return PostgresSession(self.server, self.address)

    def used(self) -> tuple[float, int]:
        return self.server.cpu_seconds(), self.address.received


Session = MysqlSession | PostgresSession


class Writer(threading.Thread):
    """Raises amounts, and moves a share of these orders to other merchants. So the true total only grows."""

    def __init__(self, session: Session, rows: int, rate: int, moved: float) -> None:
        super().__init__(daemon=True)
        self.session, self.rows, self.rate, self.moved = session, rows, rate, moved
        self.end = threading.Event()
        self.took: list[tuple[float, float]] = []
        self.began = time.monotonic()

    def run(self) -> None:
        choices = random.Random(1)
        while not self.end.wait(self.began + len(self.took) * ROWS_A_STATEMENT / self.rate - time.monotonic()):
            first, begun = choices.randrange(1, self.rows - ROWS_A_STATEMENT), time.monotonic()
            move = ", merchant = (merchant + 1) % 1000" if choices.random() < self.moved else ""
            some = f"id between {first} and {first + ROWS_A_STATEMENT - 1}"
            self.session.run(f"update orders set amount = amount + 1{move} where {some}")
            self.took.append((begun, time.monotonic() - begun))

    def stop(self) -> None:
        self.end.set()
        self.join()
        print(f"load: {len(self.took) * ROWS_A_STATEMENT / (time.monotonic() - self.began):,.0f} changes/s")

    def times(self, since: float, until: float) -> str:
        took = sorted(took * 1e3 for at, took in self.took if since <= at < until)
        return f"median {statistics.median(took):.1f} ms, p99 {took[len(took) * 99 // 100]:.1f} ms"


class Holdfast(Server):
    """A server that captures the table."""

    def outcome(self, *arguments: str | Path) -> tuple[int, str]:
        done = self.run(*arguments)
        return done.returncode, (done.stdout + done.stderr).strip()

    def answer(self) -> tuple[tuple[int, int], bool, float] | None:
        """Orders and total, whether they are exact, and as of when."""
        try:
            found = self.query("select sum(orders), sum(total) from sales_day", timeout=30)
        except RequestError:
            return None
        (orders, total), as_of = found["rows"][0], found["quality"]["as_of"]
        at = datetime.fromisoformat(as_of).timestamp() if as_of else 0
        return (int(orders or 0), int(total or 0)), found["quality"]["exact"], at

    def answers_until_settled(self) -> Iterator[tuple[int, int]]:
        """The last one is exact, and as of now or later."""
        since = time.time()
        while time.time() < since + PATIENCE_S and not self.has_ended():
            if found := self.answer():
                yield found[0]
                if found[1] and found[2] >= since:
                    return
            time.sleep(0.1)
        raise FailureError("check-verification: no exact answer came")

    def settled(self) -> tuple[int, int]:
        return list(self.answers_until_settled())[-1]


def fill(session: Session, rows: int) -> None:
    session.run(
        "drop table if exists orders; create table orders (id int primary key, merchant int not null, "
        f"status varchar(9), amount int, paid_at {session.TIME}, coupon varchar(9) default 'spring'); "
        "insert into orders (id, merchant, status, amount, paid_at) values (1, 1, 'paid', 9, now())"
    )
    made = 1
    while made < rows:
        more = min(made, rows - made, 500_000)
        session.run(
            f"insert into orders select id + {made}, (id + {made}) % 1000, status, id % 100, "
            f"now() - {session.MINUTES.format(f'(id + {made}) % 43199')}, coupon from orders where id <= {more}"
        )
        made += more


def plant(session: Session, fault: int, row: int) -> None:
    """A row that is changed unseen, one that holdfast never gets, or one that it gets twice."""
    unseen = [
        f"update orders set amount = amount + 1000, status = 'refunded' where id = {row}",
        f"insert into orders (id, merchant, amount, paid_at) values (-{row}, {row % 1000}, 7, now())",
        f"delete from orders where id = {row}",
    ]
    session.unlogged(unseen[fault % len(unseen)])
    again = f"into orders (id, merchant, amount, paid_at) values ({row}, {row % 1000}, 7, now())"
    session.run(session.INSERT_IF_NEW.format(again))


def faults(server: Holdfast, session: Session, wanted: argparse.Namespace) -> bool:
    planted = random.Random(2).sample(range(1, wanted.rows), wanted.faults)
    for fault, row in enumerate(planted):
        plant(session, fault, row)
    said = server.outcome("verify", "--all")[1]
    named = {abs(int(row)) for row in re.findall(r"id=(-?\d+):", said)}
    code, again = server.outcome("verify")
    print(said.splitlines()[0], again, sep="\n")
    print(f"{len(named & set(planted))} of {len(planted)} faults are named, and {len(named - set(planted))} other rows")
    return named == set(planted) and code == 0


def calm(server: Holdfast, wanted: argparse.Namespace) -> bool:
    end, codes = time.monotonic() + wanted.minutes * 60, []
    while time.monotonic() < end:
        code, said = server.outcome("verify")
        codes.append(code)
        if code != 0:
            print(said, flush=True)
        time.sleep(wanted.pause)
    print(f"{codes.count(0)} of {len(codes)} verifications agreed in {wanted.minutes} minutes")
    return not any(codes)


def size(server: Holdfast, session: Session, writer: Writer) -> bool:
    def used() -> tuple[float, float, float, int]:
        seconds, sent = session.used()
        return time.monotonic(), seconds, cpu_seconds(server.pid), sent

    before = used()
    code, said = server.outcome("verify")
    after = used()
    took = after[0] - before[0]
    # As long again without it. Before it, holdfast is still busy with the first reading.
    time.sleep(took)
    end = used()
    more = [after[it] - before[it] - (end[it] - after[it]) for it in (1, 2, 3)]
    print(f"{said}\nit took {took:.0f} s")
    print(f"the database: {after[1] - before[1]:.0f} s of a core with it, {end[1] - after[1]:.0f} s without")
    print(f"beyond the load: {more[2] / 2**20:,.0f} MiB sent; holdfast {more[1]:.0f} s of a core")
    print(f"writes meanwhile: {writer.times(before[0], after[0])}; after it: {writer.times(after[0], end[0])}")
    return code == 0 and took <= 5 * 60


def reread(server: Holdfast, session: Session) -> bool:
    least = server.settled()
    session.unlogged("update orders set merchant = merchant + 1 where id <= 20000")
    begun = time.monotonic()
    more = server.folder / "more.toml"
    more.write_text(CONFIG.format(source=session.source, more=', coupon = { type = "text", added = true }'))
    code, said = server.outcome("definitions", "apply", "--config", more)
    # The log stands still during the reading, so this ends after it.
    time.sleep(1)
    answers = list(server.answers_until_settled())
    low = sum(orders < least[0] or total < least[1] for orders, total in answers)
    print(f"{said}\nexact again after {time.monotonic() - begun:.0f} s; {low} of {len(answers)} answers were lower")
    return code == 0 and low == 0


@contextmanager
def filled_mysql(wanted: argparse.Namespace) -> Iterator[Session]:
    said = subprocess.run([SERVICES, "start", wanted.source], check=True, capture_output=True, text=True)
    try:
        session = MysqlSession(int(said.stdout.split("runs at 127.0.0.1:")[1].split()[0]))
        fill(session, wanted.rows)
        yield session
    finally:
        subprocess.run([SERVICES, "stop", wanted.source], check=True, stdout=subprocess.DEVNULL)


@contextmanager
def filled_postgres(wanted: argparse.Namespace) -> Iterator[Session]:
    with Postgres(wanted.source) as server:
        server.sql("create schema shop; grant usage on schema shop to holdfast")
        server.sql("select pg_replication_origin_create('unseen')")
        session = PostgresSession(server, LossyAddress())
        session.address.lead_to(server)
        fill(session, wanted.rows)
        server.publish("shop.orders")
        yield session


@contextmanager
def started(wanted: argparse.Namespace) -> Iterator[tuple[Holdfast, Session]]:
    with (
        (filled_postgres if wanted.source in POSTGRES_KINDS else filled_mysql)(wanted) as session,
        tempfile.TemporaryDirectory() as folder,
        Holdfast(wanted.binary, Path(folder), CONFIG.format(source=session.source, more=""), PATIENCE_S) as server,
    ):
        server.launch()
        server.settled()
        yield server, session


def main() -> None:
    """See the text at the top."""
    about = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    about.add_argument("check", choices=ROWS)
    about.add_argument("--source", default="mariadb")
    about.add_argument("--rows", type=int)
    about.add_argument("--rate", type=int, default=5_000, help="changes a second")
    about.add_argument("--faults", type=int, default=200)
    about.add_argument("--minutes", type=float, default=60)
    about.add_argument("--pause", type=float, default=0, help="seconds between the verifications of `calm`")
    about.add_argument("--binary", default=RELEASE_BINARY)
    wanted = about.parse_args()
    wanted.rows = wanted.rows or ROWS[wanted.check]
    with started(wanted) as (server, session):
        # Two partitions count a moved row one after the other, also when nothing is read again.
        writer = Writer(session.another(), wanted.rows, wanted.rate, 0 if wanted.check == "reread" else 1 / 10)
        writer.start()
        holds = {
            "faults": lambda: faults(server, session, wanted),
            "calm": lambda: calm(server, wanted),
            "size": lambda: size(server, session, writer),
            "reread": lambda: reread(server, session),
        }[wanted.check]()
        writer.stop()
        true = tuple(int(value) for value in session.ask("select count(*), sum(amount) from orders").split())
        found = server.settled()
        print(f"in the end the database has {true}, and holdfast {found}")
    sys.exit(0 if holds and found == true else 1)


if __name__ == "__main__":
    main()
