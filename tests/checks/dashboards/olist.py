"""Gives Olist's sellers an embedded dashboard, and compares every figure on it with SQL on MariaDB. Needs chromium.

The configuration is what `holdfast init` writes, and at most 40 lines of olist.toml. For each seller and span it
compares the drawn page, the route's answer with all its digits, and the causes of changes. Then it cancels orders,
refunds items and corrects rates, sees an open page follow, and compares all again. Exits with 1 on any difference.
"""

import argparse
import os
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from urllib.parse import urlencode

from tests.checks.dashboards import olist_page
from tests.checks.dashboards.embedding import Site
from tests.checks.dashboards.olist_page import FIGURES, FUNNEL, rounded
from tests.checks.dashboards.olist_shop import SOLD, load
from tests.checks.dashboards.olist_truth import DAY, MONEY, RATIOS, Number, Span, Truth
from tests.checks.dashboards.screenshots import Browser
from tests.checks.harness import FailureError, Json, Server, document, kill
from tests.checks.sources.database import Database

MOST_LINES, WIDEST = 40, 125
DASHBOARD = "overview"
# What the views of olist.toml read beyond init's own dashboard.
KEPT = "orders.customer_id,product_id,product_category_name,refunds.order_id,refunds.order_item_id,amount,refunded_at"
# Days, how long ago they end, and the grain that they get.
SPANS = [(1, 0, "hour"), (7, 0, "day"), (30, 0, "day"), (120, 45, "week"), (365, 0, "month")]
EXPLAINED = ["revenue", "net_revenue", "average_order", "repeat_buyers"]
# The page shows these, and is compared.
WORDS = {"title", "by", "quality"}
COUNTED = "order_status not in ('canceled', 'unavailable')"


def now() -> datetime:
    return datetime.now(UTC).replace(tzinfo=None)


def extend(written: str) -> tuple[str, list[str]]:
    """The whole configuration, and the lines that are ours."""
    lines, ours = written.splitlines(), []
    for paragraph in Path(__file__).with_name("olist.toml").read_text().split("\n\n"):
        own = [line for line in paragraph.splitlines() if not line.startswith("#")]
        ours += own
        if not (edit := re.match("# (In place of|After): (.*)", paragraph)):
            lines += own
            continue
        places = [place for place, line in enumerate(lines) if line.strip().startswith(edit[2])]
        if len(places) != 1:
            raise FailureError(f"init writes {len(places)} lines that begin with '{edit[2]}'; adapt olist.toml")
        lines[places[0] + (edit[1] == "After") : places[0] + 1] = own
    return "\n".join([*lines, ""]), ours


def configure(server: Server, database: Database, site: Site) -> None:
    url = f"mysql://root@127.0.0.1:{database.port}/shop"
    server.command("init", url, "--keep", KEPT, "--force", "--output", server.config)
    config, ours = extend(server.config.read_text())
    widest = max(map(len, ours))
    print(*ours, f"\n{len(ours)} lines beyond init's, of up to {widest} columns\n", sep="\n", flush=True)
    if len(ours) > MOST_LINES or widest > WIDEST:
        raise FailureError(f"at most {MOST_LINES} lines of {WIDEST} columns are allowed")
    server.config.write_text(config.replace("https://shop.example", site.origin))


def choose_sellers(database: Database, count: int) -> dict[str, str]:
    """With their numbers of orders: large, middling and tiny ones in turn. Recent sales fill the short spans."""
    orders, latest = "count(distinct order_id)", "max(order_purchase_timestamp) desc"
    sellers = f"select seller_id, {orders} from {SOLD} where {COUNTED} group by 1"
    kinds = [f"order by {orders} desc", f"having {orders} between 8 and 30 order by {latest}"]
    kinds.append(f"having {orders} <= 3 order by {latest}")
    turns = zip(*(database.sql(f"{sellers} {kind}, 1") for kind in kinds), strict=False)
    return dict([(seller, size) for turn in turns for seller, size in turn][:count])


