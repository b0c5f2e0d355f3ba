"""Measures a maintained view with three joins: its rate of changes beside a flat table's, and the age of its answers.

Items with random orders and products are pushed as upserts, first to a tenth of their number and then to all. At both
sizes the same changes go to the view's table of items and to a flat table. The exit code is 0 if the view equals
DuckDB's join at the end. Needs python3 with venv: DuckDB is installed in the folder duckdb of cargo's target folder.
"""

import argparse
import json
import random
import statistics
import tempfile
import threading
import time
from pathlib import Path

from tests.checks.harness import FailureError, Server, cpu_seconds, proc_number
from tests.checks.orders_file import DUCKDB
from tests.checks.virtual_env import enter_venv

PRODUCTS, BUYERS, SELLERS = 100_000, 200_000, 1_000
ITEMS_PER_ORDER = 4
TIMEOUT_S = 1_800
VIEW = """select p.seller, o.paid_at, b.region, i.quantity * i.cents as cents
from items i join orders o on o.id = i.order_id join products p on p.id = i.product_id
join buyers b on b.id = o.buyer"""
CONFIG = f"""
[[table]]
name = "items"
key = ["id"]
columns = {{ id = "int", order_id = "int", product_id = "int", quantity = "int", cents = "int" }}
[[table]]
name = "orders"
key = ["id"]
columns = {{ id = "int", buyer = "int", paid_at = "timestamp" }}
[[table]]
name = "products"
key = ["id"]
columns = {{ id = "int", seller = "int" }}
[[table]]
name = "buyers"
key = ["id"]
columns = {{ id = "int", region = "int" }}
[[view]]
name = "sales"
maintained = true
owner = "seller"
time = "paid_at"
sql = '''{VIEW}'''
[[table]]
name = "flat"
key = ["id"]
partition_by = "seller"
time = "paid_at"
columns = {{ id = "int", seller = "int", paid_at = "timestamp", region = "int", cents = "int" }}
"""
CONFIG += "".join(
    f'[[metric]]\nname = "{name}"\ntable = "{name}"\ngroup_by = ["region"]\nselect = ["sum(cents) as cents"]\n'
    'windows = ["day"]\n'
    for name in ("sales", "flat")
)
PAID_AT = "(current_date - 1)::timestamp - to_seconds(hash({}, 1) % (30 * 86400))"


