"""Measures the first reading of a large table, and what its database notices of it.

    python3 -m bench.large_table BINARY postgres|mariadb [--rows N]
    python3 -m bench.large_table BINARY postgres|mariadb --against EARLIER_BINARY [--rows N] [--runs N]

The table has N orders [50,000,000] of 1,000 sellers over a year. It takes 1,000 changes a second, and a migration
with a lock timeout of 5 s every 10 s. On PostgreSQL, max_slot_wal_keep_size is 512 MB, and each migration adds a
partition, too. holdfast is killed five times. The exit code is 0 if all goals are met.

With --against, nothing disturbs the reading, and both binaries take turns [3].
"""

import argparse
import contextlib
import itertools
import random
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import RequestError, Server
from tests.checks.postgres.witness import as_of
from tests.checks.sources.database import Database
from tests.checks.sources.postgres import SOURCE, Postgres

Sql = Callable[[str], list[list[str]]]

KILLS = 5
PATIENCE_S = 1_800
PARTITION_ROWS = 5_000_000
YEAR_S = 365 * 86_400
TOTALS = "select seller, sum(orders), sum(total), min(least), max(most) from sales_day group by 1 order by 1"
TRUE_TOTALS = "select seller, count(*), sum(cents), min(cents), max(cents) from orders group by 1 order by 1"
CONFIG = """
[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "paid_at"
columns = { id = "int", seller = "int", cents = "int", paid_at = "timestamp" }
[[table]]
name = "rates"
key = ["id"]
columns = { id = "int", rate = "int" }
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(cents) as total", "min(cents) as least", "max(cents) as most"]
windows = ["day"]
[[source]]
name = "shop"
"""


class PostgresShop:
    def __init__(self, db: Postgres, rows: int) -> None:
        self.db = db
        self.source = SOURCE.format(port=db.port) + '\ntables = ["public.orders", "public.rates"]'
        self.partitions = itertools.count()
        db.sql("""create table orders (id bigint primary key, seller int, cents int, paid_at timestamptz)
            partition by range (id); create table rates (id int primary key, rate int);
            insert into rates values (1, 1); create table users (email text)""")
        for first in range(0, rows + PARTITION_ROWS, PARTITION_ROWS):
            db.sql(self.new_partition())
            for start in range(first, min(first + PARTITION_ROWS, rows), 500_000):
                db.sql(f"""insert into orders select id, id * 7 % 1000, id % 9973,
                    now() - ({rows} - id) * {YEAR_S / rows} * interval '1 s'
                    from generate_series({start}::int8, {min(start + 500_000, rows) - 1}) id""")
        db.publish("orders", "rates")
        db.sql("analyze", "checkpoint")

    def new_partition(self) -> str:
        number = next(self.partitions)
        bounds = f"from ({number * PARTITION_ROWS}) to ({(number + 1) * PARTITION_ROWS})"
        return f"""create table orders_{number} partition of orders for values {bounds};
            alter table orders_{number} replica identity full"""

    def session(self) -> Sql:
        return self.db.session(lock_timeout="5s").sql

    def migration(self, number: int) -> list[str]:
        index = "create index concurrently on users (email)"
        return [self.new_partition(), f"alter table orders add note_{number} text", index]

    def transactions(self, sql: Sql) -> list[list[str]]:
        return sql("select pid, xact_start from pg_stat_activity where usename = 'holdfast' and xact_start is not null")

    def rows_read(self) -> int:
        """The writers' own rows are among them."""
        return int(
            self.db.one("select sum(seq_tup_read + idx_tup_fetch) from pg_stat_user_tables where relname ^@ 'orders'")
        )

    def forget_reader(self) -> None:
        self.db.until("not exists (select from pg_replication_slots where active)")
        self.db.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots")


