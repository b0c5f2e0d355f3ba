"""Compares each kind of tile, `measure(…)` and explanations with Python's arithmetic over a generated marketplace.

It has three currencies, refunds, rates that lack weekends and a whole month, and a zone whose clocks change.
The currencies are first converted and then, after a live change of the definitions, shown apart.
"""

import argparse
import json
import random
import tempfile
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from fractions import Fraction
from pathlib import Path
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

from tests.checks.ddl.wire import Connection
from tests.checks.harness import CSV, FailureError, Json, Server, document

ZONE = ZoneInfo("Europe/Berlin")
CONFIG = """
[cluster]
partitions = 4
timezone = "Europe/Berlin"
[[table]]
name = "sales"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "int", product = "int", currency = "text", price = "decimal(12,2)",
            at = "timestamp" }
[[table]]
name = "refunds"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "int", product = "int", currency = "text", price = "decimal(12,2)",
            at = "timestamp" }
[[table]]
name = "products"
key = ["id"]
columns = { id = "int", name = "text" }
[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }
[[metric]]
name = "sold"
table = "sales"
group_by = ["product", "currency"]
select = ["count(*) as n", "sum(price) as price", "avg(price) as mean", "max(price) as top",
          "count(distinct buyer) as buyers"]
windows = ["hour", "day"]
[[metric]]
name = "monthly"
table = "sales"
select = ["count(*) as n"]
windows = ["month"]
[measure]
net = { value = "sold.price - refunded", label = { en = "Net", zh = "净额" } }
refunded = { from = "refunds", value = "sum(price)" }
each = { value = "net / sold.buyers" }
share = { value = "refunded / sold.price" }
third = { from = "sales", value = "count(*) filter (where product = 3)" }
[dimension]
product = { names = "products.name" }
[[dashboard]]
name = "all"
why = ["currency"]
tiles = [
    { figures = ["net", "each", "share", "sold.mean", "sold.top", "sold.buyers"] },
    { series = "net" }, { series = "sold.buyers" }, { series = "sold.mean" },
    { ranking = "net", by = "product", limit = 3 }, { breakdown = "sold.buyers", by = "product" },
    { funnel = ["sold.n", "third"] }, { cohorts = "sold.buyers" },
    { rows = "sales", columns = ["at", "product", "price"], limit = 2 },
]
[money]
currency = "EUR"
"""
RATES = 'rates = "rates"\n'
PAST = [("2024-03-31", "2024-03-31"), ("2024-03-27", "2024-04-02"), ("2024-02-01", "2024-04-30")]
PAST += [("2024-05-20", "2024-06-20"), ("2024-01-01", "2024-10-31"), ("2020-01-01", "2020-01-03")]


@dataclass
class Row:
    seller: int
    buyer: int
    product: int
    currency: str
    price: Fraction
    at: datetime
    is_refund: bool


class NoRateError(Exception):
    """The measure is unknown."""