def leaves(tree: object, path: str = "") -> Iterator[tuple[str, object]]:
    if not isinstance(tree, dict | list):
        yield path, tree
        return
    for name, branch in tree.items() if isinstance(tree, dict) else enumerate(tree):
        yield from leaves(branch, f"{path}/{name}")


def differences(found: object, wanted: object) -> list[str]:
    ours, theirs = dict(leaves(found)), dict(leaves(wanted))
    pairs = [(path, ours.get(path, "nothing"), theirs.get(path, "nothing")) for path in theirs | ours]
    return [f"{path} is {own!r}, not {true!r}" for path, own, true in pairs if own != true]


def text(value: Number | int) -> str | None:
    return None if value is None else f"{Decimal(value).normalize():f}"


def expected_tiles(truth: Truth, measure: str) -> list[Json]:
    """The series and the breakdown."""
    form = "%Y-%m-%dT%H:%M" if truth.span.grain == "hour" else "%Y-%m-%d"
    times, previous_times = ([start.strftime(form) for start in it] for it in truth.series[measure])
    values, previous = ([text(value) for value in it.values()] for it in truth.series[measure])
    series = [{"currency": "BRL", "values": values, "previous": previous}]
    groups = truth.groups[measure]
    listed = [
        {"value": value, "label": None, "amount": text(whole), "compared": text(after), "previous": text(before)}
        for value, whole, after, before in groups.listed
    ]
    sums = {"more": groups.more, "rest": text(groups.rest), "total": text(groups.total)}
    return [
        {"kind": "series", "measure": measure, "times": times, "previous_times": previous_times, "sets": series},
        {"kind": "breakdown", "measure": measure, "sets": [{"currency": "BRL", "groups": listed, **sums}]},
    ]


def expected_answer(truth: Truth) -> Json:
    """A quotient has twelve digits. All else is exact."""
    tiles: list[Json] = []
    for measure in FIGURES:
        values = {"value": truth.whole[measure], "compared": truth.after[measure], "previous": truth.before[measure]}
        texts = {name: text(rounded(it, 12) if it and measure in RATIOS else it) for name, it in values.items()}
        sets = [{"currency": "BRL" if measure in MONEY else None, **texts}]
        tiles.append({"kind": "figure", "measure": measure, "sets": sets})
        if measure in ("average_item", "repeat_buyers"):
            tiles += expected_tiles(truth, "revenue" if measure == "average_item" else "net_revenue")
    steps = [{"measure": it, "currency": None, "value": text(truth.whole[it])} for it in FUNNEL]
    tiles.append({"kind": "funnel", "steps": steps})
    cohorts = [
        {"month": f"{month:%Y-%m}", "size": str(size), "returned": list(map(str, returned))}
        for month, (size, *returned) in truth.cohorts.items()
    ]
    tiles.append({"kind": "cohorts", "measure": "buyers", "cohorts": cohorts})
    return expected_spans(truth.span) | {"grain": truth.span.grain, "tiles": tiles}


def expected_spans(span: Span) -> Json:
    def days(*, previous: bool) -> Json:
        start, end = span.whole(previous=previous)
        until = None if span.ago else f"{span.compared(previous=previous)[1]:%Y-%m-%dT%H:%M}"
        return {"from": str(start.date()), "to": str((end - DAY).date()), "until": until}

    return days(previous=False) | {"previous": days(previous=True)}