class MariaShop:
    def __init__(self, db: Database, rows: int) -> None:
        self.db = db
        self.source = (
            f'kind = "mysql"\nurl = "mysql://holdfast@127.0.0.1:{db.port}"\ntables = ["shop.orders", "shop.rates"]'
        )
        db.sql("create database shop", "use shop", "create user holdfast@'127.0.0.1'", "set sql_log_bin = 0")
        db.sql("grant select, replication slave, binlog monitor, slave monitor on *.* to holdfast@'127.0.0.1'")
        db.sql("set global innodb_log_file_size = 512 << 20", "set global innodb_flush_log_at_trx_commit = 0")
        db.sql("create table orders (id bigint primary key, seller int, cents int, paid_at datetime)")
        db.sql("create table rates (id int primary key, rate int)", "insert into rates values (1, 1)")
        for start in range(0, rows, 500_000):
            db.sql(f"""insert into orders select seq, seq * 7 % 1000, seq % 9973,
                now() - interval ({rows} - seq) * {YEAR_S / rows} second
                from seq_{start}_to_{min(start + 500_000, rows) - 1}""")
        db.sql("set sql_log_bin = 1", "analyze table orders")

    def session(self) -> Sql:
        connection = Connection(self.db.port)
        connection.run("use shop")
        connection.run("set lock_wait_timeout = 5")
        return connection.texts

    def migration(self, number: int) -> list[str]:
        return [f"alter table orders add note_{number} text"]

    def transactions(self, sql: Sql) -> list[list[str]]:
        """Those that begin in the same second look like one."""
        return sql("""select id, trx_started from information_schema.innodb_trx, information_schema.processlist
            where id = trx_mysql_thread_id and user = 'holdfast'""")

    def rows_read(self) -> int:
        return sum(
            int(count)
            for _, count in self.db.sql(
                "show global status where variable_name in ('handler_read_next', 'handler_read_rnd_next')"
            )
        )

    def forget_reader(self) -> None:
        """The server keeps nothing for one."""


Shop = PostgresShop | MariaShop


@dataclass
class Observed:
    longest_transaction_s: float = 0
    migrations_s: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    # Of the other table, from each start's first current answer on.
    ages_s: list[float] = field(default_factory=list)
    changes: int = 0


def write(shop: Shop, rows: int, seen: Observed, end: threading.Event) -> None:
    sql, choices, begun = shop.session(), random.Random(1), time.monotonic()
    for turn in itertools.count():
        if end.wait(begun + turn / 20 - time.monotonic()):
            return
        updated, moved, deleted = ([str(choices.randrange(rows)) for _ in range(count)] for count in (35, 5, 5))
        new = ", ".join(f"({rows + turn * 5 + at}, {choices.randrange(1000)}, 500, now())" for at in range(5))
        sql(f"update orders set cents = cents + 1 where id in ({', '.join(updated)})")
        sql(f"update orders set seller = (seller + 1) % 1000 where id in ({', '.join(moved)})")
        sql(f"delete from orders where id in ({', '.join(deleted)})")
        sql(f"insert into orders (id, seller, cents, paid_at) values {new}")
        sql("update rates set rate = rate + 1")
        seen.changes += 50


def migrate(shop: Shop, seen: Observed, end: threading.Event) -> None:
    sql = shop.session()
    for number in itertools.takewhile(lambda _: not end.wait(10), itertools.count()):
        for statement in shop.migration(number):
            begun = time.monotonic()
            try:
                sql(statement)
            except RefusedError as error:
                seen.failures.append(f"{statement}: {error}")
            seen.migrations_s.append(time.monotonic() - begun)


def watch_transactions(shop: Shop, seen: Observed, end: threading.Event) -> None:
    sql = shop.session()
    first_seen: dict[str, float] = {}
    while not end.wait(0.15):
        now = time.monotonic()
        first_seen = {str(it): first_seen.get(str(it), now) for it in shop.transactions(sql)}
        seen.longest_transaction_s = max([seen.longest_transaction_s, *(now - since for since in first_seen.values())])


def is_read(server: Server) -> bool:
    with contextlib.suppress(RequestError):
        return bool(
            server.query("select sum(orders) from sales_day where window_start > now() - interval '2 days'")["quality"][
                "exact"
            ]
        )
    return False


def read_through_kills(server: Server, shop: Shop, rows: int, seen: Observed) -> None:
    before, deadline = shop.rows_read(), time.monotonic() + PATIENCE_S
    for life in range(KILLS + 1):
        server.launch()
        started, is_current = time.time(), False
        while not (is_read(server) if life == KILLS else shop.rows_read() - before > rows * (life + 1) / (KILLS + 1.5)):
            if time.monotonic() > deadline or server.has_ended():
                sys.exit(f"the reading does not end: {server.log()[-2000:]}")
            with contextlib.suppress(RequestError):
                answer = server.query("select rate from rates")
                if answer["quality"]["exact"] and (is_current := is_current or as_of(answer) > started):
                    seen.ages_s.append(time.time() - as_of(answer))
            time.sleep(0.25)
        if life < KILLS:
            server.end()


