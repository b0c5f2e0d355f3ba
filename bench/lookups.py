"""Times one seller's 30 days by category, in one currency: by a metric view, and on the source with its indexes.

Two marketplaces of Olist's shape run side by side, one with ten times the history. One client asks all four servers in
turn over the MySQL protocol, each time for another seller. It fails if an answer differs from the source's,
or a goal is missed.
"""

import argparse
import contextlib
import csv
import gzip
import hashlib
import itertools
import random
import statistics
import tempfile
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import FailureError, Server
from tests.checks.sources.database import Database

TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0, tzinfo=None)
SINCE = TODAY - timedelta(days=30)
# Times the source's, and times that of the shorter history.
GOAL_TO_SOURCE, GOAL_TO_SHORTER = 1, 1.2
CURRENCIES = {"BRL": 0.2, "USD": 1.0, "EUR": 1.1, "JPY": 0.007}
SCHEMA = [
    "products (product_id varchar(45) primary key, category varchar(60))",
    "rates (currency char(3), day date, rate decimal(12,6), primary key (currency, day))",
    """orders (order_id varchar(45) primary key, status varchar(15), currency char(3), bought_at datetime,
    key (bought_at))""",
    """items (order_id varchar(45), line int, product_id varchar(45), seller_id varchar(45), price decimal(10,2),
    primary key (order_id, line), key (seller_id), key (product_id))""",
]
CONFIG = """
[cluster]
timezone = "UTC"
partitions = PARTITIONS
[query]
rate = 1_000_000
[[source]]
name = "shop"
kind = "mysql"
url = "mysql://root@127.0.0.1:PORT"
tables = ["shop.products", "shop.rates", "shop.orders", "shop.ITEMS"]
[[table]]
name = "products"
key = ["product_id"]
columns = { product_id = "text", category = "text" }
[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }
[[table]]
name = "orders"
key = ["order_id"]
columns = { order_id = "text", status = "text", currency = "text", bought_at = "timestamp" }
[[table]]
name = "ITEMS"
key = ["order_id", "line"]
parent = { table = "orders", column = "order_id" }
partition_by = "seller_id"
time = "bought_at"
columns = { order_id = "text", line = "int", product_id = "text", seller_id = "text", price = "decimal(10,2)",
            status = { type = "text", inherited = true }, currency = { type = "text", inherited = true },
            bought_at = { type = "timestamp", inherited = true } }
[[metric]]
name = "sales"
table = "ITEMS"
where = "status <> 'canceled'"
group_by = ["product_id", "currency"]
select = ["sum(price) as amount"]
windows = ["day"]
[[view]]
name = "as_then"
owner = "seller_id"
metric = true
sql = '''select s.window_start, s.seller_id, p.category, s.amount * r.rate as usd from sales_day s
left join products p using (product_id) left join rates r on r.currency = s.currency and r.day = date(s.window_start)'''
[[view]]
name = "as_now"
owner = "seller_id"
metric = true
sql = '''select s.window_start, s.seller_id, p.category, s.amount * r.rate as usd from sales_day s
left join products p using (product_id) left join (select currency, rate from rates
qualify row_number() over (partition by currency order by day desc) = 1) r using (currency)'''
"""
OF_VIEW = "select category, sum(usd) from {} where seller_id = '{}' and window_start >= '{}' group by category"
OF_SOURCE = """select p.category, sum(i.price * r.rate) from items i join orders o using (order_id)
left join products p using (product_id) left join rates r on r.currency = o.currency and r.day = {}
where i.seller_id = '{}' and o.bought_at >= '{}' and o.status <> 'canceled' group by p.category"""
# The source is told the latest day, which is its fastest way.
RATE_DAYS = {"as_then": "date(o.bought_at)", "as_now": f"'{TODAY.date()}'"}


