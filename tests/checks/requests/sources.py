"""The tables and generated views of a shop, with what can be aggregated over each."""

import random
from dataclasses import dataclass, field

from tests.checks.harness import Json
from tests.checks.requests.formulas import Source
from tests.checks.requests.shop import TIMES, TYPES, Shop

CONDITIONS = {
    "channel": ["channel = 'web'", "channel <> 'app'", "channel in ('', 'it''s')", "channel is null"],
    "status": ["status = 'paid'", "status <> 'void'", "status is not null"],
    "gift": ["gift", "not gift"],
    "qty": ["qty > 1", "qty between 1 and 2"],
    "amount": ["amount > 300", "amount <> 10"],
    "product": ["product < 10", "product <> 2"],
    "category": ["category <> 'toys'"],
}


@dataclass
class Relation:
    source: Source
    # Expressions.
    numbers: list[str]
    amounts: list[str]
    # Amounts, if the shop has minor units.
    cents: list[str] = field(default_factory=list)
    # Columns that say when a row is closed.
    ends: list[str] = field(default_factory=list)
    # Of a view.
    definition: Json | None = None

    def condition(self, dice: random.Random, among: tuple[str, ...] | None = None) -> str | None:
        columns = self.source.columns if among is None else among
        choices = [it for column in columns for it in CONDITIONS.get(column, [])]
        return dice.choice(choices) if choices else None


def make_source(shop: Shop, name: str, sql: str, time: str | None, columns: str) -> Source:
    names = tuple(it for it in f"seller {columns}".split() if it != "currency" or shop.money.has_column)
    return Source(name, sql, time, names, "day" if time and TYPES[time] == "date" else "minute")


def tables(shop: Shop) -> list[Relation]:
    def source(name: str, columns: str) -> Source:
        return make_source(shop, name, f"select * from {name}", TIMES.get(name), columns)

    weights = ["kg", "qty * kg"] if shop.money.lists_amounts else []
    return [
        Relation(
            source("orders", "buyer channel status gift qty currency amount due"),
            numbers=["qty", "effort", "qty * 2 + 1", *weights],
            amounts=["amount", "amount", "amount * qty", "amount - discount", "coalesce(discount, 0)"],
            cents=["cents", "cents * qty"],
            ends=["closed_at", "closed_at", "due"],
        ),
        Relation(source("refunds", "buyer channel status currency amount"), ["buyer"], ["amount"], ["cents"]),
        Relation(source("stock", "product channel"), ["units"], []),
        Relation(source("fees", "channel"), ["id"], ["fee"]),
        Relation(source("shelves", "product channel currency"), ["units"], ["price", "units * price"]),
    ]


def views(shop: Shop, dice: random.Random) -> list[Relation]:
    """DuckDB reads the same SQL."""
    currency = "currency, " if shop.money.has_column else ""

    def view(name: str, sql: str, time: str, columns: str, numbers: list[str], amounts: list[str]) -> Relation:
        definition = {"name": name, "owner": "seller", "sql": sql}
        return Relation(make_source(shop, name, sql, time, columns), numbers, amounts, definition=definition)

    def where() -> str:
        return dice.choice(["", f" where {dice.choice(CONDITIONS['status'] + CONDITIONS['channel'][:2])}"])

    def join() -> str:
        return dice.choice(["join", "left join"])

    revenue = dice.choice(["i.qty * i.price", "i.price", "case when gift then 0 else i.price * i.qty end"])
    lines = (
        f"select o.seller, paid_at, buyer, channel, status, {currency}product, category, i.qty as pieces, "
        f"{revenue} as revenue from orders o {join()} items i on i.order_id = o.id and i.seller = o.seller "
        f"{join()} products p on p.id = i.product{where()}"
    )
    shared = f"seller, paid_at, buyer, channel, status, {currency}"
    ledger = (
        f"select {shared}amount as booked, cents as small, 1 as sign from orders{where()} "
        f"{dice.choice(['union all', 'union all', 'union'])} select {shared}-amount, -cents, -1 from refunds{where()}"
    )
    net = dice.choice(["amount - coalesce(discount, 0)", "amount * qty", "2 * amount + discount"])
    nets = f"select {shared}gift, closed_at, {net} as net, qty * cents as small, qty * kg as load from orders{where()}"
    firsts = f"select seller, buyer, {currency}min(paid_at) as paid_at, count(*) as visits, sum(amount) as spent "
    firsts += f"from orders{where()} group by {currency}seller, buyer"
    loads = ["load"] if shop.money.lists_amounts else []
    usual = "buyer channel status currency"
    made = [
        view("lines", lines, "paid_at", f"{usual} product category", ["pieces"], ["revenue"]),
        view("ledger", ledger, "paid_at", usual, ["sign"], ["booked"]),
        view("nets", nets, "paid_at", f"{usual} gift", ["buyer", *loads], ["net"]),
    ]
    made[1].cents = made[2].cents = ["small"]
    made[2].ends = ["closed_at"]
    days = f"select seller, date(paid_at) as day, channel, {currency}count(*) as visits, sum(amount) as spent "
    days += f"from orders{where()} group by {currency}seller, channel, date(paid_at)"
    rare = [
        view("customers", firsts, "paid_at", "buyer currency", ["visits"], ["spent"]),
        view("days", days, "day", "channel currency", ["visits"], ["spent"]),
    ]
    return made + [it for it in rare if dice.random() < 0.3]
