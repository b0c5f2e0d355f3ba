"""The dashboard's figures from one plain table, by six queries: in PostgreSQL with one index, and in ClickHouse."""

import datetime
import threading
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from bench.sellers.shapes import RATES, Shape
from tests.checks.harness import cpu_seconds
from tests.checks.sources.postgres import Postgres

GROUPS = ["channel", "category", "product_id", "city"]
SETTINGS = {
    "shared_buffers": "1GB",
    "work_mem": "64MB",
    "max_parallel_workers_per_gather": "0",
    "jit": "off",
    "max_wal_size": "2GB",
    "fsync": "on",
}
Rows = list[tuple[Any, ...]]


def queries(shape: Shape, table: str, seller: int, days: int) -> list[str]:
    """For the span, and the one before it."""
    zone = ZoneInfo(shape.zone(seller))

    def start(days_ago: int) -> str:
        day = datetime.datetime.now(zone).date() - datetime.timedelta(days_ago)
        return f"'{datetime.datetime.combine(day, datetime.time(), zone).astimezone(datetime.UTC):%F %T}'"

    key = f"'{shape.key(seller)}'" if shape.has_text_sellers else seller
    amount, rates = ("amount * rate", "join rates using (currency)") if shape.has_currencies else ("amount", "")
    rows = f"from {table} {rates} where seller_id = {key} and status = 'paid' and ordered_at >= {start(2 * days - 1)}"
    rows += " and channel = 'web'" * shape.is_filtered
    is_in_span = f"ordered_at >= {start(days - 1)}"
    time = f"ordered_at at time zone 'UTC' at time zone '{zone}'" if shape.has_zones else "ordered_at"
    both = f"sum(case when {is_in_span} then {amount} else 0 end), sum({amount})"
    return [
        f"select {is_in_span}, sum({amount}), count(distinct order_id), count(distinct buyer_id) {rows} group by 1",
        f"select date({time}), sum({amount}) {rows} group by 1",
        *(f"select {column}, {both} {rows} group by 1 order by 2 desc limit 12" for column in GROUPS),
    ]


class PostgresPeer:
    """Each thread has a connection of its own."""

    def __init__(self, server: Postgres, shape: Shape) -> None:
        self.server, self.shape, self.own = server, shape, threading.local()

    @property
    def connection(self) -> Any:
        import psycopg

        if not hasattr(self.own, "connection"):
            address = f"host=127.0.0.1 port={self.server.port} user=postgres dbname=shop"
            self.own.connection = psycopg.connect(address, autocommit=True)
        return self.own.connection

    def cpu_seconds(self) -> float:
        """Of this thread's backend alone."""
        return cpu_seconds(self.connection.info.backend_pid)

    def load(self, file: Path) -> None:
        columns = ", ".join(f"{name} {types[1]}" for name, types in self.shape.columns.items())
        self.connection.execute(f"create table lines ({columns}, primary key (line_id))")
        with self.connection.cursor().copy("copy lines from stdin csv header") as copy, file.open("rb") as lines:
            while part := lines.read(1 << 16):
                copy.write(part)
        self.connection.execute("create index on lines (seller_id, ordered_at)")
        self.connection.execute("create table rates (currency text primary key, rate numeric(12,6))")
        self.connection.cursor().executemany("insert into rates values (%s, %s)", RATES.items())
        self.connection.execute("vacuum analyze")

    def upsert(self, lines: list[list[str]]) -> None:
        """Of a known line only the status changes."""
        places = ", ".join(["%s"] * len(self.shape.columns))
        statement = f"insert into lines values ({places}) on conflict (line_id) do update set status = excluded.status"
        with self.connection.transaction():
            self.connection.cursor().executemany(statement, lines)

    def answers(self, seller: int, days: int) -> list[Rows]:
        return [self.connection.execute(sql).fetchall() for sql in queries(self.shape, "lines", seller, days)]

    def visit(self, seller: int, days: int) -> bool:
        self.answers(seller, days)
        return True

    def differences(self, seller: int, days: int, tiles: list[Any]) -> list[str]:
        """Between holdfast's tiles, by days, and these rows."""
        totals, by_day, *by_groups = self.answers(seller, days)
        amount, orders, buyers = next((row[1:] for row in totals if row[0]), (0, 0, 0))
        sales, series, groups = [it["sets"][0] for it in tiles[:4]], tiles[4], tiles[5:]
        wanted: dict[str, object] = {"amount": amount, "orders": orders, "buyers": buyers}
        found: dict[str, object] = {name: sales[place]["value"] for name, place in zip(wanted, (0, 1, 3), strict=True)}
        amounts = {str(day): value for day, value in by_day}
        for times, values in (("times", "values"), ("previous_times", "previous")):
            found |= dict(zip(series[times], series["sets"][0][values], strict=True))
            wanted |= {day: amounts.get(day, 0) for day in series[times]}
        for column, tile, rows in zip(GROUPS, groups, by_groups, strict=True):
            # Groups with equal amounts may be in any order.
            listed = [it["amount"] for it in tile["sets"][0]["groups"]][:3]
            found |= {f"{column} {place}": value for place, value in enumerate(listed)}
            wanted |= {f"{column} {place}": row[1] for place, row in enumerate(rows[:3]) if row[1]}
        differing = [it for it in wanted | found if number(found.get(it)) != number(wanted.get(it))]
        return [f"seller {seller}, {days} days, {it}: {found.get(it)}, not {wanted.get(it)}" for it in differing]


def number(value: object) -> Decimal | None:
    return None if value is None else Decimal(str(value))


class ClickHousePeer:
    """It runs inside this process."""

    def __init__(self, folder: Path, shape: Shape) -> None:
        from chdb import session

        self.session, self.shape = session.Session(str(folder)), shape

    def load(self, file: Path) -> None:
        columns = ", ".join(f"{name} {types[2]}" for name, types in self.shape.columns.items())
        engine = "ReplacingMergeTree order by (seller_id, ordered_at, line_id) settings fsync_after_insert = 1"
        self.session.query(f"create table lines ({columns}) engine {engine}")
        self.session.query(f"insert into lines select * from file('{file}', CSVWithNames)")

    def visit(self, seller: int, days: int) -> bool:
        for sql in queries(self.shape, "lines final", seller, days):
            self.session.query(sql)
        return True