@dataclass
class Rows:
    products: list[tuple[str, str]]
    orders: list[tuple[str, str, str, datetime]]
    items: list[tuple[str, int, str, str, str]]

    def with_history(self, times: int) -> "Rows":
        """With copies of all orders before the first."""
        span = TODAY - min(SINCE, *(order[3] for order in self.orders)) + timedelta(days=1)
        orders = [(name(it[0], n), it[1], it[2], it[3] - n * span) for n in range(times) for it in self.orders]
        return Rows(self.products, orders, [(name(it[0], n), *it[1:]) for n in range(times) for it in self.items])

    def recent_sellers(self) -> list[str]:
        """Those with sales in the 30 days."""
        recent = {order[0] for order in self.orders if order[3] >= SINCE}
        return sorted({item[3] for item in self.items if item[0] in recent})


def name(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:32]


def generated(orders: int, days: int) -> Rows:
    """A few sellers are large, and most orders have one item."""
    chance, sellers, rows = random.Random(1), max(orders // 4, 1), Rows([], [], [])
    weights = list(itertools.accumulate(1 / (rank + 10) for rank in range(sellers)))
    owners = chance.choices(range(sellers), cum_weights=weights, k=sellers * 11)
    rows.products = [(name(n), f"category_{(it + chance.randrange(4)) % 73}") for n, it in enumerate(owners)]
    for order in range(orders):
        at = TODAY - timedelta(seconds=chance.randrange(days * 86_400))
        status = "canceled" if chance.random() < 0.01 else "delivered"
        rows.orders.append((str(order), status, chance.choice(list(CURRENCIES)), at))
        for line in range(2 if chance.random() < 0.13 else 1):
            product, price = chance.randrange(len(owners)), f"{chance.uniform(5, 250):.2f}"
            rows.items.append((str(order), line, name(product), name("seller", owners[product]), price))
    return rows


def olist(folder: Path) -> Rows:
    """Moved so that its last busy day is yesterday, and with made-up currencies."""

    def read(table: str, *columns: str) -> list[list[str]]:
        with gzip.open(folder / f"{table}.csv.gz", "rt") as file:
            return [[row[column] for column in columns] for row in csv.DictReader(file)]

    orders, chance = read("orders", "order_id", "order_status", "order_purchase_timestamp"), random.Random(1)
    times = {it[0]: datetime.fromisoformat(it[2]) for it in orders}
    last = sorted(times.values())[len(times) * 99 // 100]
    items = read("order_items", "order_id", "order_item_id", "product_id", "seller_id", "price")
    return Rows(
        [(it[0], it[1]) for it in read("products", "product_id", "product_category_name")],
        [(it[0], it[1], chance.choice(list(CURRENCIES)), TODAY + (min(times[it[0]], last) - last)) for it in orders],
        [(it[0], int(it[1]), it[2], it[3], it[4]) for it in items],
    )


def fill(database: Database, rows: Rows) -> None:
    days = range((TODAY - min(order[3] for order in rows.orders)).days + 2)
    rates = [
        (currency, (TODAY - timedelta(days=day)).date(), f"{rate * (1 + day % 17 / 100):.6f}")
        for currency, rate in CURRENCIES.items()
        for day in days
    ]
    database.sql("create database shop", "use shop", *(f"create table {table}" for table in SCHEMA))
    for table, content in (vars(rows) | {"rates": rates}).items():
        values = sorted(str(tuple(map(str, row))) for row in content)
        for start in range(0, len(values), 5_000):
            database.unlogged(f"insert into {table} values {','.join(values[start : start + 5_000])}")
        database.sql(f"analyze table {table}")


class Marketplace:
    def __init__(self, stack: contextlib.ExitStack, rows: Rows, options: argparse.Namespace) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.database = stack.enter_context(Database("mariadb", folder / "database"))
        # All its rows and indexes are in memory.
        self.database.command += ["--innodb-buffer-pool-size=512M", "--innodb-log-file-size=128M"]
        self.database.restart()
        fill(self.database, rows)
        config = CONFIG.replace("PORT", str(self.database.port)).replace("PARTITIONS", str(options.partitions))
        if options.flat:
            joined = "select * from items join orders using (order_id)"
            self.database.unlogged(f"create table flat (primary key (order_id, line)) {joined}")
            config = config.replace(", inherited = true", "").replace("ITEMS", "flat")
        if options.hot_days is not None:
            config += f"[tiers.hot]\nkeep_days = {options.hot_days}\n"
        if options.plain:
            config = config.replace("metric = true", "")
        self.server = stack.enter_context(Server(options.binary, folder, config.replace("ITEMS", "items"), 300))
        self.server.start()
        self.server.exact(f"select count(*) from as_then where window_start >= '{SINCE}'", every=1)
        self.connection, self.items = Connection(self.server.mysql_port), len(rows.items)

    def times_ms(self, view: str, seller: str) -> tuple[float, float]:
        """Of holdfast, and of the source."""
        sql = OF_VIEW.format(view, seller, SINCE)
        try:
            own_ms, own = timed(self.connection, sql)
        except RefusedError as error:
            # Just after the first reading, a partition may still be writing its old days.
            print(f"asks again once it is exact: {error}")
            self.server.exact(sql, every=1)
            time.sleep(1)
            own_ms, own = timed(self.connection, sql)
        source_ms, expected = timed(self.database.root, OF_SOURCE.format(RATE_DAYS[view], seller, SINCE))
        if own != expected:
            raise FailureError(f"{view} of seller {seller} is {own}, and {expected} on the source")
        return own_ms, source_ms


def timed(connection: Connection, sql: str) -> tuple[float, list[tuple[str, Decimal]]]:
    began = time.perf_counter()
    rows = connection.texts(sql)
    return (time.perf_counter() - began) * 1000, sorted((category, Decimal(usd)) for category, usd in rows)


def spread(times: list[float]) -> str:
    tenths = statistics.quantiles(times, n=10)
    return f"{tenths[4]:.3f} ms (p10 {tenths[0]:.3f}, p90 {tenths[8]:.3f}, mean {statistics.mean(times):.3f})"


def measure(shops: list[Marketplace], view: str, sellers: list[str], pause: float) -> bool:
    """Gives whether the goals are met."""
    times: dict[Marketplace, list[tuple[float, float]]] = {shop: [] for shop in shops}
    for seller in sellers:
        time.sleep(pause)
        for shop in random.sample(shops, len(shops)):
            times[shop].append(shop.times_ms(view, seller))
    medians, to_source = [], []
    for shop, pairs in times.items():
        own, source = [pair[0] for pair in pairs], [pair[1] for pair in pairs]
        medians.append(statistics.median(own))
        print(f"{view}, {shop.items} items: holdfast {spread(own)}, source {spread(source)}")
        to_source.append(medians[-1] / statistics.median(source))
        print(f"  holdfast / source: {to_source[-1]:.2f} (goal: at most {GOAL_TO_SOURCE})")
    to_shorter = medians[1] / medians[0]
    print(f"{view}, ten times the history: {to_shorter:.2f} (goal: at most {GOAL_TO_SHORTER})", flush=True)
    return max(to_source) <= GOAL_TO_SOURCE and to_shorter <= GOAL_TO_SHORTER


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--orders", type=int, default=12_000, help="of the shorter history")
    parser.add_argument("--days", type=int, default=60, help="of the shorter history")
    parser.add_argument("--olist", type=Path, help="a folder with Olist's orders, order_items and products as .csv.gz")
    parser.add_argument("--sellers", type=int, default=1_000, help="at most so many are asked, once for each view")
    parser.add_argument("--pause", type=float, default=0, help="seconds before each seller")
    parser.add_argument("--partitions", type=int, default=64)
    parser.add_argument("--hot-days", type=int, help="[tiers.hot] keep_days; a large load leaves older days to cold")
    parser.add_argument("--flat", action="store_true", help="captures joined rows, for builds that cannot inherit")
    parser.add_argument("--plain", action="store_true", help="views without metric = true, for comparison")
    options = parser.parse_args()
    rows = olist(options.olist) if options.olist else generated(options.orders, options.days)
    sellers = rows.recent_sellers()[: options.sellers]
    with contextlib.ExitStack() as stack:
        shops = [Marketplace(stack, rows.with_history(times), options) for times in (1, 10)]
        are_met = [measure(shops, view, sellers, options.pause) for view in RATE_DAYS]
    print(f"all answers for {len(sellers)} sellers equal the source's")
    if not all(are_met):
        raise SystemExit("a goal is missed")


if __name__ == "__main__":
    main()
