"""Checks dashboards against a computation of its own, for sellers' zones, spans of the calendar and each comparison.

python3 -m tests.checks.dashboards.calendars target/release/holdfast
"""

import random
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

from tests.checks.dashboards.doubts import expect, send
from tests.checks.harness import Json, Server, document

ZONES = {1: "Pacific/Auckland", 2: "America/Chicago", 3: "Asia/Kolkata"}
SPANS = ["today", "7d", "this_week", "last_month", "this_quarter", "last_year"]
CONFIG = """
[cluster]
partitions = 2
timezone = "Europe/Berlin"

# A year has more buyers.
[query]
rows_limit = 200

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", zone = "text", buyer = "int", amount = "int", at = "timestamp" }

[[metric]]
name = "own"
table = "orders"
zone_by = "zone"
select = ["sum(amount) as amount"]
windows = ["hour", "day"]

[[metric]]
name = "clusters"
table = "orders"
select = ["sum(amount) as amount"]
windows = ["day"]

[measure]
of_rows = { from = "orders", value = "sum(amount)" }
buyers = { from = "orders", value = "count(distinct buyer)" }
nothing = { value = "own.amount - of_rows" }

[[dashboard]]
name = "seller"
tiles = [
    { figures = ["own.amount", "of_rows", "buyers", "nothing"] },
    { series = "of_rows" },
    { ranking = "of_rows", by = "buyer", limit = 3 },
    { rows = "orders", columns = ["id"], limit = 1 },
]

[[dashboard]]
name = "mixed"
tiles = [{ figures = ["own.amount", "clusters.amount", "nothing"] }]
"""


@dataclass(frozen=True)
class Order:
    number: int
    seller: int
    buyer: int
    amount: int
    at: datetime

    def local(self) -> str:
        return self.at.astimezone(ZoneInfo(ZONES[self.seller])).strftime("%Y-%m-%dT%H:%M")


def make_orders() -> list[Order]:
    chance = random.Random(1)
    now = datetime.now(UTC).replace(microsecond=0)
    ages = [timedelta(hours=hours) for hours in [*range(1, 60), *range(60, 3 * 366 * 24, 23)]]
    return [
        Order(number, seller, chance.randrange(400), chance.randrange(1, 90), now - age)
        for number, (seller, age) in enumerate(product(ZONES, ages))
    ]


def within(orders: list[Order], span: Json, *, is_cut: bool) -> list[Order]:
    end = span["until"] if is_cut and span["until"] else f"{span['to']}T24"
    return [order for order in orders if span["from"] <= order.local() < end]


def check_board(what: str, board: Json, orders: list[Order]) -> None:
    expect(f"{what}: doubts", [doubt for tile in board["tiles"] for doubt in tile["quality"]["doubts"]], [])
    own, of_rows, buyers, nothing, series, ranking, latest = board["tiles"]
    whole = within(orders, board, is_cut=False)
    compared = within(orders, board, is_cut=True)
    previous = within(orders, board["previous"], is_cut=True)
    for key, rows in [("value", whole), ("compared", compared), ("previous", previous)]:
        total = sum(order.amount for order in rows)
        found = [int(tile["sets"][0][key]) for tile in (own, of_rows, buyers, nothing)]
        expect(f"{what}: {key}", found, [total, total, len({order.buyer for order in rows}), 0])
    for start, end, value in zip(
        series["times"], [*series["times"][1:], "9"], series["sets"][0]["values"], strict=True
    ):
        expect(f"{what}: {start}", int(value or 0), sum(it.amount for it in whole if start <= it.local() < end))
    spent: Counter[str] = Counter()
    for order in whole:
        spent[str(order.buyer)] += order.amount
    best = sorted(spent.items(), key=lambda group: (-group[1], group[0]))
    groups = ranking["sets"][0]
    expect(f"{what}: ranking", [(it["value"], int(it["amount"])) for it in groups["groups"]], best[:3])
    others = (groups["more"], int(groups["rest"]), int(groups["total"]))
    expect(f"{what}: other buyers", others, (len(best[3:]), sum(it[1] for it in best[3:]), spent.total()))
    last = sorted(whole, key=lambda order: order.at)[-1:]
    expect(f"{what}: the last order", [row["cells"] for row in latest["rows"]], [[str(it.number)] for it in last])


def board_of(server: Server, name: str, **parameters: object) -> Json:
    return document(server.request("GET", f"/api/v1/dashboards/{name}?{urlencode(parameters)}"))


def kinds(board: Json) -> list[list[str]]:
    return [[doubt["kind"] for doubt in tile["quality"]["doubts"]] for tile in board["tiles"]]


def main() -> None:
    orders = make_orders()
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        server.start()
        lines = [
            f"{it.number},{it.seller},{ZONES[it.seller]},{it.buyer},{it.amount},{it.at.isoformat()}" for it in orders
        ]
        send(server, "orders", "id,seller,zone,buyer,amount,at", *lines)
        for table in ["orders", "own_hour", "own_day"]:
            server.exact(f"select count(*) from {table}", 0.2)
        for turn, (span, compare) in enumerate(product(SPANS, ["previous", "weekdays", "year"])):
            # Each span meets each zone, and so does each comparison.
            seller = 1 + (turn + turn // 3) % 3
            board = board_of(server, "seller", key=seller, timezone=ZONES[seller], span=span, compare=compare)
            expect("the zone", board["timezone"], ZONES[seller])
            own = [order for order in orders if order.seller == seller]
            check_board(f"{span} against {compare} in {ZONES[seller]}", board, own)
        mixed = board_of(server, "mixed", key=1, timezone=ZONES[1])
        expect("a metric with the cluster's days", kinds(mixed), [[], [], []])
        expect("its figure by the seller's days", mixed["tiles"][1]["sets"], mixed["tiles"][0]["sets"])
        expect("no zone", kinds(board_of(server, "mixed", key=1)), [[], [], ["clocks"]])


if __name__ == "__main__":
    main()