def why_faults(why: Json, truth: Truth, measure: str) -> list[str]:
    def told(values: list[dict[str, Number]]) -> list[str | None]:
        numbers = [it[measure] for it in values]
        return [None if it is None else str(rounded(it, why["measure"]["digits"]) + 0) for it in numbers]

    wanted = expected_spans(truth.span) | dict(zip(["before", "after"], told([truth.before, truth.after]), strict=True))
    faults = differences({name: why[name] for name in wanted}, wanted)
    parts, change = [*why["causes"], why["rest"]], Decimal(why["after"]) - Decimal(why["before"])
    if not sum(Decimal(part["change"]) for part in parts) == change == Decimal(why["change"]):
        faults.append("the parts do not add up")
    if measure in RATIOS and any(Decimal(it["mix"]) + Decimal(it["rate"]) != Decimal(it["change"]) for it in parts):
        faults.append("mix and rate do not add up")
    others = "true"
    # An order or a buyer in several groups counts in each in part, which plain SQL does not tell.
    for cause in [] if why["shared"] else why["causes"]:
        own = " and ".join(f"coalesce({it['name']}, '') = '{it['value'] or ''}'" for it in cause["groups"])
        totals = [truth.totals(truth.span.compared(previous=it), f"{own} and {others}") for it in (True, False)]
        faults += [f"{own}: {it}" for it in differences([cause["before"], cause["after"]], told(totals))]
        others += f" and not ({own})"
    return faults if why["quality"]["exact"] else [*faults, f"it is not exact: {why['quality']}"]


def exact_dashboard(site: Site, seller: str, span: Span, changed_at: datetime) -> Json:
    """The first one that claims to be exact, and to have all changes."""
    path = f"/api/v1/dashboards/{DASHBOARD}?{urlencode(span.parameters())}&week_start=7"
    answer: Json = {}

    def trouble() -> str | None:
        answer.update(document(site.server.request("GET", path, headers=site.headers(DASHBOARD, seller))))
        for tile in answer["tiles"]:
            as_of = tile["quality"]["as_of"]
            if not tile["quality"]["exact"] or not as_of or datetime.fromisoformat(as_of) < changed_at:
                return str(tile)[:500]
        return None

    site.server.wait("an exact dashboard", trouble, 0.5)
    return answer


