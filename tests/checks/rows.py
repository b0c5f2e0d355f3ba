"""Checks under load that no row is lost, with the shipped configuration. The exit code is 0 if all totals are right.

    python3 -m tests.checks.rows load [--rows N] [--runs N] [--binary PATH]
    python3 -m tests.checks.rows outage [--rows N] [--rate N] [--minutes N] [--binary PATH]

load: `holdfast ingest` of one file of N rows [30000000] with keys, into a new server each time [5].

outage: a server gets N old orders [3000000]. Then cold is held for N minutes [30], while N rows a second [20000] come.
One in a hundred changes an old order of a merchant with an even number. Prints how old and how exact the answers about
the others are, before and meanwhile. Afterwards the metric, the rows and a new metric must be exact.
"""

import argparse
import contextlib
import datetime
import json
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.checks.harness import CSV, RELEASE_BINARY, Json, Server

HEADER = "order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n"
MERCHANTS = 10_000
AT_ONCE = 100_000
TIMEOUT_S = 900
REQUEST_TIMEOUT_S = 120


class Holdfast(Server):
    """A server with the shipped table."""

    def send(self, rows: Iterable[str]) -> None:
        """Sends orders."""
        self.request("POST", "/api/v1/ingest/orders", HEADER + "".join(rows), CSV, REQUEST_TIMEOUT_S)

    def totals(self, sql: str) -> list[int]:
        """The numbers of the first exact answer that has all rows so far."""
        begun, answer = time.time(), Json()

        def trouble() -> str | None:
            answer.update(self.query(sql, REQUEST_TIMEOUT_S))
            quality = answer["quality"]
            has_all = quality["exact"] and datetime.datetime.fromisoformat(quality["as_of"]).timestamp() >= begun
            return None if has_all else str(quality)[:500]

        self.wait(f"an exact answer to '{sql}'", trouble, every=0.2)
        return [int(float(value or 0)) for value in answer["rows"][0]]


@contextlib.contextmanager
def running(binary: str) -> Iterator[Holdfast]:
    """A new server in a folder of its own."""
    with tempfile.TemporaryDirectory() as folder, Holdfast(binary, Path(folder), patience=TIMEOUT_S) as server:
        server.launch()
        server.totals("select sum(orders) from gmv_day")
        yield server


def order(number: int, amount: int, day: datetime.date) -> str:
    """One line."""
    return f"{number},{number % MERCHANTS},paid,web,{amount}.00,{number % 977},{day}T00:00:00Z\n"


def today() -> datetime.date:
    """In the cluster's zone."""
    return datetime.datetime.now(datetime.UTC).date()


def compare(what: str, found: list[int], expected: list[int], begun: float) -> bool:
    """Prints one result."""
    verdict = "right" if found == expected else f"WRONG, expected {expected}"
    print(f"{what}: {found} after {time.monotonic() - begun:.1f} s: {verdict}", flush=True)
    return found == expected


def load(binary: str, rows: int, runs: int) -> bool:
    """Loads one large file again and again."""
    with tempfile.TemporaryDirectory() as folder:
        file, day, is_right = Path(folder) / "orders.csv", today(), True
        with file.open("w") as lines:
            lines.write(HEADER)
            lines.writelines(order(number, number % 90, day) for number in range(rows))
        expected = [rows, sum(number % 90 for number in range(rows))]
        for run in range(runs):
            with running(binary) as server:
                begun = time.monotonic()
                server.command("ingest", "orders", str(file))
                found = server.totals("select sum(orders), sum(gmv) from gmv_day")
                is_right &= compare(f"run {run + 1}", found, expected, begun)
    return is_right