class Shop:
    def __init__(self, dice: random.Random) -> None:
        now, first = datetime.now(UTC), datetime(2024, 1, 1, tzinfo=UTC)
        self.converts, self.rows = True, list[Row]()
        for number in range(2500):
            start, days = [(first, 300), (first + timedelta(86), 8), (now - timedelta(15), 15)][number % 3]
            at = (start + timedelta(days * dice.random())).replace(microsecond=0).astimezone(ZONE)
            seller = 8 if number % 400 == 0 else dice.choice([7, 7, 9])
            price, currency = Fraction(dice.randrange(1, 99999), 100), dice.choice(["EUR", "USD", "JPY"])
            self.rows.append(Row(seller, dice.randrange(90), dice.randrange(6), currency, price, at, number % 7 == 0))
        needed = {row.at.date() - timedelta(back) for row in self.rows for back in range(3)}
        listed = sorted(day for day in needed if day.weekday() < 5 and (day.year, day.month) != (2024, 6))
        self.rates = {(of, day): Fraction(dice.randrange(1, 10**6), 10**6) for day in listed for of in ("USD", "JPY")}

    def send(self, holdfast: Server) -> None:
        def lines(*, refunds: bool) -> Iterable[str]:
            for number, it in enumerate(self.rows):
                if it.is_refund == refunds:
                    yield f"{number},{it.seller},{it.buyer},{it.product},{it.currency},{float(it.price)},{it.at}"

        columns = "id,seller,buyer,product,currency,price,at"
        rates = [f"{of},{day},{float(rate):.6f}" for (of, day), rate in self.rates.items()]
        tables = {"sales": [columns, *lines(refunds=False)], "refunds": [columns, *lines(refunds=True)]}
        tables["sales"].append("9999,7,99,3,EUR,1.00,")
        tables |= {"rates": ["currency,day,rate", *rates], "products": ["id,name", *(f"{n},<{n}>" for n in range(5))]}
        for name, rows in tables.items():
            holdfast.request("POST", f"/api/v1/ingest/{name}?wait=30s", "\n".join(rows), CSV)

    def amount(self, row: Row) -> Fraction:
        if not self.converts or row.currency == "EUR":
            return row.price
        for back in range(8):
            if rate := self.rates.get((row.currency, row.at.date() - timedelta(back))):
                return row.price * rate
        raise NoRateError

    def measure(self, name: str, rows: list[Row]) -> Fraction | None:
        sales = [row for row in rows if not row.is_refund]
        buyers = Fraction(len({row.buyer for row in sales}))

        def total(*, refunds: bool) -> Fraction:
            return sum((self.amount(row) for row in rows if row.is_refund == refunds), Fraction())

        formulas: dict[str, Callable[[], Fraction]] = {
            "net": lambda: total(refunds=False) - total(refunds=True),
            "each": lambda: (total(refunds=False) - total(refunds=True)) / buyers,
            "share": lambda: total(refunds=True) / total(refunds=False),
            "sold.mean": lambda: total(refunds=False) / len(sales),
            "sold.top": lambda: max(map(self.amount, sales)),
            "sold.buyers": lambda: buyers,
            "sold.n": lambda: Fraction(len(sales)),
            "third": lambda: Fraction(sum(row.product == 3 for row in sales)),
        }
        try:
            return formulas[name]()
        except (NoRateError, ZeroDivisionError, ValueError):
            return None


def same(what: object, got: object, expected: object) -> None:
    if got != expected:
        raise FailureError(f"{what}: {got} in place of {expected}")


def near(what: object, got: object, expected: Fraction | None, within: Fraction = Fraction(1, 10**6)) -> None:
    """Only quotients are rounded."""
    is_near = got is not None and expected is not None and abs(Fraction(str(got)) - expected) <= within
    if not is_near:
        same(what, got, None if expected is None else float(expected))


def midnight(day: str, later: int = 0) -> datetime:
    return datetime.combine(date.fromisoformat(day) + timedelta(later), time(), ZONE)


def between(rows: list[Row], start: datetime, end: datetime) -> list[Row]:
    return [row for row in rows if start.timestamp() <= row.at.timestamp() < end.timestamp()]


