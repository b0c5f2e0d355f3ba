"""Measures how soon a seller sees an embedded dashboard of eight tiles. The goal is 300 ms. Needs chromium.

The time is the browser's: from the start of navigation to the end of the frame in which all tiles have exact values.
It includes the platform's page, the token, the scripts and the subscription. An order changes before each load,
so no cached answer serves it. The first load of each row is shown apart, since the node has not read that data yet.
Beside it is the time of the same answer by a plain request. Exits with 1 if a median misses the goal, or a load fails.
"""

import argparse
import itertools
import json
import os
import random
import statistics
import sys
import tempfile
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.checks.dashboards.embedding import Site
from tests.checks.dashboards.screenshots import TIMEOUT, Browser
from tests.checks.harness import CSV, FailureError, Server, cpu_seconds, document, kill, wait

GOAL_MS, TILES = 300, 8
DASHBOARDS = ["metrics", "maintained", "views"]
BATCH, PRODUCTS = 20_000, 200
RATES = {"USD": 5.4, "JPY": 0.035}
CONFIG = '''
[http]
cors_origins = ["ORIGIN"]
jwt = { secret = { file = "jwt.secret" } }
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "seller_id"
time = "sold_at"
[table.columns]
order_id = "int"
seller_id = "int"
sold_at = "timestamp"
currency = "text"
status = "text"
channel = "text"
buyer_id = "int"
total = "decimal(12,2)"
[[table]]
name = "items"
key = ["order_id", "line"]
partition_by = "seller_id"
time = "sold_at"
[table.columns]
order_id = "int"
seller_id = "int"
sold_at = "timestamp"
currency = "text"
line = "int"
product_id = "int"
price = "decimal(12,2)"
[[table]]
name = "products"
key = ["product_id"]
columns = { product_id = "int", name = "text", category = "text" }
[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }
[[metric]]
name = "sales"
table = "orders"
group_by = ["channel", "status", "currency"]
select = ["count(*) as orders", "sum(total) as total"]
windows = ["hour", "day"]
[[metric]]
name = "product_sales"
table = "items"
group_by = ["product_id", "currency"]
select = ["count(*) as items", "sum(price) as price"]
windows = ["hour", "day"]
[[view]]
name = "lines"
owner = "seller_id"
sql = """select o.seller_id, o.order_id, o.sold_at, i.currency, status, buyer_id, category, price, line
from orders o join items i on i.seller_id = o.seller_id and i.order_id = o.order_id
join products p on p.product_id = i.product_id"""
[[view]]
name = "kept_lines"
maintained = true
owner = "seller_id"
time = "sold_at"
sql = "select seller_id, sold_at, currency, status, category, price, line from lines"
[[metric]]
name = "kept"
table = "kept_lines"
group_by = ["category", "currency"]
select = [
  "sum(price) as price", "count(*) as items", "count(*) filter (where line = 0) as placed",
  "count(*) filter (where line = 0 and status <> 'paid') as shipped",
  "count(*) filter (where line = 0 and status = 'delivered') as delivered",
]
windows = ["hour", "day"]
[[view]]
name = "buyer_months"
maintained = true
owner = "seller_id"
time = "month"
sql = """select seller_id, month, min(month) over (partition by seller_id, buyer_id) as cohort
from (select distinct seller_id, buyer_id, date_trunc('month', sold_at) as month from orders) m"""
[[metric]]
name = "retention"
table = "buyer_months"
group_by = ["cohort"]
select = ["count(*) as buyers"]
windows = ["day"]
[money]
currency = "BRL"
rates = "rates"
[measure]
revenue = { value = "sales.total" }
orders = { value = "sales.orders" }
average_order = { value = "revenue / orders" }
items = { value = "product_sales.items" }
product_revenue = { value = "product_sales.price" }
line_revenue = { from = "lines", value = "sum(price)" }
placed = { from = "lines", value = "count(distinct order_id)" }
shipped = { from = "lines", value = "count(distinct order_id) filter (where status <> 'paid')" }
delivered = { from = "lines", value = "count(distinct order_id) filter (where status = 'delivered')" }
basket = { value = "line_revenue / placed" }
buyers = { from = "lines", value = "count(distinct buyer_id)" }
kept_basket = { value = "kept.price / kept.placed" }
[dimension]
product_id = { names = "products.name" }
[[dashboard]]
name = "metrics"
tiles = [
  { figures = ["revenue", "orders", "average_order", "items"] }, { series = "revenue" },
  { breakdown = "revenue", by = "channel" }, { breakdown = "orders", by = "status" },
  { ranking = "product_revenue", by = "product_id" },
]
[[dashboard]]
name = "views"
tiles = [
  { figures = ["line_revenue", "placed", "basket", "buyers"] }, { series = "line_revenue" },
  { breakdown = "line_revenue", by = "category" }, { funnel = ["placed", "shipped", "delivered"] },
  { cohorts = "buyers" },
]
[[dashboard]]
name = "maintained"
tiles = [
  { figures = ["kept.price", "kept.placed", "kept_basket", "kept.items"] }, { series = "kept.price" },
  { breakdown = "kept.price", by = "category" }, { funnel = ["kept.placed", "kept.shipped", "kept.delivered"] },
  { cohorts = "retention.buyers", by = "cohort" },
]
'''
# A task that is queued in an animation frame runs after that frame's layout and paint.
STOPWATCH = """<script>
window.drawn = customElements.whenDefined("holdfast-dashboard").then(() => new Promise((resolve) => {
    const root = document.querySelector("holdfast-dashboard").shadowRoot;
    const scripts = performance.now();
    const look = () => {
        if (!root.querySelector(".tiles[aria-busy=false], .notice.trouble")) return;
        observer.disconnect();
        const exact = root.querySelectorAll(".card .tick").length;
        const text = [...root.querySelectorAll(".notice, .card:not(:has(.tick))")].map((it) => it.textContent).join();
        requestAnimationFrame(() => setTimeout(() => resolve({ ms: performance.now(), scripts, exact, text })));
    };
    const observer = new MutationObserver(look);
    observer.observe(root, { subtree: true, childList: true, attributes: true });
    look();
}));
</script>"""


