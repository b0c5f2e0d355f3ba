"""A shop with random character sets and foreign keys, its changes, and every state that it has had."""

import random
import time
from datetime import datetime

from database import Database
from harness import FailureError, Json

TEXTS = {
    "utf8mb4": "🍕é网",
    "utf8": "é网",
    "latin1": "é€",
    "gbk": "网店",
    "sjis": "〜−",
    "gb2312": "・茶",
    "big5": "碁茶",
}
TEXTS |= {"cp1251": "Жя", "greek": "Ωʼ", "euckr": "한글", "ujis": "〜時"}
ACTIONS = ["restrict", "cascade", "set null"]
TABLES = ["regions", "buyers", "orders", "items"]
SHOPS = ["0", "1", "2"]
# Each with the same query of the database. The first column is the merchant, whose rows change at once.
# Queries that name no merchants would be answered by cold, and not by hot.
QUERIES = {
    "select shop, note, buyer, sum(n), sum(total) from sales_day where shop in (0, 1, 2) group by 1, 2, 3": (
        "select shop, min(note), buyer, count(*), sum(amount) from shop.orders group by shop, hex(note), buyer"
    ),
    "select shop, id, order_id from items": "select shop, id, order_id from shop.items",
}
DEFINITIONS = """
[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", buyer = "int", note = "text", amount = "decimal(12,2)", at = "timestamp" }
[[table]]
name = "items"
key = ["id"]
partition_by = "shop"
PARENT
columns = { id = "int", shop = "int", order_id = "int" }
[[metric]]
name = "sales"
table = "orders"
group_by = ["note", "buyer"]
select = ["count(*) as n", "sum(amount) as total"]
windows = ["day"]
"""
Rows = list[list[str]]


def rows_of(answer: Json) -> Rows:
    return sorted(["" if value is None else str(value) for value in row] for row in answer["rows"])


class Shop:
    def __init__(self, dice: random.Random) -> None:
        self.dice, self.charset, self.last_id = dice, dice.choice(list(TEXTS)), 0
        parent = dice.choice(["", 'parent = { table = "orders", column = "order_id" }'])
        self.definitions = DEFINITIONS.replace("PARENT", parent)
        # Each with a time at which the one before it was over.
        self.states: list[tuple[float, dict[str, Rows]]] = []

    def create(self, database: Database) -> None:
        def key(column: str, table: str) -> str:
            actions = f"on delete {self.dice.choice(ACTIONS)} on update {self.dice.choice(ACTIONS)}"
            return f"{column} int, foreign key ({column}) references {table} (id) {actions}"

        database.sql(
            f"create database shop character set {self.charset}",
            "create table shop.regions (id int primary key)",
            f"create table shop.buyers (id int primary key, {key('region', 'regions')})",
            f"create table shop.orders (id int primary key, shop int not null, {key('buyer', 'buyers')},"
            " note char(9), amount decimal(12,2), at timestamp null)",
            f"create table shop.items (id int primary key, shop int not null, {key('order_id', 'orders')})",
        )
        for table in TABLES * 12:
            database.sql(self.insert(table))
        self.note_state(database)

    def insert(self, table: str) -> str:
        self.last_id += 1
        shop, note = self.dice.choice(SHOPS), self.dice.choice(TEXTS[self.charset] + "a")
        parent = f"(select id from shop.{TABLES[TABLES.index(table) - 1]} {self.any_row()})"
        order = f", {shop}, {parent}, '{note}', {self.dice.randrange(9999) / 100}, now()"
        values = {"regions": "", "buyers": f", {parent}", "orders": order, "items": f", {shop}, {parent}"}
        return f"insert into shop.{table} values ({self.last_id}{values[table]})"

    def any_row(self) -> str:
        return f"order by crc32(id + {self.dice.randrange(9999)}) limit 1"

    def change(self, database: Database) -> None:
        table = self.dice.choice(TABLES)
        weights = {
            self.insert(table): 20,
            f"update shop.orders set amount = amount + 1, shop = {self.dice.choice(SHOPS)} {self.any_row()}": 20,
            f"delete from shop.{table} {self.any_row()}": 3,
            f"update shop.{table} set id = {self.last_id} {self.any_row()}": 1,
        }
        if database.accepts(self.dice.choices(list(weights), list(weights.values()))[0]):
            self.note_state(database)

    def note_state(self, database: Database) -> None:
        self.states.append((time.time(), {ours: sorted(database.sql(theirs)) for ours, theirs in QUERIES.items()}))

    def judge(self, query: str, answer: Json) -> None:
        """An exact answer has, of each merchant, a state from its `as_of` or later."""
        as_of = answer["quality"]["as_of"]
        since = datetime.fromisoformat(as_of).timestamp() if as_of else 0
        first = max([at for at, (began, _) in enumerate(self.states) if began < since], default=0)
        for shop in SHOPS:
            got = [row for row in rows_of(answer) if row[0] == shop]
            states = [[row for row in state[query] if row[0] == shop] for _, state in self.states]
            if got not in states[first:]:
                known = f"state {states.index(got)} for {first}" if got in states else f"{got} for {states[first]}"
                raise FailureError(f"a wrong exact answer to '{query}': {known}; {answer['quality']}")
