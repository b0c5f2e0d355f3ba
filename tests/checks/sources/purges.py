"""Random lives of a marketplace that purges old orders, whose items inherit from them and have options of their own.

holdfast must have the database's join, and the old rows that have left it. A seed decides the shop and the events.
"""

import argparse
import contextlib
import random
import tempfile
import time
from pathlib import Path

from tests.checks.harness import FailureError, Server
from tests.checks.postgres.witness import as_of
from tests.checks.sources.database import Database
from tests.checks.sources.dialect import AnyDatabase, use_shop
from tests.checks.sources.pairs import MysqlPair
from tests.checks.sources.postgres import POSTGRES_KINDS, SOURCE, Postgres
from tests.checks.sources.shop import Rows, rows_of

CONFIG = """
cluster.partitions = 2
slave.heartbeat = "200ms"
capture = {{ heartbeat = "100ms", save = "50ms", retry_most = "300ms", batch_rows = {batch_rows} }}
[[source]]
name = "shop"
{source}
tables = ["shop.orders", "shop.items", "shop.options"]
[[table]]
name = "orders"
key = ["id"]
time = "at"
archived_after_days = 30
columns = {{ id = "int", at = "date", status = "int" }}
[[table]]
name = "items"
key = ["id"]
time = "at"
partition_by = "seller"
parent = {{ table = "orders", column = "parent" }}
archived_after_days = 30
[table.columns]
id = "int"
parent = "int"
seller = "int"
amount = "int"
at = {{ type = "date", inherited = {inherits_time} }}
status = {{ type = "int", inherited = true }}
[[table]]
name = "options"
key = ["id"]
time = "at"
partition_by = "seller"
parent = {{ table = "items", column = "parent" }}
archived_after_days = 30
[table.columns]
id = "int"
parent = "int"
amount = "int"
seller = {{ type = "int", inherited = true }}
at = {{ type = "date", inherited = true }}
status = {{ type = "int", inherited = true }}
[[view]]
name = "sales"
maintained = true
owner = "seller"
time = "at"
sql = """
VIEW = "select i.id, i.seller, o.at, o.status, i.amount from items i join orders o on o.id = i.parent"
OLD = "current_date - interval '30' day"
TABLES = ["orders", "items", "options"]