class Shop:
    def __init__(self, server: Server, site: Site, days: int) -> None:
        self.server, self.days, self.dice = server, days, random.Random(1)
        self.site, self.sold = site, Counter[int]()
        rights = ["--sub", "shop", "--all-keys", "--scope", "ingest", "--expires-in", "12h"]
        token = server.run("token", "--config", server.config, *rights).stdout.strip()
        self.headers = CSV | {"Authorization": f"Bearer {token}"}

    def send(self, table: str, lines: list[str], *, waits: bool = True) -> None:
        path = f"/api/v1/ingest/{table}{'?wait=30s' if waits else ''}"
        self.server.request("POST", path, "\n".join(lines), self.headers)

    def open(self) -> None:
        products = [f"{it},Product {it},Category {it % 15}" for it in range(PRODUCTS)]
        self.send("products", ["product_id,name,category", *products])
        days = [datetime.now(UTC).date() - timedelta(back) for back in range(self.days + 8)]
        rates = [
            f"{currency},{day},{rate * self.dice.uniform(0.95, 1.05):.6f}"
            for currency, rate in RATES.items()
            for day in days
            if day.weekday() < 5
        ]
        self.send("rates", ["currency,day,rate", *rates])

    def sell(self, seller: int, count: int, days: float) -> None:
        """Evenly over so many days, the oldest first. Orders have one to three items, and buyers come back."""
        dice, now = self.dice, datetime.now(UTC)
        for first in range(0, count, BATCH):
            orders = ["order_id,seller_id,sold_at,currency,status,channel,buyer_id,total"]
            items = ["order_id,seller_id,sold_at,currency,line,product_id,price"]
            for number in range(first, min(first + BATCH, count)):
                self.sold[seller] += 1
                sold_at = (now - timedelta(days * (1 - number / count))).isoformat()
                [currency], own = dice.choices(["BRL", *RATES], [6, 3, 1]), self.sold[seller]
                start = f"{seller * 10**9 + own},{seller},{sold_at},{currency}"
                prices = [dice.uniform(10, 200) / RATES.get(currency, 1) for _ in range(dice.choice([1, 1, 1, 2, 3]))]
                for line, price in enumerate(prices):
                    items.append(f"{start},{line},{int(PRODUCTS * dice.random() ** 3)},{price:.2f}")
                status = dice.choices(["paid", "shipped", "delivered"], [1, 2, 7])[0]
                buyer = own if dice.random() < 0.7 else dice.randint(1, own)
                orders.append(f"{start},{status},{dice.choice(['web', 'app'])},{buyer},{sum(prices):.2f}")
            # Cold takes old days only every few seconds, so a wait for each batch would take a quarter of an hour.
            is_last = first + BATCH >= count
            self.send("orders", orders, waits=is_last)
            self.send("items", items, waits=is_last)

    def amend(self, seller: int) -> None:
        """Replaces the seller's last order by one of now, so that the seller does not grow."""
        self.sold[seller] -= 1
        self.sell(seller, 1, 0)

    def ask(self, dashboard: str, seller: int, span: str) -> tuple[float, str | None]:
        """Milliseconds, and what is wrong with the answer."""
        headers, begun = self.site.headers(dashboard, str(seller)), time.monotonic()
        status, content = self.server.exchange("GET", f"/api/v1/dashboards/{dashboard}?span={span}", headers=headers)
        taken = 1000 * (time.monotonic() - begun)
        if status != 200:
            return taken, f"{status} {content[:300]!r}"
        faulty = [it for it in document(content)["tiles"] if not it["quality"]["exact"]]
        return taken, json.dumps([[it["kind"], it.get("problem", it["quality"])] for it in faulty]) if faulty else None


def settle(server: Server) -> None:
    """Until the load is written to all tiers, which would compete with the pages."""

    def trouble() -> str | None:
        before = cpu_seconds(server.pid)
        time.sleep(3)
        cores = (cpu_seconds(server.pid) - before) / 3
        return f"it uses {cores:.2f} cores" if cores > 0.25 else None

    server.wait("the server to be idle", trouble)


