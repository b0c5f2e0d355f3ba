"""Sellers open their dashboards: one after another, many at once, or live."""

import asyncio
import collections
import random
import re
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

from bench.sellers.cluster import Cluster
from bench.sellers.sales import Sales
from bench.sellers.shapes import Shape

Figures = dict[str, float]
# Of a seller, for so many days. It says whether the dashboard was whole and exact.
Visit = Callable[[int, int], bool]
BAD = "dashboards with a tile that failed or was not exact"
# Days, who looks, and how often. The first ones meet empty caches.
ROUNDS = [
    (30, "first visits", 60),
    (30, "any seller", 100),
    (30, "largest seller", 9),
    (365, "first visits", 30),
    (365, "any seller", 50),
    (365, "largest seller", 9),
]
LONGEST_ROUND_S = 20
AT_ONCE = 64
AT_ONCE_S = 10
LIVE_DASHBOARDS = 2_000
LIVE_SALES = 500
LIVE_S = 20
# Of the first tile.
AMOUNT = re.compile(rb'"value":"([\d.]+)"')


def one_by_one(shape: Shape, visit: Visit, cpu_seconds: Callable[[], float]) -> Figures:
    """Processor time is net of what the system needs unasked."""
    dice, figures = random.Random(1), {BAD: 0.0}
    for days, who, count in ROUNDS:
        before = cpu_seconds()
        time.sleep(2)
        unasked = (cpu_seconds() - before) / 2
        before, began, times = cpu_seconds(), time.monotonic(), list[float]()
        while len(times) < count and time.monotonic() < began + LONGEST_ROUND_S:
            asked = time.monotonic()
            figures[BAD] += not visit(0 if who == "largest seller" else shape.some_seller(dice), days)
            times.append(time.monotonic() - asked)
        spent = cpu_seconds() - before - unasked * (time.monotonic() - began)
        figures[f"{days} days, {who}: median ms"] = 1000 * statistics.median(times)
        figures[f"{days} days, {who}: processor ms"] = 1000 * spent / len(times)
    return figures


def at_once(shape: Shape, visit: Visit) -> Figures:
    began = time.monotonic()

    def keep_asking(seed: int) -> list[bool]:
        dice, outcomes = random.Random(seed), []
        while time.monotonic() < began + AT_ONCE_S:
            outcomes.append(visit(shape.some_seller(dice), 30))
        return outcomes

    with ThreadPoolExecutor(AT_ONCE) as pool:
        outcomes = [outcome for own in pool.map(keep_asking, range(AT_ONCE)) for outcome in own]
    return {
        f"{AT_ONCE} sellers at once: good dashboards a second": sum(outcomes) / (time.monotonic() - began),
        f"{AT_ONCE} sellers at once: {BAD}": outcomes.count(False),
    }


class LiveDashboard:
    """Each of its seller's sales is worth 1, so the first tile tells how many it shows."""

    def __init__(self) -> None:
        self.amount: Decimal | None = None
        # When the sales that it does not show yet were sent.
        self.awaited: collections.deque[float] = collections.deque()
        self.delays: list[float] = []

    async def follow(self, address: str, path: str) -> None:
        host, port = address.split(":")
        events, request = await asyncio.open_connection(host, int(port), limit=1 << 20)
        request.write(f"GET {path} HTTP/1.0\r\nAccept: text/event-stream\r\n\r\n".encode())
        try:
            while line := await events.readline():
                if found := AMOUNT.search(line):
                    amount = Decimal(found[1].decode())
                    shown = min(len(self.awaited), int(amount - (amount if self.amount is None else self.amount)))
                    self.delays += [time.monotonic() - self.awaited.popleft() for _ in range(shown)]
                    self.amount = amount
        finally:
            request.close()


async def live(cluster: Cluster, sales: Sales) -> Figures:
    """The largest sellers have their dashboards open, and make all sales. One that never shows counts as 30 s."""
    shape, dice = cluster.shape, random.Random(3)
    dashboards, tasks = [LiveDashboard() for _ in range(min(LIVE_DASHBOARDS, shape.sellers))], []
    async with asyncio.timeout(600):
        for seller, dashboard in enumerate(dashboards):
            address = cluster.nodes[seller % len(cluster.nodes)].address
            tasks.append(asyncio.create_task(dashboard.follow(address, cluster.path(seller, 30))))
            while dashboards[max(0, seller - 8)].amount is None:
                await asyncio.sleep(0.005)
        while any(it.amount is None for it in dashboards):
            await asyncio.sleep(0.1)
    began, requests = time.monotonic(), []
    for tenth in range(10 * LIVE_S):
        await asyncio.sleep(max(0, began + tenth / 10 - time.monotonic()))
        sellers = [int(dice.random() ** 3 * len(dashboards)) for _ in range(LIVE_SALES // 10)]
        lines = [sales.new_line(seller_id=shape.key(it), status="paid", amount="1") for it in sellers]
        for seller in sellers:
            dashboards[seller].awaited.append(time.monotonic())
        requests.append(asyncio.create_task(asyncio.to_thread(sales.send, lines)))
    await asyncio.gather(*requests)
    end = time.monotonic() + 30
    while any(it.awaited for it in dashboards) and time.monotonic() < end:
        await asyncio.sleep(0.1)
    for task in tasks:
        task.cancel()
    delays = [delay for it in dashboards for delay in it.delays + [30.0] * len(it.awaited)]
    return {
        "live: until a sale shows, median ms": 1000 * statistics.median(delays),
        "live: until a sale shows, p99 ms": 1000 * statistics.quantiles(delays, n=100)[98],
    }
