"""A small shop for generated queries: with nulls, equal values, an empty table, and changed and deleted rows."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from random import Random
from typing import Any

from tests.checks.sql import reference
from tests.checks.sql.running import Holdfast, Json

MONEY = "decimal(12,2)"


def columns(text: str) -> dict[str, str]:
    """From `name:type name`; the type is int unless it is given."""
    return {name: kind or "int" for name, _, kind in (word.partition(":") for word in text.split())}


TABLES = {
    "orders": columns(
        f"order_id merchant_id status:text channel:text amount:{MONEY} buyer_id paid_at:timestamp "
        "due:date gift:bool weight:double code:text"
    ),
    "items": columns(f"order_id line product_id quantity price:{MONEY} code:text"),
    "products": columns("product_id category:text price:decimal(8,3)"),
    "refunds": columns(f"refund_id merchant_id order_id amount:{MONEY} refunded_at:timestamp"),
    "disputes": columns("dispute_id merchant_id order_id reason:text opened_at:timestamp"),
}
KEYS = {name: ["order_id", "line"] if name == "items" else [next(iter(table))] for name, table in TABLES.items()}
PLACES = {
    "orders": 'partition_by = "merchant_id"\ntime = "paid_at"',
    "items": 'parent = { table = "orders", column = "order_id" }',
    "products": "",
    "refunds": 'partition_by = "merchant_id"\ntime = "refunded_at"',
    "disputes": 'partition_by = "merchant_id"\ntime = "opened_at"',
}
AGGREGATES = [
    "count(*) as orders",
    "sum(amount) as gmv",
    "max(amount) as largest",
    "count(distinct buyer_id) as buyers",
]
GMV = columns(f"window_start:timestamp merchant_id channel:text orders gmv:{MONEY} largest:{MONEY} buyers")
VIEWS = {
    "sales": "select o.merchant_id, o.order_id, o.paid_at, p.category, i.quantity, i.price, i.code from orders o "
    "join items i on i.order_id = o.order_id left join products p on p.product_id = i.product_id",
    "customers": "select merchant_id, buyer_id, count(*) as orders, max(code) as code from orders group by 1, 2",
}
# All that a query can name.
SOURCES = TABLES | {
    "gmv_day": GMV,
    "gmv_hour": GMV,
    "sales": columns(f"merchant_id order_id paid_at:timestamp category:text quantity price:{MONEY} code:text"),
    "customers": columns("merchant_id buyer_id orders code:text"),
}
TEXTS = ["web", "app", "Web", "", "paid", "café", "more than twelve bytes"]
# Berlin's clocks change two days later.
FIRST_DAY = datetime(2026, 3, 27)


def config(timezone: str = "UTC") -> str:
    text = f'[cluster]\npartitions = 4\ntimezone = "{timezone}"\n'
    for name, table in TABLES.items():
        listed = ", ".join(f'{column} = "{kind}"' for column, kind in table.items())
        text += (
            f'[[table]]\nname = "{name}"\nkey = {json.dumps(KEYS[name])}\n{PLACES[name]}\ncolumns = {{ {listed} }}\n'
        )
    text += '[[metric]]\nname = "gmv"\ntable = "orders"\ngroup_by = ["channel"]\nwindows = ["hour", "day"]\n'
    text += f"select = {json.dumps([*AGGREGATES, 'avg(amount) as basket'])}\n"
    return text + "".join(f'[[view]]\nname = "{it}"\nowner = "merchant_id"\nsql = "{VIEWS[it]}"\n' for it in VIEWS)


def value(random: Random, kind: str) -> Any:
    if kind.startswith("decimal"):
        return random.choice(["0.00", "1.00", "2.50", "3.00", f"{random.randint(-500, 9000) / 100:.2f}"])
    at = FIRST_DAY + timedelta(days=random.randrange(7), minutes=random.choice([0, 90, 750, 1410]))
    return {
        "int": random.randint(-1, 9),
        "text": random.choice(TEXTS),
        "timestamp": f"{at:%FT%TZ}",
        "date": f"{at:%F}",
        "bool": random.random() < 0.5,
        "double": random.randint(-4, 20) / 4,
    }[kind]


def literal(random: Random, kind: str) -> str:
    text = str(value(random, kind))
    if kind in ("timestamp", "date"):
        return f"{kind} '{text.replace('T', ' ').removesuffix('Z')}'"
    return f"'{text}'" if kind == "text" else text.lower()


class Shop:
    """The changes of each table, in two rounds: the second changes and deletes rows of the first."""

    def __init__(self, seed: int, orders: range, merchants: range) -> None:
        self.random = random = Random(seed)
        self.rounds: list[dict[str, list[Json]]] = [{name: [] for name in TABLES} for _ in range(2)]
        self.rows: dict[str, list[Json]] = {name: [] for name in TABLES}
        for order in orders:
            merchant, is_deleted = random.choice(merchants), random.random() < 0.1
            self.add("orders", {"order_id": order, "merchant_id": merchant}, is_deleted=is_deleted)
            for line in range(random.randrange(4)):
                self.add("items", {"order_id": order, "line": line}, is_deleted=is_deleted or random.random() < 0.1)
            for part in range(random.choice([0, 0, 0, 1, 2])):
                refund = {"refund_id": 2 * order + part, "merchant_id": merchant, "order_id": order}
                self.add("refunds", refund, is_deleted=random.random() < 0.1)

    def with_products(self) -> "Shop":
        for product in range(1, 13):
            self.add("products", {"product_id": product}, is_deleted=product == 4)
        return self

    def add(self, table: str, fixed: Json, *, is_deleted: bool = False) -> None:
        def made() -> Json:
            row = {name: value(self.random, kind) for name, kind in TABLES[table].items()}
            if "code" in row:
                row["code"] = str(self.random.randrange(9))
            return {name: None if self.random.random() < 0.15 else it for name, it in row.items()} | fixed

        self.rounds[0][table].append(row := made())
        if is_deleted:
            names = [*KEYS[table], "merchant_id"]
            self.rounds[1][table].append({"_op": "delete"} | {it: row[it] for it in names if it in row})
            return
        if self.random.random() < 0.2:
            self.rounds[1][table].append(row := made())
        self.rows[table].append(row)

    def send(self, server: Holdfast) -> None:
        for changes in self.rounds:
            # Each request waits until its rows are in answers.
            with ThreadPoolExecutor() as pool:
                list(pool.map(server.send, changes, changes.values()))

    def copy(self, database: Any) -> None:
        """Gives DuckDB the rows as they are in the end, and the metric and the views over them."""
        for name, table in TABLES.items():
            reference.create(database, name, table, self.rows[name])
        for window in ("day", "hour"):
            database.execute(
                f"create table gmv_{window} as select date_trunc('{window}', paid_at)::timestamp as window_start, "
                f"merchant_id, channel, {', '.join(AGGREGATES)} from orders where paid_at is not null group by all"
            )
        for name, sql in VIEWS.items():
            database.execute(f"create table {name} as {sql}")
