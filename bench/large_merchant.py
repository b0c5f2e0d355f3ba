"""Measures what one more order costs a merchant with very many groups, and a small one, in turns on the same server.

Each order is a request that waits until it is visible. The time is the CPU time of the whole process, so it includes
the request, the flushes and the idle work meanwhile. Exits with 1 unless the last answer is exact and right.

With --services, use --groups 150000: a million groups are answered from cold storage, which lacks the last orders.
"""

import contextlib
import hashlib
import statistics
import time
from collections import Counter
from pathlib import Path

from bench.capacity import services
from tests.checks.sql.running import Holdfast, Json, arguments, folder_for, running

CONFIG = """
[cluster]
partitions = 4
[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant"
time = "paid_at"
columns = { id = "int", merchant = "int", amount = "int", buyer = "text", paid_at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
group_by = ["buyer"]
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["day"]
"""
LARGE, SMALL = 1, 2
NOW = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
TOTAL = f"select count(*), sum(gmv) from sales_day where merchant = {LARGE} and window_start = '{NOW[:10]}'"
ORDERS, BULK = 10, 50_000
# Long enough for hot to get the last order.
SETTLE_S = 0.6


def order(merchant: int, number: int, buyer: int, amount: int = 1) -> Json:
    name = hashlib.sha256(str(buyer).encode()).hexdigest()[:32]
    return {"id": number * 2 + merchant, "merchant": merchant, "amount": amount, "buyer": name, "paid_at": NOW}


def thread_times_ns(server: Holdfast) -> Counter[str]:
    times = Counter[str]()
    for thread in Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(OSError):
            times[thread.name] = int((thread / "schedstat").read_text().split()[0])
    return times


def cost_us(server: Holdfast, orders: list[Json]) -> float:
    before = thread_times_ns(server)
    for one in orders:
        server.send("orders", [one])
    time.sleep(SETTLE_S)
    return (thread_times_ns(server) - before).total() / len(orders) / 1_000


def spread(values: list[float], digits: int = 0) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def measure(server: Holdfast, groups: int, runs: int) -> None:
    kinds = {"a new buyer": (1, 1), "another amount": (1, 2), "another buyer": (-1, 2)}
    for kind, (sign, amount) in kinds.items():
        costs: dict[int, list[float]] = {LARGE: [], SMALL: []}
        for first in range(groups, groups + runs * ORDERS, ORDERS):
            for merchant, found in costs.items():
                orders = [order(merchant, number, sign * number, amount) for number in range(first, first + ORDERS)]
                found.append(cost_us(server, orders))
        ratios = [large / small for large, small in zip(costs[LARGE], costs[SMALL], strict=True)]
        print(f"{kind}: {spread(costs[LARGE])} µs; small merchant {spread(costs[SMALL])}; ratio {spread(ratios, 2)}")
    for when in ("after these changes", "again"):
        begun, answer = time.monotonic(), server.ask(TOTAL, require="exact")
        print(f"a sum over its groups, {when}: {(time.monotonic() - begun) * 1_000:.0f} ms")
        if answer.get("rows") != [[groups + runs * ORDERS, str(groups + 2 * runs * ORDERS)]]:
            raise SystemExit(f"the answer is wrong or old: {answer}")


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--groups", type=int, default=1_000_000, help="[%(default)s]")
    parser.add_argument("--runs", type=int, default=5, help="[%(default)s]")
    parser.add_argument("--services", action="store_true", help="on its own Kafka, Redis, MariaDB and S3")
    options = parser.parse_args()
    with (
        folder_for(None) as folder,
        services(folder, Counter()) if options.services else contextlib.nullcontext("") as tiers,
        running(options.binary, CONFIG + tiers) as server,
    ):
        server.until("an exact answer", lambda: "rows" in server.ask(TOTAL, require="exact"))
        for first in range(0, options.groups, BULK):
            server.send("orders", [order(LARGE, it, it) for it in range(first, min(first + BULK, options.groups))])
        server.until("the server to be idle", lambda: server.busy_cores(3) < 0.1)
        measure(server, options.groups, options.runs)


if __name__ == "__main__":
    main()
