"""400 days of orders and visits in a running holdfast, whose answers DuckDB confirms from the raw rows.

Usage: python3 -m tests.checks.cold_years --server URL [--queries 200] [--seed 400]

Loads the rows, takes hot and the cache out of use, so that cold answers, and asks in four rounds. Before each, rows of
old days come late, change and go. Then asks everything once more with all tiers in use. Exit 1 at a difference, at an
answer that is not exact, and at a question that cold never answers.
"""

import argparse
import json
import re
import sys
import time
from collections import Counter
from datetime import datetime, timedelta
from random import Random

import duckdb

from tests.checks.flights.compare import Difference, Holdfast, compare
from tests.checks.flights.queries import Query

FIRST_DAY = datetime(2025, 2, 20)
DAYS = 400
ROUNDS = 4
SETTLE_SECONDS = 60
CHANNELS = ["app", "web", 'shop, "corner"', "", None]
# Keys of all sizes.
MERCHANTS = [*range(1, 35), 0, -7, 4_711, 10**6, 10**12, 2**62]
SHOPS = ["north", "south", "Ost", "", "západ 🦀", "a b", "it's", "99", "99 ", "é", "zz", "ZZ"]
PAGES = ["home", "cart", None]

ORDERS = (
    "order_id bigint, merchant_id bigint, status varchar, channel varchar, amount decimal(12,2), paid_at timestamptz"
)
VISITS = "visit_id bigint, shop varchar, page varchar, seconds bigint, seen timestamptz"
SALES = """merchant_id, channel, count(*) as orders, count(amount) as priced, sum(amount) as gmv,
    min(amount) as smallest, max(amount) as largest
    from orders where status = 'paid' and paid_at is not null group by all"""
RESULTS = {
    # Hours are those of UTC: a local one may come twice.
    "sales_hour": f"timezone('UTC', date_trunc('hour', timezone('UTC', paid_at))) as window_start, {SALES}",
    "sales_day": f"date_trunc('day', paid_at) as window_start, {SALES}",
    "traffic_day": """date_trunc('day', seen) as window_start, shop, page,
    count(*) as visits, sum(seconds) as seconds, max(seconds) as longest from visits group by all""",
}


class Rows:
    """The rows as they are now, and changes of them."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.orders = {}
        self.last_id = 0
        weights = [self.random.random() ** 3 + 0.01 for _ in MERCHANTS]
        for merchant in self.random.choices(MERCHANTS, weights, k=30_000):
            self.add(merchant)
        self.visits = {number: self.visit(number) for number in range(10_000)}

    def moment(self):
        return FIRST_DAY + timedelta(seconds=self.random.randrange(DAYS * 86_400))

    def add(self, merchant, moment=None):
        self.last_id += 1
        moment = moment or self.moment()
        cents = self.random.randint(-5_000, 99_999)
        order = {
            "order_id": self.last_id,
            "merchant_id": merchant,
            "status": self.random.choices(["paid", "refunded"], [9, 1])[0],
            "channel": self.random.choice(CHANNELS),
            "amount": None if self.random.random() < 0.05 else f"{cents / 100:.2f}",
            "paid_at": None if self.random.random() < 0.02 else f"{moment:%Y-%m-%dT%H:%M:%SZ}",
        }
        self.orders[self.last_id] = order
        return order

    def visit(self, number):
        return {
            "visit_id": number,
            "shop": self.random.choice(SHOPS),
            "page": self.random.choice(PAGES),
            "seconds": self.random.choice([None, *range(900)]),
            "seen": f"{self.moment():%Y-%m-%dT%H:%M:%SZ}",
        }

    def corrections(self):
        moment = f"{self.moment():%Y-%m-%dT%H:%M:%SZ}"
        amounts = [("amount", "0.01"), ("amount", None)]
        return [*amounts, ("status", "refunded"), ("merchant_id", 4_711), ("channel", "web"), ("paid_at", moment)]

    def change(self):
        """Late rows, refunds, corrections, and a merchant's day of which nothing remains."""
        changes = [self.add(self.random.choice(MERCHANTS)) for _ in range(60)]
        for order in self.random.sample(list(self.orders.values()), 60):
            column, value = self.random.choice(self.corrections())
            after = {**order, column: value}
            changes.append({"_op": "update", "_before": order, **after})
            self.orders[order["order_id"]] = after
        kept = [order for order in self.orders.values() if order["paid_at"]]
        gone = self.random.choice(kept)
        day = gone["merchant_id"], gone["paid_at"][:10]
        of_day = [order for order in kept if (order["merchant_id"], order["paid_at"][:10]) == day]
        return changes + [{"_op": "delete", **self.orders.pop(order["order_id"])} for order in of_day]