class Marketplace:
    """DuckDB has the same rows as holdfast."""

    def __init__(self, server: Server) -> None:
        import duckdb

        self.server, self.duckdb, self.items, self.round = server, duckdb.connect(), 0, 0
        self.duckdb.execute("set enable_progress_bar = false; set threads = 1")
        self.load("products", f"select i as id, hash(i) % {SELLERS} as seller from range({PRODUCTS}) t(i)")
        self.load("buyers", f"select i as id, hash(i) % 3 as region from range({BUYERS}) t(i)")

    def file(self, table: str, select: str) -> Path:
        self.round += 1
        file = self.server.folder / f"{table}-{self.round}.csv"
        self.duckdb.execute(f"create or replace table new as {select}")
        self.duckdb.table("new").write_csv(str(file))
        if table != "flat":
            self.duckdb.execute(f"create table if not exists {table} as from new limit 0")
            self.duckdb.execute(f"delete from {table} where id in (select id from new); insert into {table} from new")
        return file

    def load(self, table: str, select: str) -> None:
        file = self.file(table, select)
        self.server.command("ingest", table, file)
        file.unlink()

    def rows(self, table: str, ids: str) -> str:
        """Their values differ in each round, and an item's partners are anywhere."""
        salted = f"hash(i, {self.round}, {{}}) % {{}} as {{}}".format
        if table == "flat":
            columns = [f"hash(i) % {SELLERS} as seller", f"{PAID_AT.format(f'i, {self.round}')} as paid_at"]
            columns += [salted(1, 3, "region"), salted(2, 9999, "cents")]
        else:
            columns = [salted(1, self.items // ITEMS_PER_ORDER, "order_id"), salted(2, PRODUCTS, "product_id")]
            columns += [salted(3, 5, "quantity"), salted(4, 9999, "cents")]
        return f"select i as id, {', '.join(columns)} from ({ids}) t(i)"

    def grow(self, items: int) -> None:
        before, self.items, begun = self.items, items, time.monotonic()
        orders = f"range({before // ITEMS_PER_ORDER}, {items // ITEMS_PER_ORDER}) t(i)"
        self.load(
            "orders", f"select i as id, hash(i) % {BUYERS} as buyer, {PAID_AT.format('i')} as paid_at from {orders}"
        )
        self.load("items", self.rows("items", f"from range({before}, {items})"))
        self.await_metric("sales")
        print(f"{items:,} items: loaded and joined in {time.monotonic() - begun:.0f} s", flush=True)
        self.load("flat", self.rows("flat", f"from range({before}, {items})"))
        self.server.come_to_rest()

    def age_ms(self, metric: str) -> float:
        """Of all partitions. Infinite while it is not exact."""
        body = {"sql": f"select sum(cents) from {metric}_day where window_start = current_date - 2"}
        status, content = self.server.exchange("POST", "/api/v1/query", body)
        quality = json.loads(content).get("quality", {})
        return float(quality["age_ms"]) if status == 200 and quality["exact"] else float("inf")

    def await_metric(self, metric: str) -> None:
        since = time.monotonic()
        self.server.until(
            f"{metric} to be current", lambda: (time.monotonic() - since) * 1000 > self.age_ms(metric), 0.2
        )

    def change(self, table: str, count: int) -> tuple[float, float]:
        """Changes a second, and microseconds of processor time for each."""
        ids = f"select distinct hash(n, {self.round}) % {self.items} from range({count}) t(n)"
        file, changed = self.file(table, self.rows(table, ids)), len(self.duckdb.table("new"))
        self.server.come_to_rest()
        begun, cpu = time.monotonic(), cpu_seconds(self.server.pid)
        self.server.command("ingest", table, file)
        self.await_metric("flat" if table == "flat" else "sales")
        return changed / (time.monotonic() - begun), (cpu_seconds(self.server.pid) - cpu) * 1e6 / changed

    def extra_ages_ms(self, seconds: int) -> list[float]:
        """How much older the view's answers are than the flat table's, while items change 1,000 times a second."""
        ids = f"select distinct hash(n, {self.round}) % {self.items} from range({seconds * 1000}) t(n)"
        header, *lines = self.file("items", self.rows("items", ids)).read_text().splitlines(keepends=True)

        def send() -> None:
            begun = time.monotonic()
            for start in range(0, len(lines), 100):
                time.sleep(max(0, begun + start / 1000 - time.monotonic()))
                body = header + "".join(lines[start : start + 100])
                self.server.request("POST", "/api/v1/ingest/items", body, {"Content-Type": "text/csv"})

        sender, ages = threading.Thread(target=send), []
        sender.start()
        while sender.is_alive():
            ages.append(self.age_ms("sales") - self.age_ms("flat"))
            time.sleep(random.uniform(0.02, 0.1))
        return sorted(ages)

    def compare(self) -> None:
        self.await_metric("sales")
        select = "select seller, sum(cents * (region + 1)) from {} group by 1 order by 1".format
        ours = [(seller, int(cents)) for seller, cents in self.server.exact(select("sales_day"), 1)]
        if ours != self.duckdb.sql(select(f"({VIEW})")).fetchall():
            raise FailureError("the view differs from DuckDB's join")
        print(f"{len(ours)} sellers' sums equal DuckDB's")


def spread(values: list[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    for name, default in {"items": 10_000_000, "changes": 500_000, "runs": 3, "seconds": 30}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[default: {default}]")
    parser.add_argument("--memory", default="1GiB", help="[node] memory [default: 1GiB]")
    options = parser.parse_args()
    enter_venv("duckdb", [DUCKDB])
    config = f'[node]\nmemory = "{options.memory}"\n{CONFIG}'
    with tempfile.TemporaryDirectory() as folder, Server(options.binary, Path(folder), config, TIMEOUT_S) as server:
        server.start()
        shop, costs = Marketplace(server), []
        for items in (options.items // 10, options.items):
            shop.grow(items)
            runs = [
                (shop.change("items", options.changes), shop.change("flat", options.changes))
                for _ in range(options.runs)
            ]
            costs.append(statistics.median(cost for (_, cost), _ in runs))
            rates, ratios = [view[0] for view, _ in runs], [view[0] / flat[0] for view, flat in runs]
            print(f"  the view: {spread(rates, ',.0f')} changes a second, {costs[-1]:.0f} µs each")
            print(f"  of the flat table's rate: {spread(ratios, '.2f')}", flush=True)
        print(f"a change costs {costs[1] / costs[0]:.2f} times as much with ten times the items")
        ages = shop.extra_ages_ms(options.seconds)
        median, p99 = ages[len(ages) // 2], ages[len(ages) * 99 // 100]
        print(f"answers are older than the flat table's by {median:.0f} ms, p99 {p99:.0f} ms")
        shop.compare()
        print(f"the process had {proc_number(server.pid, 'VmHWM') // 1024} MiB at most")


if __name__ == "__main__":
    main()
