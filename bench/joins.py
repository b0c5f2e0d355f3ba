"""Compares items that inherit from their orders with the same rows in a flat table.

It measures the first reading, the log's rate, and the capture node's memory. Then one order with very many items
changes, and it measures the age of other sellers' answers. Each sum is checked against the database.
"""

import argparse
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from tests.checks.harness import FailureError, Server, free_address, kill, proc_number
from tests.checks.sources.database import Database

CONFIG = """
[cluster]
masters = ["{master}"]
[[source]]
name = "shop"
kind = "mysql"
url = "mysql://root@127.0.0.1:{port}"
tables = {tables}
[[metric]]
name = "sales"
table = "items"
where = "status = 'paid'"
select = ["sum(price) as revenue", "count(*) as n"]
windows = ["day"]
[[table]]
name = "items"
key = ["id"]
partition_by = "seller"
time = "at"
columns.id = "int"
columns.order_id = "{key}"
columns.seller = "int"
columns.product = "int"
columns.price = "decimal(10,2)"
columns.at = {{ type = "timestamp", inherited = {inherits} }}
columns.status = {{ type = "text", inherited = {inherits} }}
"""
PARENT = """parent = {{ table = "orders", column = "order_id" }}
[[table]]
name = "orders"
key = ["id"]
time = "at"
columns = {{ id = "{key}", at = "timestamp", status = "text" }}
"""
ITEMS_OF_ORDER, TRANSACTION = 3, 300
TABLES = {"flat": ["flat.items"], "inherited": ["inherited.orders", "inherited.items"]}


