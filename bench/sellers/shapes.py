"""The marketplaces that are measured: their order lines, and holdfast's definitions for them."""

import dataclasses
import datetime
import random
from pathlib import Path

ZONES = ["America/Los_Angeles", "Europe/Berlin", "Asia/Shanghai", "Asia/Kolkata"]
RATES = {"USD": "1", "EUR": "1.25", "GBP": "1.5"}
# Their types in holdfast, PostgreSQL and ClickHouse.
INT, TEXT, UUID = ("int", "int", "Int32"), ("text", "text", "LowCardinality(String)"), ("text", "uuid", "UUID")
DASHBOARD = """
[measure]
order_value = { value = "sold.amount / sold.orders" }

[[dashboard]]
name = "seller"
tiles = [
    { figures = ["sold.amount", "sold.orders", "order_value", "sold.buyers"] },
    { series = "sold.amount" },
    { breakdown = "sold.amount", by = "channel" },
    { breakdown = "products.amount", by = "category" },
    { ranking = "products.amount", by = "product_id" },
    { ranking = "cities.amount", by = "city" },
]
"""
MONEY = """
[[table]]
name = "rates"
key = ["currency"]
columns = { currency = "text", rate = "decimal(12,6)" }

[money]
amounts = ["amount"]
currency = "USD"
rates = "rates"
"""


@dataclasses.dataclass(frozen=True)
class Shape:
    """Few sellers are large: of 5,000, the first has 6 % of the lines."""

    sellers: int = 5_000
    days: int = 365
    has_text_sellers: bool = False
    # holdfast reads PostgreSQL's log. Else it gets a file, and pushed rows.
    is_captured: bool = False
    # Each seller looks at one channel.
    is_filtered: bool = False
    has_zones: bool = False
    has_currencies: bool = False

    def some_seller(self, dice: random.Random) -> int:
        """Sellers look as often as they sell."""
        return int(dice.random() ** 3 * self.sellers)

    def key(self, seller: int) -> str:
        return f"shop-{seller}" if self.has_text_sellers else str(seller)

    def zone(self, seller: int) -> str:
        return ZONES[seller % len(ZONES)] if self.has_zones else "UTC"

    @property
    def columns(self) -> dict[str, tuple[str, str, str]]:
        return {
            "line_id": ("int", "bigint", "Int64"),
            "order_id": UUID,
            "seller_id": TEXT if self.has_text_sellers else INT,
            "buyer_id": UUID,
            "product_id": INT,
            **dict.fromkeys(["category", "city", "channel", "status"], TEXT),
            "quantity": INT,
            "amount": ("decimal(12,2)", "numeric(12,2)", "Decimal(12,2)"),
            "ordered_at": ("timestamp", "timestamp", "DateTime('UTC')"),
            **dict.fromkeys(["zone"] * self.has_zones + ["currency"] * self.has_currencies, TEXT),
        }

    def metric(self, name: str, groups: list[str], select: list[str], windows: list[str]) -> str:
        keys = f"group_by = {groups + ['currency'] * self.has_currencies}\nselect = {select}\nwindows = {windows}\n"
        zone = 'zone_by = "zone"\n' if self.has_zones else ""
        return f'[[metric]]\nname = "{name}"\ntable = "lines"\nwhere = "status = \'paid\'"\n{keys}{zone}'

    def definitions(self) -> str:
        columns = ", ".join(f'{name} = "{types[0]}"' for name, types in self.columns.items())
        table = 'name = "lines"\nkey = ["line_id"]\npartition_by = "seller_id"\ntime = "ordered_at"'
        amount = "sum(amount) as amount"
        counts = ["count(distinct order_id) as orders", "count(distinct buyer_id) as buyers"]
        parts = [
            f"[[table]]\n{table}\ncolumns = {{ {columns} }}\n",
            self.metric("sold", ["channel"], [amount, *counts], ["hour", "day"]),
            self.metric("products", ["category", "product_id"], [amount, "sum(quantity) as units"], ["day"]),
            self.metric("cities", ["city"], [amount], ["day"]),
        ]
        return "".join([*parts, DASHBOARD, MONEY * self.has_currencies])


SHAPES = {
    "usual": Shape(),
    "text-sellers": Shape(has_text_sellers=True),
    "few-sellers": Shape(sellers=50),
    "many-sellers": Shape(sellers=100_000),
    "captured": Shape(is_captured=True),
    "filtered": Shape(is_filtered=True),
    "zones": Shape(has_zones=True),
    "currencies": Shape(has_currencies=True),
    "three-years": Shape(days=3 * 365),
}


def write_lines(file: Path, shape: Shape, rows: int) -> None:
    """In the order of time until yesterday, two for each order. Nine in ten are paid."""
    import duckdb

    def skewed(salt: str, power: int, count: int) -> str:
        return f"floor(pow(hash({salt}) % 1000000 / 1e6, {power}) * {count})::int"

    first = datetime.datetime.now(datetime.UTC).date() - datetime.timedelta(shape.days)
    values = {
        "line_id": "i",
        "order_id": "md5('o' || o)::uuid",
        "seller_id": "'shop-' || seller" if shape.has_text_sellers else "seller",
        "buyer_id": f"md5('b' || hash(o, 2) % {max(1, rows // 6)})::uuid",
        "product_id": "product",
        "category": "'category ' || product % 12",
        "city": f"'city ' || {skewed('o, 4', 2, 400)}",
        "channel": "['web', 'app', 'store'][1 + (hash(o, 5) % 3)::int]",
        "status": "if(hash(o, 6) % 10 = 0, 'cancelled', 'paid')",
        "quantity": "1 + hash(i, 7) % 3",
        "amount": "(hash(i, 8) % 20000 / 100)::decimal(12,2)",
        "ordered_at": f"timestamp '{first}' + to_seconds(o * 2 * {shape.days * 86_400} // {rows})",
        "zone": f"{ZONES}[1 + seller % {len(ZONES)}]",
        "currency": f"{list(RATES)}[1 + (hash(o, 9) % {len(RATES)})::int]",
    }
    numbers = f"""select i, i // 2 as o, {skewed("o, 1", 3, shape.sellers)} as seller,
        seller * 1000 + {skewed("i, 3", 3, 300)} as product from range({rows}) numbers(i)"""
    items = ", ".join(f"{values[name]} as {name}" for name in shape.columns)
    duckdb.execute("set enable_progress_bar = false")
    duckdb.execute(f"copy (select {items} from ({numbers})) to '{file}' (header)")
