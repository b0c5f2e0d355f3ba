"""Lets a year pass for a slave in a process of its own, and compares every day in the end.

    python3 -m bench.year [--days N] [--merchants N] [--seconds N] [--binary PATH]

On each of N days [400] each of N merchants [1000] gets 6 orders, and 1 % of the orders of the last 90 days change their
amount. A day takes N seconds [1]. Prints the memory of the slave as time passes. In the end every merchant's orders and
turnover of every day have to be those that this script has added up.
"""

import argparse
import datetime
import random
import tempfile
import time
from pathlib import Path

from tests.checks.harness import CSV, RELEASE_BINARY, Client, Server, free_address

CONFIG = """
[slave]
cold_interval = "10s"                   # As a day takes a second, results leave memory sooner, too.
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "decimal(12,2)", paid_at = "timestamp" }
[[metric]]
name = "gmv"
table = "orders"
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["hour", "day"]
"""
FIRST_DAY = datetime.date(2025, 1, 1)
HOURS = (1, 5, 9, 13, 17, 21)


class Cluster(Server):
    """A slave, and a process with all other roles."""

    def launch_nodes(self) -> None:
        """Does not wait for them."""
        self.slave = Client(free_address(), patience=10)
        others = ["--role", "master,store,gate,query", "--http", self.address, "--listen", self.peer_address]
        for name, flags in {"others": others, "slave": ["--role", "slave", "--http", self.slave.address]}.items():
            self.spawn(name, "node", "--name", name, "--data", name, "--join", self.peer_address, *flags)

    def ask(self, sql: str) -> list[list[str]]:
        """An exact answer."""
        return self.exact(sql, every=0.1, timeout=60)

    def memory(self) -> str:
        """The slave's memory."""
        lines = self.slave.request("GET", "/metrics").decode().splitlines()
        sizes = (line.split() for line in lines if "_bytes " in line and line[0] != "#")
        found = {name: int(size) / 2**20 for name, size in sizes}
        state, all_of_it = found["holdfast_state_bytes"], found["holdfast_resident_bytes"]
        return f"{all_of_it:,.0f} MiB resident, {state:,.0f} MiB of them for results and rows"


def line(number: int, merchant: int, cents: int, day: int, hour: int) -> str:
    """An order."""
    return f"{number},{merchant},{cents / 100:.2f},{FIRST_DAY + datetime.timedelta(day)}T{hour:02}:00:00Z\n"


def run(cluster: Cluster, days: int, merchants: int, seconds: float) -> None:
    """Lets the days pass, and compares them."""
    cluster.ask("select sum(orders) from gmv_day")
    chance = random.Random(1)
    a_day = merchants * len(HOURS)
    cents: list[int] = []
    for day in range(days):
        begun, lines = time.monotonic(), ["order_id,merchant_id,amount,paid_at\n"]
        for number in range(day * a_day, (day + 1) * a_day):
            cents.append(chance.randrange(1, 10_000))
            lines.append(line(number, number % merchants, cents[number], day, HOURS[number % len(HOURS)]))
        for number in chance.sample(range(max(0, day - 90) * a_day, len(cents)), a_day // 100):
            cents[number] = chance.randrange(1, 10_000)
            lines.append(line(number, number % merchants, cents[number], number // a_day, HOURS[number % len(HOURS)]))
        cluster.request("POST", "/api/v1/ingest/orders?wait=30s", "".join(lines), CSV, timeout=60)
        time.sleep(max(0.0, seconds - (time.monotonic() - begun)))
        if (day + 1) % 50 == 0:
            print(f"day {day + 1}: {cluster.memory()}", flush=True)
    wrong = 0
    for first in range(0, days, 30):
        last = min(first + 30, days)
        until = FIRST_DAY + datetime.timedelta(last)
        condition = f"window_start >= '{FIRST_DAY + datetime.timedelta(first)}' and window_start < '{until}'"
        rows = cluster.ask(f"select window_start, merchant_id, orders, gmv from gmv_day where {condition}")
        found = {(str(row[0])[:10], int(row[1])): (int(row[2]), round(float(row[3]) * 100)) for row in rows}
        expected: dict[tuple[str, int], tuple[int, int]] = {}
        for number in range(first * a_day, last * a_day):
            name = (str(FIRST_DAY + datetime.timedelta(number // a_day)), number % merchants)
            orders, total = expected.get(name, (0, 0))
            expected[name] = (orders + 1, total + cents[number])
        wrong += sum(found.get(name) != value for name, value in expected.items()) + len(found.keys() - expected.keys())
    print(f"{days * merchants:,} days of merchants compared: {wrong} differ")
    if wrong:
        raise SystemExit(1)


def main() -> None:
    """Runs the measurement."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=400)
    parser.add_argument("--merchants", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--binary", default=RELEASE_BINARY)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(options.binary, Path(folder), CONFIG, patience=300) as nodes:
        nodes.launch_nodes()
        run(nodes, options.days, options.merchants, options.seconds)


if __name__ == "__main__":
    main()