class Questions:
    """One text for both sides. `[a / b]` is a quotient, of which DuckDB gives the two parts."""

    def __init__(self, seed):
        self.random = Random(seed)

    def day(self):
        return FIRST_DAY + timedelta(days=self.random.randrange(DAYS))

    def span(self):
        """A condition on the time."""
        first = self.day()
        length = self.random.choice([1, 2, 7, 8, 9, 31, self.random.randint(10, 100), self.random.randint(100, DAYS)])
        last = first + timedelta(days=length)
        return self.random.choice(
            [
                f"window_start >= '{first:%Y-%m-%d}' and window_start < '{last:%Y-%m-%d}'",
                f"window_start between '{first:%Y-%m-%d}' and '{last:%Y-%m-%d} 12:00:00'",
                f"window_start = '{first:%Y-%m-%d}'",
                f"window_start >= '{first:%Y-%m-%d}'",
                f"window_start < '{last:%Y-%m-%d}'",
                "1 = 1",
            ]
        )

    def keys(self, column, values):
        one, *some = self.random.sample(values, self.random.randint(2, 9))
        return self.random.choice(
            [f" and {column} = {one}", f" and {column} in ({', '.join(map(str, some))})", f" and {column} <> {one}", ""]
        )

    def table(self):
        return self.random.choice(["sales_day", "sales_hour"])

    def sums(self):
        groups = self.random.choice(
            [
                ["merchant_id"],
                ["channel"],
                ["merchant_id", "channel"],
                ["date_trunc('month', window_start)"],
                ["date_trunc('month', window_start)", "channel"],
                ["date_trunc('day', window_start)"],
            ]
        )
        shown = ", ".join(f"{group} as start" if "window" in group else group for group in groups)
        having = self.random.choice(
            ["", f" having sum(gmv) > {self.random.randint(1, 90_000)}.5", " having count(*) > 3"]
        )
        order = ", ".join(f"{number + 1} nulls first" for number in range(len(groups)))
        text = (
            f"select {shown}, sum(orders) as orders, sum(gmv) as gmv, min(smallest) as least, max(largest) as most, "
            f"[sum(gmv) / sum(orders)] as mean, count(*) as n from {self.table()} where {self.span()}"
            f"{self.keys('merchant_id', MERCHANTS)} group by {', '.join(groups)}{having} order by {order}"
        )
        return text, "v" * len(groups) + "vvvvrv"

    def top(self):
        text = (
            f"select merchant_id, sum(gmv) as gmv, sum(orders) as orders from {self.table()} where {self.span()} "
            f"group by merchant_id order by gmv desc nulls last, merchant_id limit {self.random.randint(1, 12)}"
        )
        return text, "vvv"

    def total(self):
        channel = self.random.choice([" and channel = 'app'", " and channel is null", " and channel <> ''", ""])
        text = (
            f"select sum(orders) as orders, sum(priced) as priced, sum(gmv) as gmv, min(window_start) as start, "
            f"count(*) as n from {self.table()} where {self.span()}{self.keys('merchant_id', MERCHANTS)}{channel}"
        )
        return text, "vvvvv"

    def rows(self):
        value = self.random.choice(["gmv > 900.5", "gmv < 0", "gmv is null", "orders > 1", "smallest <> largest"])
        text = (
            f"select window_start as start, merchant_id, channel, orders, priced, gmv, smallest, largest "
            f"from {self.table()} where {self.span()}{self.keys('merchant_id', MERCHANTS)} and {value} "
            f"order by window_start desc, merchant_id, channel nulls first limit {self.random.randint(1, 300)}"
        )
        return text, "v" * 8

    def visits(self):
        shops = ["'" + shop.replace("'", "''") + "'" for shop in SHOPS]
        group = self.random.choice(["shop", "page", "date_trunc('month', window_start)"])
        shown = f"{group} as start" if "window" in group else group
        text = (
            f"select {shown}, sum(visits) as visits, sum(seconds) as seconds, max(longest) as longest from traffic_day "
            f"where {self.span()}{self.keys('shop', shops)} group by {group} order by 1 nulls first"
        )
        return text, "vvvv"

    def generate(self, count):
        made = {}
        while len(made) < count:
            kind = self.random.choice([self.sums, self.sums, self.sums, self.top, self.total, self.rows, self.visits])
            text, kinds = kind()
            theirs = re.sub(r"\[(.*?) / (.*?)\]", r"\1, \2", text)
            if " as start" in text:
                theirs = f"select * replace (timezone('UTC', start) as start) from ({theirs})"
            made[text] = Query(kind.__name__, re.sub(r"[\[\]]", "", text), theirs, kinds)
        return list(made.values())


