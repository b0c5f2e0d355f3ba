"""A marketplace's database with a year of orders, its new orders and refunds, and a model of each seller's sales."""

import bisect
import itertools
import random
import threading
import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime

from tests.checks.ddl.wire import Connection

SELLERS = 2_000
DAYS = 365
TRANSACTIONS_PER_SECOND = 10
# Sellers from here on have one order each, for which the alert fires.
FIRST_NEWCOMER = 1_000_000
TABLES = ["baskets", "items", "payouts"]
SCHEMA = [
    """create table baskets (id bigint primary key, buyer int not null, status varchar(12) not null,
    channel varchar(8) not null, ordered_at datetime not null)""",
    """create table items (id bigint primary key, basket bigint not null, seller int not null, product int not null,
    category varchar(16) not null, cents bigint not null)""",
    """create table payouts (id bigint primary key auto_increment, seller int not null, cents bigint not null,
    booked_at datetime not null)""",
]


def definitions(webhook: str, *, is_extended: bool = False) -> str:
    """The extended ones have a new metric, and a changed one that the dashboard shows."""
    added = '[[metric]]\nname = "buyers"\ntable = "items"\nselect = ["count(distinct buyer) as n"]\nwindows = ["day"]\n'
    return f"""
[[table]]
name = "baskets"
key = ["id"]
time = "ordered_at"
columns = {{ id = "int", buyer = "int", status = "text", channel = "text", ordered_at = "timestamp" }}

[[table]]
name = "items"
key = ["id"]
parent = {{ table = "baskets", column = "basket" }}
partition_by = "merchant"
time = "ordered_at"
columns.id = "int"
columns.basket = "int"
columns.merchant = {{ type = "int", from = ["seller"] }}
columns.product = "int"
columns.category = "text"
columns.cents = "int"
columns.buyer = {{ type = "int", inherited = true }}
columns.status = {{ type = "text", inherited = true }}
columns.channel = {{ type = "text", inherited = true }}
columns.ordered_at = {{ type = "timestamp", inherited = true }}

[[table]]
name = "payouts"
key = ["id"]
partition_by = "merchant"
time = "booked_at"
columns = {{ id = "int", merchant = {{ type = "int", from = ["seller"] }}, cents = "int", booked_at = "timestamp" }}

[[view]]
name = "lines"
maintained = true
owner = "merchant"
time = "ordered_at"
sql = "select merchant, b.ordered_at, cents from items join baskets b on b.id = basket where b.status = 'paid'"

[[metric]]
name = "joined"
table = "lines"
select = ["sum(cents) as cents"]
windows = ["day"]

[[metric]]
name = "sold"
table = "items"
where = "status = 'paid'"
group_by = ["channel"]
select = ["sum(cents) as cents", "count(distinct basket) as baskets", "count(distinct buyer) as buyers"]
windows = ["hour", "day"]

[[metric]]
name = "products"
table = "items"
where = "status = 'paid'"
group_by = ["category", "product"]
select = {["sum(cents) as cents", *["count(*) as units"] * is_extended]}
windows = ["day"]

[[metric]]
name = "paid_out"
table = "payouts"
select = ["sum(cents) as cents"]
windows = ["day"]

{added * is_extended}
[measure]
order_value = {{ value = "sold.cents / sold.baskets" }}

[[dashboard]]
name = "seller"
tiles = [
    {{ figures = ["sold.cents", "joined.cents", "sold.baskets", "order_value", "sold.buyers", "all_payments.total"] }},
    {{ series = "sold.cents" }},
    {{ breakdown = "sold.cents", by = "channel" }},
    {{ breakdown = "products.cents", by = "category" }},
    {{ ranking = "products.cents", by = "product" }},
    {{ rows = "items", columns = ["ordered_at", "basket", "product", "cents"], limit = 10 }},
]

[[alert]]
name = "newcomer"
query = "select merchant from paid_out_day where merchant >= {FIRST_NEWCOMER} group by merchant"
interval = "1s"
webhook = "{webhook}"
"""


def some_seller() -> int:
    """Few sellers are large: the first has 8 % of the items. Sellers look as often as they sell."""
    return int(random.random() ** 3 * SELLERS)


@dataclass
class Change:
    """What one transaction adds to a seller's sales of a day."""

    day: str
    cents: int
    committed: float = float("inf")