class Shop:
    """Sends new orders and changes of old ones, and knows their totals."""

    def __init__(self, server: Holdfast, old: int) -> None:
        """Sends the old orders."""
        self.server, self.old, self.orders = server, old, old
        self.changed: set[int] = set()
        self.random, self.old_day = random.Random(1), today() - datetime.timedelta(30)
        for first in range(0, old, AT_ONCE):
            server.send(order(number, 1, self.old_day) for number in range(first, min(old, first + AT_ONCE)))

    def work(self, what: str, seconds: int, rate: int) -> bool:
        """Prints the age of answers about merchants without changes. False: one was not exact."""
        begun, ages, inexact = time.monotonic(), [], 0
        for second in range(seconds):
            changes = [self.random.randrange(0, self.old, 2) for _ in range(rate // 100)]
            new, day = range(self.orders, self.orders + rate - len(changes)), today()
            self.server.send([*(order(it, 1, day) for it in new), *(order(it, 2, self.old_day) for it in changes)])
            self.changed.update(changes)
            self.orders = new.stop
            time.sleep(max(0.0, begun + second + 0.5 - time.monotonic()))
            merchant = self.random.randrange(1, MERCHANTS, 2)
            sql = f"select sum(gmv) from gmv_day where merchant_id = {merchant} and window_start = current_date"
            quality = self.server.query(sql, REQUEST_TIMEOUT_S)["quality"]
            ages.append(quality["age_ms"])
            inexact += not quality["exact"]
            time.sleep(max(0.0, begun + second + 1 - time.monotonic()))
        ages.sort()
        print(
            f"{what}: {seconds * rate / (time.monotonic() - begun):,.0f} rows/s; "
            f"age median {statistics.median(ages)} ms, "
            f"p99 {ages[len(ages) * 99 // 100]} ms, most {ages[-1]} ms; {inexact} of {len(ages)} not exact",
            flush=True,
        )
        return inexact == 0

    def totals(self, every: int = 1) -> list[int]:
        """Orders and their sum, of merchant 0 if `every` is the number of merchants."""
        orders = len(range(0, self.orders, every))
        return [orders, orders + sum(number % every == 0 for number in self.changed)]


def outage(binary: str, old: int, rate: int, minutes: float) -> bool:
    """Holds cold under load."""
    with running(binary) as server:
        shop = Shop(server, old)
        server.totals("select sum(orders) from gmv_day")
        is_right = shop.work("before", 30, rate)
        server.command("tier", "cold", "degraded")
        is_right &= shop.work("without cold", int(minutes * 60), rate)
        waiting = sum(file.stat().st_size for file in (server.data / "spool").rglob("*") if file.is_file())
        print(f"{waiting / 2**20:,.0f} MiB wait on the slave's disk", flush=True)
        server.command("tier", "cold", "auto")
        begun = time.monotonic()
        is_right &= compare("metric", server.totals("select sum(orders), sum(gmv) from gmv_day"), shop.totals(), begun)
        rows = server.totals("select count(*), sum(amount) from orders where merchant_id = 0")
        is_right &= compare("one merchant's rows", rows, shop.totals(MERCHANTS), begun)
        definitions = json.loads(server.request("GET", "/api/v1/definitions", timeout=REQUEST_TIMEOUT_S))
        select = ["count(*) as orders", "sum(amount) as gmv"]
        definitions["metric"].append({"name": "later", "table": "orders", "select": select, "windows": ["day"]})
        server.request("PUT", "/api/v1/definitions", definitions, timeout=REQUEST_TIMEOUT_S)
        later = server.totals("select sum(orders), sum(gmv) from later_day")
        return compare("new metric", later, shop.totals(), begun) and is_right


def main() -> None:
    """Runs one check."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=["load", "outage"])
    parser.add_argument("--rows", type=int)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--rate", type=int, default=20_000)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--binary", default=RELEASE_BINARY)
    options = parser.parse_args()
    binary = str(Path(options.binary).resolve())
    if options.check == "load":
        sys.exit(not load(binary, options.rows or 30_000_000, options.runs))
    sys.exit(not outage(binary, options.rows or 3_000_000, options.rate, options.minutes))


if __name__ == "__main__":
    main()