class Bench:
    def __init__(self, options: argparse.Namespace, database: Database) -> None:
        self.options, self.database, self.figures = options, database, defaultdict[str, list[float]](list)
        self.orders, self.key = options.items // ITEMS_OF_ORDER, "md5({})" if options.key == "text" else "{}"
        key = "char(32)" if options.key == "text" else "int"
        item, order = f"order_id {key}, seller int, product int, price decimal(10,2)", "at datetime, status varchar(9)"
        database.sql("create database flat", "create database inherited", "use flat")
        database.sql(
            f"create table flat.items (id int primary key, {item}, {order})",
            f"create table inherited.items (id int primary key, {item})",
            f"create table inherited.orders (id {key}, {order}, number int primary key)",
        )
        for form in TABLES:
            for first in range(0, self.orders, 100_000):
                database.unlogged(*self.inserts(form, first, min(first + 100_000, self.orders)))
        # The first order gets many more, all of one seller.
        many = f"select -cast(seq as signed), {self.key.format(0)}, 0, 1, 1{{}} from seq_1_to_{options.children}"
        database.unlogged(f"insert into inherited.items {many.format('')}")
        database.unlogged("insert into flat.items " + many.format(", now() - interval 365 day, 'paid'"))
        self.next = dict.fromkeys(TABLES, self.orders)

    def inserts(self, form: str, first: int, end: int) -> list[str]:
        """A year of 1,000 sellers. Later orders are of today."""
        order = f"now() - interval greatest(0, 1 - {{}} / {self.orders}) * 365 * 86400 second, 'paid'"
        number, rows = f"(seq div {ITEMS_OF_ORDER})", f"seq_{first * ITEMS_OF_ORDER}_to_{end * ITEMS_OF_ORDER - 1}"
        item = f"seq, {self.key.format(number)}, crc32(seq) % 1000, crc32(seq) % 30011, crc32(seq) % 9973 / 100"
        if form == "flat":
            return [f"insert into flat.items select {item}, {order.format(number)} from {rows}"]
        orders = f"select {self.key.format('seq')}, {order.format('seq')}, seq from seq_{first}_to_{end - 1}"
        return [f"insert into inherited.orders {orders}", f"insert into inherited.items select {item} from {rows}"]

    def run(self, form: str, holdfast: Server) -> None:
        values = vars(self.options) | {"master": holdfast.peer_address, "port": self.database.port}
        config = CONFIG + PARENT * (form != "flat")
        holdfast.config.write_text(config.format(**values, tables=TABLES[form], inherits=str(form != "flat").lower()))
        addresses = ["--http", holdfast.address, "--listen", holdfast.peer_address]
        holdfast.spawn("up", "node", "--role", "master,store,gate,slave,query", "--data", "data", *addresses)
        holdfast.until("the start", lambda: holdfast.query("select * from sales_day where seller = 1"))
        self.start_capture(holdfast)
        self.figures[f"first reading, s: {form}"].append(self.catch_up(holdfast))
        self.check(form, holdfast)
        memory = proc_number(holdfast.processes["capture"].pid, "VmHWM")
        holdfast.end("capture", gently=True)
        self.write_log(form)
        self.start_capture(holdfast)
        self.figures[f"log, new items/s: {form}"].append(self.options.logged / self.catch_up(holdfast))
        if form != "flat":
            self.change_large_order(holdfast)
            size = sum(file.stat().st_size for file in holdfast.folder.glob("capture/join-index/*"))
            self.figures["index on disk, MiB"].append(size / 2**20)
        self.check(form, holdfast)
        memory = max(memory, proc_number(holdfast.processes["capture"].pid, "VmHWM"))
        self.figures[f"capture's peak memory, MiB: {form}"].append(memory / 1024)
        if "reads tables again" in holdfast.log("capture"):
            raise FailureError("tables were read again")

    def start_capture(self, holdfast: Server) -> None:
        earlier, budget = len(holdfast.log("capture")), ["env", f"HOLDFAST_NODE__MEMORY={self.options.memory}"]
        holdfast.spawn(
            "capture", "node", "--role", "capture", "--data", "capture", "--http", free_address(), wrapper=budget
        )
        holdfast.until("capture", lambda: "capture continues" in holdfast.log("capture")[earlier:], 0.01)

    def write_log(self, form: str) -> None:
        """Orders come as new, and are paid 30,000 orders later."""
        start, end = self.next[form], self.next[form] + self.options.logged // ITEMS_OF_ORDER
        table, key, factor = (
            ("flat.items", "id", ITEMS_OF_ORDER) if form == "flat" else ("inherited.orders", "number", 1)
        )
        for first in range(start, end + 30_000, TRANSACTION):
            new = self.inserts(form, first, min(first + TRANSACTION, end)) if first < end else []
            paid = f"{key} >= {(first - 30_000) * factor} and {key} < {(first - 30_000 + TRANSACTION) * factor}"
            statements = [
                *(it.replace("'paid'", "'new'") for it in new),
                f"update {table} set status = 'paid' where {paid}",
            ]
            self.database.sql("begin", *statements, "commit")
        self.next[form] = end

    @staticmethod
    def catch_up(holdfast: Server) -> float:
        """Seconds until all partitions have what the database has now."""
        began = time.monotonic()

        def is_done() -> bool:
            quality = holdfast.query("select count(*) from sales_day where window_start >= current_date")["quality"]
            return bool(quality["exact"] and quality["as_of"] and quality["age_ms"] / 1000 < time.monotonic() - began)

        holdfast.until("all rows", is_done)
        return time.monotonic() - began

    def check(self, form: str, holdfast: Server) -> None:
        wanted = self.database.sql(f"select count(*), sum(price) from {form}.items")[0]
        if (got := list(map(str, holdfast.exact("select sum(n), sum(revenue) from sales_day", 0.2)[0]))) != wanted:
            raise FailureError(f"{form}: {got} for {wanted}")

    def change_large_order(self, holdfast: Server) -> None:
        def oldest_answer() -> float:
            """All other sellers go on selling: idle partitions renew their answers less often."""
            ages, sellers = [], ", ".join(map(str, range(1, 500)))
            query = f"select sum(n) from sales_day where window_start >= current_date and seller in ({sellers})"
            for _ in range(50):
                first = self.next["inherited"]
                self.next["inherited"] += TRANSACTION
                self.database.sql("begin", *self.inserts("inherited", first, first + TRANSACTION), "commit")
                ages.append(holdfast.query(query, require="exact")["quality"]["age_ms"])
                time.sleep(0.05)
            return float(max(ages))

        oldest_answer()
        self.figures["other sellers' oldest answer, ms"].append(oldest_answer())
        count = "select sum(n) from sales_day where seller = 0 and window_start < current_date - 300"
        for status in ("new", "paid"):
            [[before]] = holdfast.exact(count, 0.1)
            self.database.sql(f"update inherited.orders set status = '{status}' where number = 0")
            self.figures["the same while the large order changes, ms"].append(oldest_answer())
            if abs(int(holdfast.exact(count, 0.1)[0][0]) - int(before)) < self.options.children:
                raise FailureError("the large order has not changed within three seconds")

    def report(self) -> None:
        for name in [name.removesuffix(": flat") for name in self.figures if name.endswith(": flat")]:
            pairs = zip(self.figures[f"{name}: inherited"], self.figures[f"{name}: flat"], strict=True)
            self.figures[f"{name}: ratio"] = [inherited / flat for inherited, flat in pairs]
        for name, values in sorted(self.figures.items()):
            print(f"{name:46}{statistics.median(values):12,.2f}  ({min(values):,.2f} to {max(values):,.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--items", type=int, default=10_000_000)
    parser.add_argument("--logged", type=int, default=600_000, help="items that come through the log in each round")
    parser.add_argument("--children", type=int, default=100_000)
    parser.add_argument("--key", choices=["int", "text"], default="int", help="of orders; texts are random")
    parser.add_argument("--memory", default="512MiB", help="the capture node's budget")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Database("mariadb", Path(folder) / "db") as database:
        kill(database.process)
        database.command += [
            "--innodb-buffer-pool-size=3G",
            "--innodb-log-file-size=1G",
            "--innodb-flush-log-at-trx-commit=0",
        ]
        database.start()
        bench = Bench(options, database)
        for form in list(TABLES) * options.rounds:
            with Server(options.binary, Path(folder) / form, patience=600) as holdfast:
                bench.run(form, holdfast)
            shutil.rmtree(holdfast.folder)
        bench.report()


if __name__ == "__main__":
    main()