def disturbed(binary: str, shop: Shop, rows: int, folder: Path) -> bool:
    seen, end = Observed(), threading.Event()
    threads = [threading.Thread(target=write, args=(shop, rows, seen, end), daemon=True)]
    threads += [
        threading.Thread(target=work, args=(shop, seen, end), daemon=True) for work in (migrate, watch_transactions)
    ]
    with Server(binary, folder / "holdfast", CONFIG + shop.source, PATIENCE_S) as server:
        before, begun = shop.rows_read(), time.monotonic()
        for thread in threads:
            thread.start()
        read_through_kills(server, shop, rows, seen)
        took = time.monotonic() - begun
        seen.failures += ["a client of the database has ended" for thread in threads if not thread.is_alive()]
        end.set()
        for thread in threads:
            thread.join()
        ended = time.time()
        server.until("the last changes", lambda: as_of(server.query(TOTALS)) > ended, every=1)
        read = (shop.rows_read() - before) / rows
        counted = [[str(cell) for cell in row] for row in server.exact(TOTALS, every=1)]
        is_equal = counted == shop.db.sql(TRUE_TOTALS)
        readings = server.log().count("reads tables again")
    ages = sorted(seen.ages_s)
    slowest = max(seen.migrations_s, default=0)
    print(f"{rows:,} rows in {took:.0f} s, beside {seen.changes / took:,.0f} changes/s; read again: {readings} times")
    goals = {
        f"equal to the database: {is_equal}": is_equal,
        f"rows read: {read:.3f} times the table (at most 1.1)": read <= 1.1,
        f"longest transaction: {seen.longest_transaction_s:.2f} s (2)": seen.longest_transaction_s <= 2,
        f"{len(seen.migrations_s)} migrations, the slowest {slowest:.2f} s; failed: {seen.failures}": not seen.failures,
        f"the other table's answers: {statistics.median(ages):.2f} s old, at most {ages[-1]:.2f} s (2)": ages[-1] <= 2,
    }
    for text, is_met in goals.items():
        print("ok    " if is_met else "MISSED", text)
    return all(goals.values())


def undisturbed(binaries: list[str], shop: Shop, runs: int) -> bool:
    times: dict[str, list[float]] = {binary: [] for binary in binaries}
    for binary in binaries * runs:
        with (
            tempfile.TemporaryDirectory() as folder,
            Server(binary, Path(folder), CONFIG + shop.source, PATIENCE_S) as server,
        ):
            begun = time.monotonic()
            server.launch()
            server.until("the reading", lambda: is_read(server), every=0.25)
            times[binary].append(time.monotonic() - begun)
        shop.forget_reader()
    for binary, all_times in times.items():
        print(f"{statistics.median(all_times):.1f} s ({min(all_times):.1f} to {max(all_times):.1f})  {binary}")
    own, earlier = (statistics.median(all_times) for all_times in times.values())
    print(f"ratio: {own / earlier:.2f} (at most 1.2)")
    return own <= 1.2 * earlier


@contextlib.contextmanager
def filled(kind: str, rows: int, folder: Path) -> Iterator[Shop]:
    if kind.startswith("postgres"):
        with Postgres(kind, max_slot_wal_keep_size="512MB", max_wal_size="256MB") as postgres:
            yield PostgresShop(postgres, rows)
    else:
        with Database(kind, folder / "database") as database:
            yield MariaShop(database, rows)


def main() -> None:
    about = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    about.add_argument("binary")
    about.add_argument("database", choices=["postgres", "postgres18", "mariadb"])
    about.add_argument("--rows", type=int, default=50_000_000)
    about.add_argument("--against")
    about.add_argument("--runs", type=int, default=3)
    wanted = about.parse_args()
    with tempfile.TemporaryDirectory() as folder, filled(wanted.database, wanted.rows, Path(folder)) as shop:
        if wanted.against:
            is_met = undisturbed([wanted.binary, wanted.against], shop, wanted.runs)
        else:
            is_met = disturbed(wanted.binary, shop, wanted.rows, Path(folder))
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