class Server(Holdfast):
    """Waits for answers that have everything acknowledged before `since`."""

    def __init__(self, url):
        super().__init__(url)
        self.since = 0
        self.needs_cold = False
        self.served_by = Counter()

    def send(self, method, path, body, kind):
        self.connection.request(method, path, body.encode(), {"Content-Type": kind})
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status != 200:
            raise SystemExit(f"{method} {path}: {response.status} {text}")

    def load(self, table, rows):
        for first in range(0, len(rows), 10_000):
            lines = "".join(json.dumps(row) + "\n" for row in rows[first : first + 10_000])
            self.send("POST", f"/api/v1/ingest/{table}", lines, "application/x-ndjson")
        self.since = time.time()

    def hold(self, mode, *tiers):
        for tier in tiers:
            self.send("PUT", f"/api/v1/tiers/{tier}", json.dumps({"mode": mode, "for_ms": 600_000}), "application/json")

    def ask(self, sql):
        until = time.monotonic() + SETTLE_SECONDS
        while True:
            try:
                answer = super().ask(sql)
                if datetime.fromisoformat(answer[2]["as_of"]).timestamp() < self.since:
                    raise Difference(f"the answer has not all rows: {answer[2]}")
                # While a write to cold ends, the partition's owner answers in its place.
                if self.needs_cold and "cold" not in answer[2]["served_by"]:
                    raise Difference(f"cold does not answer: {answer[2]}")
                self.served_by[", ".join(answer[2]["served_by"])] += 1
                return answer
            except Difference as difference:
                trouble = difference
            if time.monotonic() > until:
                raise trouble
            time.sleep(0.02)

    def wait(self, what, is_so):
        until = time.monotonic() + SETTLE_SECONDS
        while not is_so(quality := self.ask("select sum(orders) from sales_day")[2]):
            if time.monotonic() > until:
                raise SystemExit(f"not within {SETTLE_SECONDS} s: {what}; {quality}")
            time.sleep(0.02)
        self.served_by.clear()


def engine():
    database = duckdb.connect(config={"threads": 1})
    database.execute(f"set timezone = 'Europe/Berlin'; create table orders ({ORDERS}); create table visits ({VISITS})")
    return database


def change(database, table, columns, changed):
    """Takes over rows by their ids (`None`: there is none any more)."""
    key, *_ = names = [column.split()[0] for column in columns.split(", ")]
    shape = json.dumps([dict.fromkeys(names, "VARCHAR")])
    rows = json.dumps([row for row in changed.values() if row])
    database.execute(f"delete from {table} where {key} in (select unnest(?))", [list(changed)])
    database.execute(f"insert into {table} select unnest(from_json(?, ?), recursive := true)", [rows, shape])


def recompute(database):
    for name, text in RESULTS.items():
        database.execute(f"create or replace table {name} as select {text}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--queries", type=int, default=200)
    parser.add_argument("--seed", type=int, default=400)
    arguments = parser.parse_args()
    began = time.monotonic()
    rows, database, server = Rows(arguments.seed), engine(), Server(arguments.server)
    questions = Questions(arguments.seed).generate(arguments.queries)
    change(database, "orders", ORDERS, rows.orders)
    change(database, "visits", VISITS, rows.visits)
    server.load("orders", list(rows.orders.values()))
    server.load("visits", list(rows.visits.values()))
    server.hold("degraded", "hot", "cache")
    server.wait("cold answers", lambda quality: quality["served_by"] == ["cold"])
    print(f"loaded after {time.monotonic() - began:.1f} s")

    failed = 0

    def run(these):
        nonlocal failed
        values = 0
        for query in these:
            try:
                values += compare(query, server, database, False)
            except Difference as difference:
                failed += 1
                if failed <= 10:
                    print(f"DIFFERENT ({query.name}): {difference}")
                    print(f"  holdfast: {query.holdfast}\n  DuckDB:   {query.oracle}")
        return values

    values = 0
    server.needs_cold = True
    for number in range(ROUNDS):
        changes = rows.change()
        change(database, "orders", ORDERS, {row["order_id"]: rows.orders.get(row["order_id"]) for row in changes})
        recompute(database)
        server.load("orders", changes)
        values += run(questions[number::ROUNDS])
    server.needs_cold = False
    print(f"{len(questions)} answers without hot and cache, {values} values, served by {dict(server.served_by)}")
    server.hold("auto", "hot", "cache")
    server.wait("all tiers are in use", lambda quality: set(quality["modes"].values()) == {"normal"})
    values = run(questions)
    print(f"{len(questions)} answers with all tiers, {values} values, served by {dict(server.served_by)}")
    print(f"seed {arguments.seed}, {time.monotonic() - began:.1f} s, {failed} different")
    if failed:
        sys.exit(1)


if __name__ == "__main__":
    main()