class Marketplace:
    """One connection writes, so the commits are in the order of the changes."""

    def __init__(self, port: int, items: int) -> None:
        self.database, self.lock = Connection(port), threading.Lock()
        self.last_basket = items // 2
        self.make_history()
        self.history: dict[int, dict[str, int]] = defaultdict(dict)
        sums = """select seller, date(ordered_at), sum(cents) from items join baskets on baskets.id = basket
            where status = 'paid' group by 1, 2"""
        for seller, day, cents in self.database.texts(sums):
            self.history[int(seller)][day] = int(cents)
        self.changes: dict[int, list[Change]] = {seller: [] for seller in range(SELLERS)}
        self.newcomers: dict[int, float] = {}
        self.is_open = True
        self.writer = threading.Thread(target=self.trade, daemon=True)

    def make_history(self) -> None:
        """In the order of time, with two items for each order. Nine in ten are paid."""

        def skewed(salt: str, count: int) -> str:
            return f"floor(pow(conv(left(md5(concat(seq, '{salt}')), 6), 16, 10) / 16777216e0, 3) * {count})"

        baskets = self.last_basket
        for statement in ["use shop", *SCHEMA]:
            self.database.run(statement)
        self.database.run(f"""insert into baskets select seq, crc32(seq) % {baskets // 3},
            if(seq % 10 = 0, 'cancelled', 'paid'), elt(1 + seq % 3, 'web', 'app', 'store'),
            utc_timestamp() - interval ({baskets} - seq) * {DAYS * 86_400} div {baskets} second
            from seq_1_to_{baskets}""")
        self.database.run(f"""insert into items select seq, seq div 2, {skewed("seller", SELLERS)},
            {skewed("product", 300)}, concat('category ', {skewed("product", 300)} % 12), 1 + crc32(seq) % 20000
            from seq_2_to_{2 * baskets + 1}""")

    def trade(self) -> None:
        while self.is_open:
            began = time.time()
            with self.lock:
                (self.refund if random.random() < 0.1 else self.order)()
            time.sleep(max(0, began + 1 / TRANSACTIONS_PER_SECOND - time.time()))

    def order(self) -> None:
        self.last_basket += 1
        basket, now = self.last_basket, f"{datetime.now(UTC):%F %T}"
        statements = [f"insert into baskets values ({basket}, {random.randrange(basket)}, 'paid', 'web', '{now}')"]
        sales: dict[int, int] = defaultdict(int)
        for item in (2 * basket, 2 * basket + 1):
            seller, cents, product = some_seller(), random.randrange(1, 20_000), random.randrange(300)
            sales[seller] += cents
            values = f"{item}, {basket}, {seller}, {product}, 'category {product % 12}', {cents}"
            statements.append(f"insert into items values ({values})")
        self.commit(statements, now[:10], sales)

    def refund(self) -> None:
        """One of the last two months' orders."""
        basket = self.last_basket - random.randrange(self.last_basket // 6)
        sums = self.database.texts(f"""select seller, sum(cents), date(ordered_at) from items, baskets
            where baskets.id = {basket} and items.id in ({2 * basket}, {2 * basket + 1}) and status = 'paid'
            group by 1, 3""")
        if sums:
            sales = {int(seller): -int(cents) for seller, cents, _ in sums}
            self.commit([f"update baskets set status = 'refunded' where id = {basket}"], sums[0][2], sales)

    def commit(self, statements: list[str], day: str, sales: dict[int, int]) -> None:
        """With the payouts, which so equal the changes of the sales at every commit."""
        changes = {seller: Change(day, cents) for seller, cents in sales.items()}
        for seller, change in changes.items():
            self.changes[seller].append(change)
        payouts = ", ".join(f"(null, {seller}, {cents}, utc_timestamp())" for seller, cents in sales.items())
        for statement in ["begin", *statements, f"insert into payouts values {payouts}", "commit"]:
            self.database.run(statement)
        for change in changes.values():
            change.committed = time.time()

    def add_newcomer(self) -> None:
        seller = FIRST_NEWCOMER + len(self.newcomers)
        self.newcomers[seller] = time.time()
        with self.lock:
            self.database.run(f"insert into payouts values (null, {seller}, 1, utc_timestamp())")

    def close(self) -> None:
        self.is_open = False
        if self.writer.is_alive():
            self.writer.join()

    def states(self, seller: int, first_day: str, last_day: str, as_of: float) -> list[int]:
        """The seller's sales of those days at that time, and after each later commit."""
        changes = [it for it in self.changes[seller] if first_day <= it.day <= last_day]
        done = bisect.bisect_left(changes, as_of, key=lambda it: it.committed)
        before = sum(cents for day, cents in self.history[seller].items() if first_day <= day <= last_day)
        before += sum(it.cents for it in changes[:done])
        return list(itertools.accumulate((it.cents for it in changes[done:]), initial=before))
