"""A small generated marketplace in SQLite, and the texts that SQL on its rows says each report should show."""

import random
import sqlite3
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

SELLER = 1
GOAL = 20_000
PAGE = 5
DAYS = 430
CHANNELS = {"web": "Web", "app": "App", "store": "Store"}
COUNTRIES = ["US", "DE", "FR", "JP", None]
PRODUCTS = ["Linen apron", "Oak board", "Tea pot", "=1+1", "Mug", "Salt mill", "Bread knife", "Bowl", "Tray", "Whisk"]
# Amounts are in cents here.
TABLES = {
    "orders": "id, seller, buyer_id, channel, country, amount, paid_at, hours_to_ship",
    "items": "id, seller, product, channel, country, quantity, amount, paid_at",
    "refunds": "id, seller, channel, country, amount, refunded_at",
    "visits": "id, seller, channel, country, carts, visited_at",
    "payouts": "id, seller, amount, paid_out_at",
    "stock": "id, seller, product, on_hand",
}
TIMES = {"refunds": "refunded_at", "visits": "visited_at", "payouts": "paid_out_at"}
Lines = list[list[str]]


def generate(now: datetime) -> sqlite3.Connection:
    """Two sellers. No row is later than `now`."""
    chance, database = random.Random(15), sqlite3.connect(":memory:")
    rows: dict[str, list[tuple[object, ...]]] = {table: [] for table in TABLES}

    def add(table: str, *values: object) -> None:
        texts = [f"{it:%Y-%m-%dT%H:%M:%SZ}" if isinstance(it, datetime) else it for it in values]
        rows[table].append((len(rows[table]), *texts))

    for number in range(2400):
        seller, age = 2 if number % 6 == 0 else SELLER, DAYS * chance.random() ** 1.5
        at = now - timedelta(days=age)
        where = chance.choices(list(CHANNELS), [5, 3, 2])[0], chance.choices(COUNTRIES, [9, 5, 3, 2, 1])[0]
        amount = 0
        for product in chance.sample(PRODUCTS, chance.randint(1, 2)):
            quantity = chance.randint(1, 3)
            line = quantity * (900 + 310 * PRODUCTS.index(product) + chance.randrange(200))
            add("items", seller, product, *where, quantity, line, at)
            amount += line
        buyer = int(2 * (DAYS - age)) + chance.randrange(220)
        add("orders", seller, buyer, *where, amount, at, chance.choice([None, *range(2, 60)]))
        for visit in range(chance.randint(1, 5)):
            add("visits", seller, *where, int(visit == 0 or chance.random() < 0.3), at)
        if chance.random() < 0.08 and age > 3:
            add("refunds", seller, *where, amount // 2, at + timedelta(days=3))
    for seller in (SELLER, 2):
        for week in range(1, DAYS // 7):
            add("payouts", seller, chance.randrange(150_000, 200_000), now - timedelta(weeks=week))
        for product, on_hand in zip(PRODUCTS, chance.sample(range(120), len(PRODUCTS)), strict=True):
            add("stock", seller, product, on_hand)
    for table, columns in TABLES.items():
        database.execute(f"create table {table} ({columns})")
        database.executemany(f"insert into {table} values ({', '.join('?' * len(rows[table][0]))})", rows[table])
    database.execute("create index buyers on orders (seller, buyer_id)")
    return database


def written(part: int | Decimal, whole: int, digits: int) -> str:
    return f"{(Decimal(part) / whole).quantize(Decimal(1).scaleb(-digits), ROUND_HALF_UP):,}"


def dollars(cents: int, count: int = 1) -> str:
    return f"{'-' if cents < 0 else ''}${written(abs(cents), 100 * count, 2)}" if count else "–"


@dataclass(frozen=True)
class Truth:
    """One seller's days, both included, in one channel or in all."""

    database: sqlite3.Connection
    today: date
    first: date
    last: date
    channel: str | None = None

    def rows(self, select: str, table: str, rest: str = "") -> list[Any]:
        time = TIMES.get(table, "paid_at")
        where = f"seller = {SELLER} and date({time}) between '{self.first}' and '{self.last}'"
        where += f" and channel = '{self.channel}'" if self.channel else ""
        return self.database.execute(f"select {select} from {table} where {where} {rest}").fetchall()

    def one(self, select: str, table: str, rest: str = "") -> int:
        return int(self.rows(select, table, rest)[0][0] or 0)

    def net(self, rest: str = "") -> int:
        return self.one("sum(amount)", "orders", rest) - self.one("sum(amount)", "refunds", rest)

    def days(self) -> list["Truth"]:
        days = [self.first + timedelta(count) for count in range((self.last - self.first).days + 1)]
        return [replace(self, first=day, last=day) for day in days]

    def groups(self, column: str) -> Lines:
        values = [it for (it,) in self.database.execute(f"select distinct {column} from orders")]
        amounts = {it: self.net(f"and {column} is {repr(it) if it else 'null'}") for it in values}
        ranked = sorted((it for it in values if amounts[it]), key=lambda it: -amounts[it])
        return [[CHANNELS.get(it, it or "Not specified"), dollars(amounts[it])] for it in ranked]

    def products(self, order: str = "2 desc") -> Lines:
        rows = self.rows("product, sum(amount), sum(quantity)", "items", f"group by 1 order by {order}, 1")
        return [[name, dollars(cents), str(units), dollars(cents, units)] for name, cents, units in rows]

    def customers(self) -> list[str]:
        earliest = "select min(paid_at) from orders o where o.seller = orders.seller and o.buyer_id = orders.buyer_id"
        new = self.one("count(distinct buyer_id)", "orders", f"and paid_at = ({earliest})")
        return [str(new), str(self.one("count(distinct buyer_id)", "orders") - new)]

    def cohorts(self) -> Lines:
        """Of the last twelve months: each one's newcomers, and how many of them bought in each later one."""
        month = "12 * strftime('%Y', paid_at) + strftime('%m', paid_at) - 1"
        bought = replace(self, first=date.min).rows(f"distinct buyer_id, {month}", "orders", "order by 2 desc")
        firsts, last = dict(bought), 12 * self.last.year + self.last.month - 1

        def count(first: int, later: int) -> int:
            return sum(firsts[buyer] == first and at == later for buyer, at in bought)

        months = range(last - 11, last + 1)
        return [[str(count(first, later)) for later in range(first, last + 1)] for first in months]

    def median_hours(self) -> str:
        hours = [it for (it,) in self.rows("hours_to_ship", "orders", "and hours_to_ship is not null order by 1")]
        return f"{written(hours[(len(hours) - 1) // 2] + hours[len(hours) // 2], 2, 1)} h"

    def cards(self) -> dict[str, Lines]:
        """By their titles."""
        orders, visits = self.one("count(*)", "orders"), self.one("count(*)", "visits")
        ever = replace(self, first=date.min, channel=None)
        month = replace(self, first=self.today.replace(day=1), last=self.today).one("sum(amount)", "orders")
        stock = self.database.execute(
            f"select product, on_hand from stock where seller = {SELLER} order by 2"
        ).fetchall()
        progress = f"{month // GOAL}% of the goal of {dollars(100 * GOAL)}"
        is_now = self.last >= self.today
        unfiltered = ["Not filtered by channel"] if self.channel else []
        when = (
            "Now"
            if is_now
            else f"At the end of {self.last:%b %-d}{f', {self.last.year}' * (self.last.year != self.today.year)}"
        )
        channels = [it for (it,) in self.rows("channel", "orders", "group by 1 order by sum(amount) desc")]
        funnel = {"Visits": visits, "Carts": self.one("sum(carts)", "visits"), "Orders": orders}
        return {
            "Net sales": [[dollars(self.net())]],
            "Orders": [[f"{orders:,}"]],
            "Average order": [[dollars(self.one("sum(amount)", "orders"), orders)]],
            "Conversion": [[f"{written(100 * orders, visits, 1)}%"]],
            "Net sales over time": [[dollars(day.net())] for day in self.days()],
            "Net sales by channel": self.groups("channel"),
            "Country ranking by net sales": self.groups("country"),
            "Sales over time by channel": [
                [dollars(replace(day, channel=it).one("sum(amount)", "orders")) for it in channels]
                for day in self.days()
            ],
            "Funnel": [[name, f"{count:,}"] for name, count in funnel.items()],
            "New and returning": [day.customers() for day in self.days()],
            "Customers who came back": self.cohorts(),
            "Sales this month": [[dollars(month), "No goal for this selection" if self.channel else progress]],
            "Payout balance": [[dollars(ever.net() - ever.one("sum(amount)", "payouts")), when, *unfiltered]],
            "Median time to ship": [[self.median_hours()]],
            "Units in stock": [[str(sum(count for _, count in stock)) if is_now else "–", when, *unfiltered]],
            "By product": self.products()[:PAGE],
            "Low stock": [[name, str(count)] for name, count in stock[:PAGE]] + [unfiltered] * len(unfiltered),
        }