class PurgingShop:
    def __init__(self, database: AnyDatabase, holdfast: Server, seed: int) -> None:
        self.database, self.holdfast, self.dice = database, holdfast, random.Random(seed)
        self.inherits_time, self.cascades = seed % 3 != 2, seed % 2 == 1
        time_of = "o" if self.inherits_time else "i"
        items = "items i join orders o on o.id = i.parent"
        options = f"{items} join options p on p.parent = i.id"
        self.joins = {
            "orders": "select id, at, status from orders",
            "items": f"select i.id, {time_of}.at, status, seller, amount from {items}",
            "options": f"select p.id, {time_of}.at, status, seller, p.amount from {options}",
        }
        self.archived: dict[str, Rows] = {table: [] for table in TABLES}
        self.last_id = 0

    def set_up(self, source: str) -> None:
        database = self.database
        database.sql("create schema shop")
        use_shop(database)
        for table, parent, columns in [
            ("orders", "", "at date, status int"),
            ("items", "orders", "parent int, at date, seller int, amount int"),
            ("options", "items", "parent int, amount int"),
        ]:
            key = f", foreign key (parent) references {parent} (id) on delete cascade" * (
                self.cascades and bool(parent)
            )
            database.sql(f"create table {table} (id int primary key, {columns}{key})")
        for _ in range(40):
            self.sell(self.dice.choice([0, 1, 60, 90]))
        if isinstance(database, Postgres):
            database.sql("grant usage on schema shop to holdfast")
            database.publish(*TABLES)
        settings = {"batch_rows": self.dice.choice([4, 10_000]), "inherits_time": str(self.inherits_time).lower()}
        self.holdfast.config.write_text(CONFIG.format(source=source, **settings) + f'"{VIEW}"')
        self.holdfast.start()

    def sell(self, age: int = 0) -> None:
        self.last_id += 10
        order, at, pick = self.last_id, f"current_date - interval '{age}' day", self.dice.randrange
        rows = [f"insert into orders values ({order}, {at}, {pick(3)})"]
        for item in range(order, order + pick(4)):
            rows += [f"insert into items values ({item}, {order}, {at}, {pick(4)}, {pick(99)})"]
            rows += [f"insert into options values ({item}, {item}, {pick(99)})"] * pick(2)
        self.database.sql("begin", *rows, "commit")

    def update(self) -> None:
        some = f"where id % 7 = {self.dice.randrange(7)}"
        changes = ["orders set status = status + 1", "items set amount = amount + 1", "options set amount = amount + 1"]
        self.database.sql(f"update {self.dice.choice(changes)} {some}")

    def delete(self) -> None:
        """An order's tables in any order, and perhaps not all of them."""
        orders = [row[0] for row in self.database.sql("select id from orders order by id")]
        first = int(self.dice.choice(orders))
        tables = self.dice.sample(TABLES, self.dice.choice([1, 2, 3, 3, 3]))
        old = {
            table: self.database.sql(f"select * from ({join}) r where at < {OLD}") for table, join in self.joins.items()
        }
        is_one_transaction = self.dice.random() < 0.5
        deletes = [f"delete from {table} where id between {first} and {first + 19}" for table in tables]
        self.database.sql(*["begin"] * is_one_transaction, *deletes, *["commit"] * is_one_transaction)
        for table, join in self.joins.items():
            left = self.database.sql(join)
            self.archived[table] += [row for row in old[table] if row not in left]

    def agrees(self) -> None:
        now = time.time()
        for table, join in self.joins.items():
            columns = "id, at, status" + ", seller, amount" * (table != "orders")
            self.has_rows(f"select {columns} from {table}", self.database.sql(join) + self.archived[table], now)
        orders = {row[0]: row for row in self.database.sql(self.joins["orders"]) + self.archived["orders"]}
        items = self.database.sql(self.joins["items"]) + self.archived["items"]
        sales = [[item[0], *orders[str(int(item[0]) // 10 * 10)][1:], *item[3:]] for item in items]
        self.has_rows("select id, at, status, seller, amount from sales", sales, now)

    def has_rows(self, query: str, wanted: Rows, since: float) -> None:
        def trouble() -> str | None:
            answer = self.holdfast.query(query)
            if not answer["quality"]["exact"] or as_of(answer) <= since:
                return str(answer["quality"])
            got = rows_of(answer)
            if got != sorted(wanted):
                surplus, missing = (
                    [it for it in one if it not in other] for one, other in [(got, wanted), (wanted, got)]
                )
                raise FailureError(f"a wrong exact answer to '{query}': {surplus} for {missing}; {len(got)} rows")
            return None

        self.holdfast.wait("a fresh and exact answer", trouble)

    def trade(self) -> None:
        for step in self.dice.choices([self.sell, self.update, self.delete], k=4):
            step()
        self.delete()

    def kill(self) -> None:
        self.holdfast.end()
        self.trade()
        self.holdfast.start()

    def verify(self) -> None:
        self.holdfast.command("verify")

    def reread(self) -> None:
        self.agrees()
        self.holdfast.command("source", "shop", "reread", self.dice.choice(TABLES))
        self.agrees()

    def lose_index(self) -> None:
        """The reading skips a part of the log, in which a row may have been updated and purged."""
        self.agrees()
        self.holdfast.end()
        for file in self.holdfast.folder.glob("**/join-index/*"):
            file.write_bytes(file.read_bytes()[::-1])
        self.holdfast.start()
        self.holdfast.until(
            "the doubt", lambda: "old-row-ambiguous" in str(self.holdfast.query("select id from items"))
        )
        self.holdfast.until("the reading", lambda: "followed again" in self.holdfast.log())
        self.holdfast.command("source", "shop", "reread")
        self.agrees()

    def run(self) -> None:
        self.agrees()
        events = self.dice.sample([self.kill, self.kill, self.verify, self.reread, self.lose_index], 3)
        for event in events:
            self.trade()
            event()
        self.trade()
        self.agrees()
        self.verify()
        readings = self.holdfast.log().count("reads tables again")
        if readings > events.count(self.reread) + events.count(self.lose_index) * 3:
            raise FailureError(f"{readings} readings, after {[event.__name__ for event in events]}")
        if not any(self.archived.values()):
            raise FailureError("nothing old was purged")


def live(options: argparse.Namespace, folder: Path, seed: int) -> bool:
    with contextlib.ExitStack() as stack:
        database: AnyDatabase
        if options.kind in POSTGRES_KINDS:
            database, source = stack.enter_context(Postgres(options.kind)), SOURCE
        else:
            database, source = stack.enter_context(Database(options.kind, folder / "db")), MysqlPair.SOURCE
            database.unlogged("drop database if exists shop", "create user reader@'%' identified by 'reader'")
            database.unlogged("grant all on *.* to reader@'%'")
        holdfast = stack.enter_context(Server(options.binary, folder / "holdfast"))
        shop = PurgingShop(database, holdfast, seed)
        try:
            shop.set_up(source.format(port=database.port))
            shop.run()
        except FailureError as error:
            print(f"seed {seed}: {error}", holdfast.log()[-2500:], sep="\n", flush=True)
            return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind")
    parser.add_argument("--seeds", type=int, default=50)
    parser.add_argument("--first", type=int, default=0)
    options = parser.parse_args()
    failed = 0
    for seed in range(options.first, options.first + options.seeds):
        with tempfile.TemporaryDirectory() as folder:
            failed += not live(options, Path(folder), seed)
    print(f"{options.seeds} seeds, {failed} failed")
    raise SystemExit(failed > 0)


if __name__ == "__main__":
    main()