class Comparison:
    """Of one answer for one seller."""

    def __init__(self, shop: Shop, seller: int, answer: Json) -> None:
        self.shop, self.answer, earlier = shop, answer, answer["previous"]
        self.all = [row for row in shop.rows if row.seller == seller]
        self.now = between(self.all, midnight(answer["from"]), midnight(answer["to"], 1))
        self.uncut = between(self.all, midnight(earlier["from"]), midnight(earlier["to"], 1))

        def until(end: str | None, rows: list[Row]) -> list[Row]:
            return [row for row in rows if not end or row.at.strftime("%Y-%m-%dT%H:%M") < end]

        self.before, self.compared = until(earlier["until"], self.uncut), until(answer["until"], self.now)
        same("the hours of the cuts", (earlier["until"] or "")[10:], (answer["until"] or "")[10:])

    def of(self, shown: Json, rows: list[Row]) -> list[Row]:
        return [row for row in rows if self.shop.converts or shown["currency"] in (None, row.currency)]

    def figure(self, tile: Json) -> None:
        for shown in tile["sets"]:
            for key, rows in ("value", self.now), ("compared", self.compared), ("previous", self.before):
                near(key, shown[key], self.shop.measure(tile["measure"], self.of(shown, rows)))
        if not self.shop.converts and tile["measure"] == "net" and self.now:
            same("currencies", {it["currency"] for it in tile["sets"]}, {it.currency for it in self.now + self.before})
        if tile["measure"] == "net":
            is_known = all(self.shop.measure("net", rows) is not None for rows in (self.now, self.before))
            same("doubts", {it["kind"] for it in tile["quality"]["doubts"]}, set() if is_known else {"no_rate"})

    def series(self, tile: Json) -> None:
        for shown in tile["sets"]:
            for times, key, rows in ("times", "values", self.now), ("previous_times", "previous", self.uncut):
                windows: dict[str, list[Row]] = {start: [] for start in tile[times]}
                for row in self.of(shown, rows):
                    windows[max(it for it in windows if it <= row.at.strftime("%Y-%m-%dT%H:%M"))].append(row)
                # An hour that comes twice has one name.
                for start, value in zip(tile[times], shown[key], strict=True):
                    if start <= datetime.now(ZONE).strftime("%Y-%m-%dT%H:%M") and tile[times].count(start) == 1:
                        begun = value is not None or windows[start] or start < self.answer["today"]
                        near(start, value, self.shop.measure(tile["measure"], windows[start]) if begun else None)
        if self.answer["grain"] == "week":
            same("weekdays", {date.fromisoformat(day).isoweekday() for day in tile["times"][1:]} - {7}, set())

    def ranking(self, tile: Json) -> None:
        for shown in tile["sets"]:
            rows, name = self.of(shown, self.now), tile["measure"]
            each = {n: self.shop.measure(name, [row for row in rows if row.product == n]) for n in range(6)}
            ranked = sorted((n for n in each if each[n] != 0), key=lambda n: (each[n] is None, -(each[n] or 0), n))
            listed = ranked[: 3 if tile["kind"] == "ranking" else 10]
            names = [(str(n), f"<{n}>" if n < 5 else None) for n in listed]
            same("groups", [(group["value"], group["label"]) for group in shown["groups"]], names)
            for group, product in zip(shown["groups"], listed, strict=True):
                earlier = [row for row in self.of(shown, self.before) if row.product == product]
                near(group, group["amount"], each[product], Fraction())
                near(group, group["previous"], self.shop.measure(name, earlier), Fraction())
            others = [row for row in rows if row.product not in listed]
            same("more", shown["more"], len(ranked) - len(listed))
            near("rest", shown["rest"], self.shop.measure(name, others) if name == "net" else None, Fraction())

    def funnel(self, tile: Json) -> None:
        for step in tile["steps"]:
            near(step, step["value"], self.shop.measure(step["measure"], self.now))

    def cohorts(self, tile: Json) -> None:
        months: dict[int, set[int]] = {}
        end = midnight(self.answer["to"], 1)
        for row in self.all:
            if not row.is_refund and row.at < end:
                months.setdefault(row.buyer, set()).add(row.at.year * 12 + row.at.month - 1)
        last, expected = int(self.answer["to"][:4]) * 12 + int(self.answer["to"][5:7]) - 1, list[Json]()
        for first in range(last - 11, last + 1):
            size, *later = [
                str(sum(min(own) == first and month in own for own in months.values()))
                for month in range(first, last + 1)
            ]
            if expected or size != "0":
                expected.append({"month": f"{first // 12}-{first % 12 + 1:02}", "size": size, "returned": later})
        same("cohorts", tile["cohorts"], expected)

    def rows(self, tile: Json) -> None:
        latest = sorted((row for row in self.now if not row.is_refund), key=lambda row: row.at.timestamp())[::-1]
        shown = [(row["cells"][1].strip("<>"), Fraction(row["cells"][2]), row["currency"]) for row in tile["rows"]]
        same("rows", shown, [(str(row.product), row.price, row.currency) for row in latest[:2]])
        same("more", tile["more"], len(latest) > 2)

    def check(self) -> None:
        for tile in self.answer["tiles"]:
            try:
                same("problem", tile.get("problem"), None)
                getattr(self, {"breakdown": "ranking"}.get(tile["kind"], tile["kind"]))(tile)
            except FailureError as error:
                span = [self.answer[key] for key in ("from", "to", "grain")]
                raise FailureError(f"{tile['kind']} of {tile.get('measure')} for {span}: {error}") from None

    def check_explanation(self, holdfast: Server, parameters: Json, name: str) -> None:
        currency = {"currency": "EUR" if self.shop.converts else "USD"} if name != "sold.buyers" else {}
        query = urlencode({"dashboard": "all", "measure": name, **parameters, **currency})
        status, content = holdfast.exchange("GET", f"/api/v1/why?{query}")
        found, shown = document(content), {"currency": currency.get("currency")}
        # An hour may have ended since the dashboard was asked for.
        own = Comparison(self.shop, parameters["key"], found) if status == 200 else self
        ends = [self.shop.measure(name, self.of(shown, rows)) for rows in (own.before, own.compared)]
        is_absent = self.before + self.now and not self.of(shown, self.before + self.now)
        same((query, found), status, 400 if is_absent else 422 if None in ends else 200)
        if status == 200:
            digits = found["measure"]["digits"] + (2 if name == "share" else 0)
            for key, expected in zip(("before", "after"), ends, strict=True):
                near((query, key), found[key], expected, Fraction(501, 1000 * 10**digits))
            parts = sum(Fraction(part["change"]) for part in [*found["causes"], found["rest"]])
            same(query, parts, Fraction(found["after"]) - Fraction(found["before"]))