def load(browser: Browser, site: Site, url: str, *, has_cache: bool) -> tuple[float, float]:
    """As by a link on another page of the platform. Milliseconds until it is drawn, and until its scripts have run."""
    site.files["/"] = '<!doctype html><link rel="icon" href="data:,">'
    browser.call("Page.navigate", url=site.origin)
    if not has_cache:
        browser.call("Network.clearBrowserCache")
    time.sleep(0.3)
    browser.call("Page.navigate", url=url)
    wait("the page", lambda: None if browser.value("'drawn' in window") else "it has no stopwatch", TIMEOUT)
    drawn = browser.value("drawn")
    # An open subscription would compute the next answer beforehand.
    browser.call("Page.navigate", url=site.origin)
    if drawn["exact"] != TILES:
        raise FailureError(f"{drawn['exact']} of {TILES} tiles are exact: {drawn['text'][:300]}")
    return float(drawn["ms"]), float(drawn["scripts"])


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):,.0f} ({min(values):,.0f} to {max(values):,.0f})"


def measure(shop: Shop, browser: Browser, dashboard: str, seller: int, options: argparse.Namespace) -> tuple[str, bool]:
    """The cells of a row, and whether it meets the goal."""
    url = shop.site.page(dashboard, str(seller), options.span, STOPWATCH)
    loads, routes = [], []
    for _ in range(1 + options.loads):
        shop.amend(seller)
        loads.append(load(browser, shop.site, url, has_cache=not options.empty_cache))
        shop.amend(seller)
        time.sleep(0.3)
        taken, fault = shop.ask(dashboard, seller, options.span)
        if fault:
            raise FailureError(fault)
        routes.append(taken)
    pages, scripts = ([it[place] for it in loads] for place in (0, 1))
    cells = [f"{pages[0]:,.0f}", *(spread(it[1:]) for it in (pages, scripts, routes))]
    return " | ".join(cells), statistics.median(pages[1:]) <= GOAL_MS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--typical", type=int, default=2_000, help="the typical seller's orders [%(default)s]")
    parser.add_argument("--large", type=int, default=1_000_000, help="the large seller's orders [%(default)s]")
    parser.add_argument("--others", type=int, default=200, help="more typical sellers [%(default)s]")
    parser.add_argument("--days", type=int, default=365, help="the orders are spread over so many [%(default)s]")
    parser.add_argument("--span", default="30d", help="[%(default)s]")
    parser.add_argument("--loads", type=int, default=15, help="for each row, after the first [%(default)s]")
    parser.add_argument("--empty-cache", action="store_true", help="the browser fetches all scripts for each load")
    parser.add_argument("--partitions", type=int, help="[holdfast's default]")
    options = parser.parse_args()
    if min(options.typical, options.large, options.days, options.loads) < 1:
        parser.error("--typical, --large, --days and --loads are at least 1")
    if options.partitions:
        os.environ["HOLDFAST_CLUSTER__PARTITIONS"] = str(options.partitions)
    sizes, missed = {1: 3, 2: options.typical, 3: options.large}, 0
    temporary = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
    with temporary as folder, Server(options.binary, Path(folder), patience=300) as server:
        site = Site(server)
        server.config.write_text(CONFIG.replace("ORIGIN", site.origin))
        server.start()
        shop = Shop(server, site, options.days)
        shop.open()
        for seller, orders in (dict.fromkeys(range(4, 4 + options.others), options.typical) | sizes).items():
            shop.sell(seller, orders, min(options.days, 25) if seller == 1 else options.days)
        settle(server)
        browser = Browser(Path(folder, "profile"))
        try:
            browser.call(
                "Emulation.setDeviceMetricsOverride", width=1280, height=850, deviceScaleFactor=1, mobile=False
            )
            # A browser that has just started is slow at anything.
            shop.sell(0, 1, 0)
            server.wait("an exact dashboard", lambda: shop.ask("metrics", 0, options.span)[1])
            load(browser, site, site.page("metrics", "0", options.span, STOPWATCH), has_cache=True)
            print(f"{shop.sold.total():,} orders. Milliseconds: median (least to most) of {options.loads} loads.\n")
            print("| dashboard over | seller's orders | first load | drawn | scripts have run | route alone |")
            print("|---" * 6 + "|")
            for dashboard, seller in itertools.product(DASHBOARDS, sizes):
                try:
                    cells, is_met = measure(shop, browser, dashboard, seller, options)
                except FailureError as error:
                    cells, is_met = f"fails: {error}; {shop.ask(dashboard, seller, options.span)[1]} | | |", False
                print(f"| {dashboard} | {sizes[seller]:,} | {cells} |", flush=True)
                missed += not is_met
        finally:
            kill(browser.process)
    sys.exit(f"\n{missed} of {len(DASHBOARDS) * len(sizes)} rows miss the goal of {GOAL_MS} ms" if missed else None)


if __name__ == "__main__":
    main()
