"""A shop with random character sets and foreign keys, its changes, and every state that it has had."""

import random
import time
from datetime import datetime

from tests.checks.harness import FailureError, Json
from tests.checks.sources.dialect import AnyDatabase, shuffled, some_rows
from tests.checks.sources.postgres import Postgres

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
# PostgreSQL's.
ENCODINGS = {"UTF8": "🍕é网", "LATIN1": "éÿ", "WIN1251": "Жя", "EUC_JP": "時茶", "EUC_CN": "网店", "SQL_ASCII": "é网"}
ACTIONS = ["restrict", "cascade", "set null"]
TABLES = ["regions", "buyers", "orders", "items"]
SHOPS = ["0", "1", "2"]
# Each with the same query of the database. The first column is the merchant, whose rows change at once.
# Queries that name no merchants would be answered by cold, and not by hot.
QUERIES = {
    "select shop, note, buyer, sum(n), sum(total) from sales_day where shop in (0, 1, 2) group by 1, 2, 3": (
        "select shop, rtrim(min(note)), buyer, count(*), sum(amount) from shop.orders group by shop, md5(note), buyer"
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


class WrongAnswerError(FailureError):
    """An answer is exact, and the database never had it, or no longer at its `as_of`."""


def rows_of(answer: Json) -> Rows:
    return sorted(["" if value is None else str(value) for value in row] for row in answer["rows"])


class Shop:
    def __init__(self, dice: random.Random, texts: dict[str, str] = TEXTS) -> None:
        self.dice, self.charset, self.last_id = dice, dice.choice(list(texts)), 0
        self.letters = texts[self.charset] + "a"
        parent = dice.choice(["", 'parent = { table = "orders", column = "order_id" }'])
        self.definitions = DEFINITIONS.replace("PARENT", parent)
        # Each with a time at which the one before it was over.
        self.states: list[tuple[float, dict[str, Rows]]] = []

    def create(self, database: AnyDatabase) -> None:
        def key(column: str, table: str) -> str:
            actions = f"on delete {self.dice.choice(ACTIONS)} on update {self.dice.choice(ACTIONS)}"
            return f"{column} int, foreign key ({column}) references shop.{table} (id) {actions}"

        database.sql(
            "create schema shop" + ("" if isinstance(database, Postgres) else f" character set {self.charset}"),
            "create table shop.regions (id int primary key)",
            f"create table shop.buyers (id int primary key, {key('region', 'regions')})",
            f"create table shop.orders (id int primary key, shop int not null, {key('buyer', 'buyers')},"
            " note char(9), amount decimal(12,2), at timestamp null)",
            f"create table shop.items (id int primary key, shop int not null, {key('order_id', 'orders')})",
        )
        for table in TABLES * 12:
            database.sql(self.insert(database, table))
        self.note_state(database)

    def insert(self, database: AnyDatabase, table: str) -> str:
        self.last_id += 1
        shop, note = self.dice.choice(SHOPS), self.dice.choice(self.letters)
        parent = f"(select id from shop.{TABLES[TABLES.index(table) - 1]} {shuffled(database, self.salt())})"
        order = f", {shop}, {parent}, '{note}', {self.dice.randrange(9999) / 100}, now()"
        values = {"regions": "", "buyers": f", {parent}", "orders": order, "items": f", {shop}, {parent}"}
        return f"insert into shop.{table} values ({self.last_id}{values[table]})"

    def lone_order(self) -> str:
        """It locks no other row."""
        self.last_id += 1
        return f"insert into shop.orders values ({self.last_id}, 0, null, 'a', 1, now())"

    def salt(self) -> int:
        return self.dice.randrange(9999)

    def change(self, database: AnyDatabase) -> None:
        def any_row(table: str) -> str:
            return some_rows(database, table, self.salt())

        table = self.dice.choice(TABLES)
        weights = {
            self.insert(database, table): 20,
            f"update shop.orders set amount = amount + 1, shop = {self.dice.choice(SHOPS)} {any_row('orders')}": 20,
            f"delete from shop.{table} {any_row(table)}": 3,
            f"update shop.{table} set id = {self.last_id} {any_row(table)}": 1,
        }
        if database.accepts(self.dice.choices(list(weights), list(weights.values()))[0]):
            self.note_state(database)

    def note_state(self, database: AnyDatabase) -> None:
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
                raise WrongAnswerError(f"a wrong exact answer to '{query}': {known}; {answer['quality']}")
