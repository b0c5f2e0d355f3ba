"""A shop of customers, orders and items, its random transactions, and the database's own join after each of them."""

import random
import time
from datetime import datetime

from tests.checks.harness import FailureError, Json
from tests.checks.sources.dialect import AnyDatabase, attempt, replacing, some_rows, use_shop
from tests.checks.sources.shop import Rows, rows_of

LEVELS = ["customers", "orders", "items"]
KEYS = {"customers": 5, "orders": 12, "items": 40}
VALUES = {"customers": ["segment"], "orders": ["parent", "at", "status"], "items": ["parent", "amount"]}
TYPES = {"segment": "int", "at": "date", "status": "int", "amount": "int", "shop": "int"}
SHOPS = 4
METRIC = """
[[metric]]
name = "sales"
table = "items"
where = "status <> 0 and at is not null"
group_by = ["segment"]
select = ["count(*) as n", "sum(amount) as total", "max(amount) as most"]
windows = ["day"]
"""


class Marketplace:
    """The owner is on any level. Keys are numbers or texts, and deletes cascade or not."""

    def __init__(self, dice: random.Random) -> None:
        self.dice, self.owning, self.key_type = dice, dice.choice(LEVELS), dice.choice(["int", "text"])
        self.cascading = [table for table in LEVELS[1:] if dice.random() < 0.4]
        self.where = dice.choice([{}, {}, {"orders": "status <> 1"}, {"items": "segment <> 1"}])
        self.erased = ""
        # Each with a time at which the one before it was over.
        self.states: list[tuple[float, dict[str, Rows]]] = []

    def __str__(self) -> str:
        return f"owner on {self.owning}, {self.key_type} keys, cascades to {self.cascading}, where {self.where}"

    def own_columns(self, table: str) -> list[str]:
        return ["id", *VALUES[table], *["shop"] * (table == self.owning)]

    def inherited(self, table: str) -> list[str]:
        return [it for above in LEVELS[: LEVELS.index(table)] for it in self.own_columns(above) if it in TYPES]

    def definitions(self) -> str:
        lines = []
        for level, table in enumerate(LEVELS):
            own, inherited = self.own_columns(table), self.inherited(table)
            lines += ["[[table]]", f"name = '{table}'", "key = ['id']"]
            lines += ["time = 'at'", f"parent = {{ table = '{LEVELS[level - 1]}', column = 'parent' }}"] * (level > 0)
            lines += ["partition_by = 'shop'"] * ("shop" in own + inherited)
            lines += [f"where = '{self.where.get(table)}'"] * (table in self.where)
            lines += [f"columns.{it} = '{TYPES.get(it, self.key_type)}'" for it in own]
            lines += [f"columns.{it} = {{ type = '{TYPES[it]}', inherited = true }}" for it in inherited]
        return "\n".join(lines) + METRIC

    def create(self, database: AnyDatabase) -> None:
        database.sql("create schema shop")
        use_shop(database)
        key = self.key_type.replace("text", "varchar(9)")
        for level, table in enumerate(LEVELS):
            parent, inherited = LEVELS[level - 1], self.inherited(table)
            parts = [f"{it} {TYPES.get(it, key)}" for it in self.own_columns(table)] + ["other int, primary key (id)"]
            parts += [f"foreign key (parent) references {parent} (id) on delete cascade"] * (table in self.cascading)
            columns = ", ".join(["own.*", *inherited])
            join = f"left join joined_{parent} above on above.id = own.parent" * (level > 0)
            kept = self.where.get(table, "true") + " and shop is not null" * ("shop" in inherited)
            database.sql(
                f"create table {table} ({', '.join(parts)})",
                f"create view joined_{table} as select {columns} from {table} own {join} where {kept}",
            )
            for _ in range(KEYS[table]):
                database.accepts(self.insert(table))
        self.note_state(database)

    def value(self, table: str, column: str) -> str:
        pick = self.dice.randrange
        if column == "parent":
            return self.value(LEVELS[LEVELS.index(table) - 1], "id") if pick(12) else "null"
        if column == "at":
            # The last one is a closed day.
            return f"current_date - interval '{self.dice.choice([0, 1, 40])}' day" if pick(12) else "null"
        return f"'{pick({'id': KEYS[table], 'amount': 100, 'shop': SHOPS}.get(column, 3))}'"

    def insert(self, table: str) -> str:
        return f"insert into {table} values ({', '.join(self.value(table, it) for it in self.own_columns(table))}, 0)"

    def statement(self, database: AnyDatabase) -> str:
        table = self.dice.choice(LEVELS)
        column = self.dice.choice([*self.own_columns(table), "other"])
        some = some_rows(database, table, self.dice.randrange(9999), self.dice.choice([1, 1, 1, 4]))
        weights = {
            self.insert(table): 12,
            replacing(database, self.insert(table), self.own_columns(table)): 1,
            f"update {table} set {column} = {self.value(table, column)} {some}": 12,
            f"delete from {table} {some}": 1,
        }
        return self.dice.choices(list(weights), list(weights.values()))[0]

    def change(self, database: AnyDatabase) -> None:
        # Without the checks, children come before their parents, and outlive them.
        use_shop(database, checks_keys=bool(self.dice.randrange(2)))
        database.sql("begin")
        for _ in range(self.dice.choice([1, 3, 3, 20])):
            attempt(database, self.statement(database))
        database.sql("commit")
        self.note_state(database)

    @staticmethod
    def queries() -> dict[str, str]:
        """Each with the same query of the database. The first column is the merchant."""
        ours = "select shop, date(window_start), segment, n, total, most from sales_day"
        theirs = "select shop, at, segment, count(*), sum(amount), max(amount) from shop.joined_items"
        theirs += " where status <> 0 and at is not null {} group by 1, 2, 3"
        rows = "select shop, id, parent, amount, at, status, segment from {}items"
        join = "select i.shop, i.id, i.status, o.status from {0}items i join {0}orders o on o.id = i.parent"
        metrics = {ours: theirs.format(""), f"{ours} where shop = 1": theirs.format("and shop = 1")}
        return metrics | {query.format(""): query.format("shop.joined_") for query in (rows, join)}

    def note_state(self, database: AnyDatabase) -> None:
        now = time.time()
        self.states.append((now, {ours: sorted(database.sql(theirs)) for ours, theirs in self.queries().items()}))

    def kept(self, rows: Rows) -> Rows:
        return [row for row in rows if row[0] != self.erased]

    def judge(self, query: str, answer: Json) -> None:
        """A consistent answer equals the database at a commit, from its `as_of` or later."""
        as_of = answer["quality"]["as_of"]
        since = datetime.fromisoformat(as_of).timestamp() if as_of else 0
        first = max([at for at, (began, _) in enumerate(self.states) if began < since], default=0)
        got, states = self.kept(rows_of(answer)), [self.kept(state[query]) for _, state in self.states]
        if got not in states[first:]:
            known = f"state {states.index(got)} for {first}" if got in states else f"{got} for {states[first]}"
            raise FailureError(f"a consistent answer to '{query}' that no commit had: {known}; {answer['quality']}")