def check_sql(holdfast: Server, shop: Shop) -> None:
    rows = between([row for row in shop.rows if row.seller == 7], midnight("2024-03-01"), midnight("2024-07-01"))
    where = "from measures_day where seller = 7 and window_start >= '2024-03-01' and window_start < '2024-07-01'"
    mysql = Connection(holdfast.mysql_port)
    for name in "net", "each", "sold.mean", "sold.buyers":
        sql = f"select month(window_start), currency, measure({name}) {where} group by 1, 2"
        found = holdfast.exact(sql, 0.1)
        same(sql, len(found), 12)
        for month, currency, value in found:
            own = [row for row in rows if (row.at.month, row.currency) == (month, currency)]
            near(sql, value, shop.measure(name, own))
        tool = f"select sum(`measures_day`.`{name}`) {where} and currency = 'EUR'"
        near(tool, mysql.texts(tool)[0][0], shop.measure(name, [row for row in rows if row.currency == "EUR"]))
    unknown = holdfast.query(f"select measure(net) {where}")
    same(unknown, (unknown["rows"], len(unknown["quality"]["notes"])), ([[None]], 1))
    hidden = holdfast.query(f"select sum(net) from (select month(window_start), measure(net) {where} group by 1) t")
    same(hidden, any("null" in note for note in hidden["quality"]["notes"]), True)
    timed = [row for row in shop.rows if row.seller == 7]
    ever = "select measure(third), measure(net), measure(monthly.n) from measures_month where seller = 7"
    [[third, net, count]] = holdfast.exact(ever, 0.1)
    near("without the row that has no time", third, shop.measure("third", timed))
    same("beside a metric without currencies", (net, Fraction(count)), (None, shop.measure("sold.n", timed)))
    best = holdfast.exact(f"select max(third) {where}", 0.1)[0][0]
    days = [row.at.date() for row in rows if row.product == 3 and not row.is_refund]
    same("the best day", best, max(map(days.count, days)))
    described = {name for name, _, _ in holdfast.query("describe measures_day")["rows"]}
    listed = {row[0] for row in mysql.texts("show columns from measures_day")}
    catalog = {it["name"] for it in json.loads(holdfast.request("GET", "/api/v1/metrics-catalog"))["measures"]}
    same("measures", (listed, {"net", "each", "share"} - (described & catalog)), (described, set()))
    same("a preview", len(mysql.texts("select * from measures_day limit 3")), 3)


def check(holdfast: Server, shop: Shop) -> None:
    spans: list[Json] = [{"from": first, "to": last} for first, last in PAST] + [{"span": "today"}, {"span": "7d"}]
    for number, span in enumerate(spans):
        for seller in (7, 8) if number % 2 == 0 else (7,):
            parameters: Json = span | {"key": seller}
            weeks = {"grain": "week", "week_start": 7} if number == 2 else {}
            answer = json.loads(holdfast.request("GET", f"/api/v1/dashboards/all?{urlencode(parameters | weeks)}"))
            comparison = Comparison(shop, seller, answer)
            comparison.check()
            comparison.check_explanation(holdfast, parameters, ["net", "each", "share", "sold.buyers"][number % 4])
    check_sql(holdfast, shop)
    monthly = json.loads(holdfast.request("GET", "/api/v1/dashboards/monthly?from=2024-02-10&to=2024-03-05&key=7"))
    same("whole months", [monthly["from"], monthly["previous"]["from"]], ["2024-02-01", "2023-12-01"])
    near("months", monthly["tiles"][0]["sets"][0]["value"], shop.measure("sold.n", Comparison(shop, 7, monthly).now))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    shop = Shop(random.Random(arguments.seed))
    with tempfile.TemporaryDirectory() as folder, Server(arguments.binary, Path(folder), CONFIG + RATES) as holdfast:
        holdfast.start()
        shop.send(holdfast)
        check(holdfast, shop)
        holdfast.config.write_text(CONFIG)
        holdfast.command("definitions", "apply", "--config", holdfast.config)
        shop.converts = False
        check(holdfast, shop)
    print("all tiles, measures and explanations are equal, converted and apart")


if __name__ == "__main__":
    main()