class Comparison:
    def __init__(self, server: Server, database: Database, site: Site, browser: Browser) -> None:
        self.server, self.database, self.site, self.browser = server, database, site, browser
        self.changed_at = datetime.now(UTC)
        self.counts = Counter[str]()

    def answer(self, seller: str, span: Span) -> Json:
        return exact_dashboard(self.site, seller, span, self.changed_at)

    def of_route(self, truth: Truth) -> list[str]:
        answer, wanted = self.answer(truth.seller, truth.span), expected_answer(truth)
        found = {name: answer[name] for name in wanted}
        found["tiles"] = [{name: it[name] for name in it if name not in WORDS} for it in answer["tiles"]]
        self.count("values of the route", wanted["tiles"])
        return [f"route: {it}" for it in differences(found, wanted)]

    def of_page(self, truth: Truth) -> list[str]:
        wanted = olist_page.expected(truth)
        return [f"page: {it}" for it in differences(olist_page.read(self.browser), wanted)]

    def of_why(self, truth: Truth, measure: str) -> list[str]:
        path = f"/api/v1/why?{urlencode(truth.span.parameters() | {'dashboard': DASHBOARD, 'measure': measure})}"
        status, content = self.server.exchange("GET", path, headers=self.site.headers(DASHBOARD, truth.seller))
        why, ends = document(content), [truth.before[measure], truth.after[measure]]
        if status != 200 or None in ends:
            return [] if status == 422 and None in ends else [f"why {measure}: {status} {why}"]
        faults = why_faults(why, truth, measure)
        self.counts["explanations"] += 1
        if measure == "net_revenue" and ends[0] != ends[1]:
            steps = [olist_page.amount(Decimal(it["change"]), measure, "+") for it in [*why["causes"], why["rest"]]]
            before, after = (olist_page.amount(it, measure) for it in ends)
            drawn = olist_page.read_why(self.browser, measure)
            faults += [f"on the page: {it}" for it in differences(drawn, [before, *steps, after])]
        return [f"why {measure}: {fault}" for fault in faults]

    def count(self, what: str, tree: object) -> None:
        numbers = [it for _, it in leaves(tree) if re.fullmatch(r"(from )?-?(R\$)?[\d,.]+( so far)?", str(it))]
        self.counts[what] += len(numbers)
        self.counts[f"{what} that are not zero"] += sum(bool(re.search("[1-9]", str(it))) for it in numbers)

    def open(self, seller: str, span: str) -> None:
        self.browser.open(self.site.page(DASHBOARD, seller, span), 1280, "light")

    def of_span(self, seller: str, days: int, ago: int, grain: str) -> list[str]:
        truth = Truth(self.database, seller, span := Span(days, ago, grain, now()))
        faults = self.of_route(truth)
        olist_page.choose(self.browser, span)
        faults += self.of_page(truth)
        self.count("amounts and counts on the page", olist_page.expected(truth))
        for measure in EXPLAINED:
            faults += self.of_why(truth, measure)
        # Spans move with the hour.
        return self.of_span(seller, days, ago, grain) if faults and now().hour != span.now.hour else faults

    def of_all(self, sellers: dict[str, str]) -> int:
        """The number of differences."""
        wrong = 0
        for seller, orders in sellers.items():
            self.open(seller, "today")
            faults = [f"  {span[0]} days: {fault}" for span in SPANS for fault in self.of_span(seller, *span)]
            print(f"{seller}, {orders} orders: {len(faults)} differences", *faults[:20], sep="\n", flush=True)
            wrong += len(faults)
        return wrong

    def change(self, sellers: list[str]) -> None:
        """The first seller's page stays open, and has to follow each change."""
        latest = f"""from {SOLD} where seller_id = '{{0}}' and {COUNTED}
            order by order_purchase_timestamp desc, order_item_id limit 1"""
        cancel = "update orders set order_status = 'canceled' where order_id = (select * from (select order_id {}) o)"
        refund = "insert into refunds select null, order_id, order_item_id, ceil(price / 3), utc_timestamp() {}"
        changes = {
            "a cancellation": [cancel.format(latest).format(seller) for seller in sellers],
            "a refund": [refund.format(latest).format(seller) for seller in sellers],
            "a corrected rate": ["update rates set rate = rate * 1.07 where currency = 'USD' and dayofweek(day) = 6"],
        }

        def truth() -> Truth:
            return Truth(self.database, sellers[0], Span(365, 0, "month", now()))

        self.open(sellers[0], "365d")
        for name, statements in changes.items():
            before = olist_page.expected(truth())
            self.database.sql(*statements)
            self.changed_at = datetime.now(UTC)
            if olist_page.expected(truth()) == before:
                raise FailureError(f"{name} has no effect on the page; take another --seed")
            self.server.wait(f"the open page to show {name}", lambda: "; ".join(self.of_page(truth())[:5]) or None, 0.5)
            print(f"the open page follows {name}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--olist", type=Path, required=True, metavar="FOLDER", help="has schema.sql and TABLE.csv.gz")
    parser.add_argument("--sellers", type=int, default=20, help="[%(default)s]")
    parser.add_argument("--partitions", type=int, help="fewer start sooner [holdfast's default]")
    parser.add_argument("--seed", type=int, default=1, help="[%(default)s]")
    options = parser.parse_args()
    if not (options.olist / "schema.sql").is_file() or options.sellers < 1:
        parser.error("--olist names a folder with schema.sql, and --sellers is at least 1")
    if options.partitions:
        os.environ["HOLDFAST_CLUSTER__PARTITIONS"] = str(options.partitions)
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        Database("mariadb", Path(folder, "database")) as database,
        Server(options.binary, Path(folder, "holdfast"), patience=180) as server,
    ):
        load(database, options.olist, options.seed)
        sellers, site = choose_sellers(database, options.sellers), Site(server)
        configure(server, database, site)
        server.start()
        browser = Browser(Path(folder, "profile"))
        try:
            comparison = Comparison(server, database, site, browser)
            comparison.answer(next(iter(sellers)), Span(*SPANS[-1], now()))
            wrong = comparison.of_all(sellers)
            comparison.change(list(sellers))
            wrong += comparison.of_all(sellers)
        finally:
            kill(browser.process)
    print(f"\n{len(sellers)} sellers and {len(SPANS)} spans, before and after the changes: {wrong} differences in")
    print(*(f"  {count:,} {what}" for what, count in comparison.counts.items()), sep="\n")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
