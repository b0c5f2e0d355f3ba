"""Checks fifteen usual reports on one page of another site: in a real browser, each equals SQL on the source's rows.

python3 -m tests.checks.dashboards.reports target/release/holdfast

With `--axe FILE --out FOLDER` it also takes pictures, and checks each with axe-core, as screenshots.py does.
"""

import argparse
import csv
import itertools
import json
import sqlite3
import tempfile
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

from tests.checks.dashboards.doubts import expect
from tests.checks.dashboards.embedding import Site
from tests.checks.dashboards.olist_page import plain
from tests.checks.dashboards.reports_shop import PAGE, SELLER, TABLES, Truth, dollars, generate, written
from tests.checks.dashboards.screenshots import ROOT, WIDTHS, Browser, Gallery
from tests.checks.harness import CSV, FailureError, Server, kill, wait

CONFIG = Path(__file__).with_suffix(".toml").read_text()
MOST_LINES = 50
PATIENCE = 60
SETTLED = ".tiles[aria-busy=false]:not(:has(.stale))"
STYLE = """<style>:root { color-scheme: light dark; background: light-dark(#f3f5f7, #0d1319) }
body { margin: 1em }</style>"""

# Each card's amounts by its title. Charts are turned into their tables first.
READ = """(async (root) => {
    const all = (parent, selector) => [...parent.querySelectorAll(selector)];
    const texts = (parent, selector) => all(parent, selector).map((it) => it.textContent.replace(/ so far$/, ''));
    for (const it of all(root, '.series-tile button.square[aria-pressed=false]')) it.click();
    await new Promise(requestAnimationFrame);
    const counts = (row) => all(row, '.heat.known').map((it) => it.title.split(' ')[0]);
    const lines = (card) => [
        ...all(card, '.set').map(() => texts(card, '.value, .goal, .set:not(:has(.goal)) .when, .unfiltered')),
        ...all(card, '.groups li').map((it) => texts(it, '.name, bdi.number')),
        ...all(card, '.funnel li').map((it) => texts(it, '.name, .number')),
        ...all(card, '.listed tbody tr').map((it) => texts(it, 'td:not(.quiet)')),
        ...all(card, '.cohorts tbody tr').map((it) => [...texts(it, '.number'), ...counts(it)]),
        ...all(card, ':is(.table-tile, .rows-tile) tbody tr').map((it) => texts(it, 'th, td:not(.changes)')),
        ...all(card, '.tile .unfiltered').map((it) => [it.textContent]),
        ...card.querySelector('.tick') ? [] : [['not exact', card.textContent, card.querySelector('p[title]')?.title]],
    ];
    return Object.fromEntries(all(root, '.card').map((it) => [it.querySelector('h3').textContent, lines(it)]));
})"""


class Page:
    """What a seller sees and does."""

    def __init__(self, browser: Browser, downloads: Path) -> None:
        self.browser, self.downloads = browser, downloads
        browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(downloads))

    def texts(self, selector: str) -> Any:
        found = f"[...{ROOT}.querySelectorAll({json.dumps(selector)})]"
        return plain(self.browser.value(f"{found}.map((it) => it.textContent)"))

    def act(self, script: str) -> None:
        self.browser.value(f"(async () => {{ {script}; await new Promise(requestAnimationFrame); }})()")
        self.browser.until(SETTLED)

    def click(self, selector: str, text: str = "") -> None:
        self.browser.until(selector)
        found = f"[...{ROOT}.querySelectorAll({json.dumps(selector)})]"
        self.act(
            f"const it = {found}.find((it) => it.textContent.includes({json.dumps(text)})); it.focus(); it.click()"
        )

    def cards(self) -> Any:
        return plain(self.browser.value(f"{READ}({ROOT})"))

    def equals(self, what: str, truth: Truth) -> None:
        shown, wanted = self.cards(), truth.cards()
        wrong = [
            f"{it}:\n  {shown.get(it)}, not\n  {wanted.get(it)}"
            for it in shown | wanted
            if shown.get(it) != wanted.get(it)
        ]
        if wrong:
            raise FailureError("\n".join([f"{what}:", *wrong]))
        print(f"{what}: {len(wanted)} tiles equal SQL", flush=True)

    def download(self, selector: str) -> list[list[str]]:
        self.click(selector)
        wait("the file", lambda: None if any(self.downloads.glob("*.csv")) else "none", PATIENCE)
        file = next(self.downloads.glob("*.csv"))
        lines = file.read_text(encoding="utf-8-sig").splitlines()
        file.unlink()
        return list(csv.reader(lines))


def push(server: Server, database: sqlite3.Connection) -> None:
    signed = server.run("token", "--config", server.config, "--sub", "loader", "--scope", "admin", "--all-keys")
    headers = CSV | {"Authorization": f"Bearer {signed.stdout.strip()}"}
    for table, columns in TABLES.items():
        select = columns.replace("amount", "printf('%d.%02d', amount / 100, amount % 100)")
        rows = database.execute(f"select {select} from {table}")
        lines = [",".join("" if it is None else str(it) for it in row) for row in rows]
        server.request(
            "POST", f"/api/v1/ingest/{table}?wait=30s", "\n".join([columns.replace(" ", ""), *lines]), headers
        )


def check_tables(page: Page, truth: Truth) -> None:
    """Sorting, pages and the file hold for all products, not for those that are shown."""
    page.click(".table-tile .sort", "Units")
    page.click(".table-tile .next")
    by_units = truth.products("3 desc")
    expect("the second page by units", page.cards()["By product"], by_units[PAGE : 2 * PAGE])
    head, *rows = page.download(".table-tile .csv")
    places = [head.index(it) for it in ["Product sales", "Units"]]
    saved = [[row[head.index("Product")], *(Decimal(row[it]) for it in places)] for row in rows]
    wanted = [
        [f"'{name}" if name.startswith("=") else name, Decimal(sales.strip("$").replace(",", "")), Decimal(units)]
        for name, sales, units, _ in by_units
    ]
    expect("the file", saved, wanted)
    page.click(".table-tile .sort", "Product sales")


def check_rows(page: Page, truth: Truth) -> None:
    page.click(".ranking-tile li:has(.pick[title*=DE]) .open")
    page.browser.until(".behind[aria-busy=false]")
    for source, table in enumerate(["orders", "refunds"]):
        page.click(f".source:nth-child({source + 1})")
        page.browser.until(".behind[aria-busy=false]")
        wanted = sorted(dollars(it) for (it,) in truth.rows("amount", table, "and country = 'DE'"))
        expect(f"the {table} behind a group", sorted(it for it in page.texts(".behind td") if "$" in it), wanted)
    page.click(".rows-dialog .head .square")


def check_last_year(page: Page, truth: Truth) -> None:
    menu = f"{ROOT}.querySelector('.spans > select')"
    page.act(f"Object.assign({menu}, {{ value: 'year' }}).dispatchEvent(new Event('change'))")
    first = truth.first.replace(year=truth.first.year - 1)
    before = replace(truth, first=first, last=first + (truth.last - truth.first))
    change = written(100 * abs(truth.net() - before.net()), before.net(), int(truth.net() < 2 * before.net()))
    trend = page.texts(".figure .trend [aria-hidden]:not(svg), .figure .trend .quiet")[:2]
    expect("against last year", trend, [f"{change.removesuffix('.0')}%", f"from {dollars(before.net())}"])
    shown = [it.rpartition(": ")[2] for it in page.texts(".listed td.quiet")]
    expect("last year's days", shown, [dollars(day.net()) for day in before.days()])


def check(page: Page, url: str, truth: Truth) -> None:
    browser = page.browser
    browser.open(url, WIDTHS["laptop"], "light")
    page.equals("30 days", truth)
    page.click(".breakdown-tile .pick", "App")
    in_app = replace(truth, channel="app")
    page.equals("filtered by a click", in_app)
    expect("the chip", page.texts(".chip"), ["Channel: App"])
    expect("the site's address is its own", browser.value("location.href"), url)
    check_tables(page, in_app)
    check_rows(page, in_app)
    page.click(".chip")

    page.act(f"{ROOT}.host.setAttribute('address', '')")
    page.click(".breakdown-tile .pick", "Web")
    # No span begins on a leap day, which the year before lacks.
    first = (truth.today - timedelta(45)).replace(day=2)
    custom = replace(truth, first=first, last=first + timedelta(11), channel="web")
    page.click(".segments button", "Custom")
    fields = f"const form = {ROOT}.querySelector('.days'); form.from.value = '{first}'; form.to.value = '{custom.last}'"
    page.act(f"{fields}; form.requestSubmit()")
    page.equals("chosen days, filtered", custom)
    expect(
        "the address", browser.value("location.search"), f"?span=&from={first}&to={custom.last}&filter=channel%3Aweb"
    )
    check_last_year(page, custom)
    page.act("history.go(-3); await new Promise((done) => addEventListener('popstate', done))")
    page.equals("after Back", truth)


def take_pictures(page: Page, url: str, gallery: Gallery) -> None:
    for device, scheme, lang in itertools.product(WIDTHS, ["light", "dark"], ["en", "zh-CN"]):
        name = f"{device}-{scheme}-{lang}"
        page.browser.open(url, WIDTHS[device], scheme)
        page.act(f"{ROOT}.host.setAttribute('lang', '{lang}')")
        if (scheme == "light") == (lang == "en"):
            gallery.take(f"reports-{name}")
            continue
        page.click(".breakdown-tile .pick")
        page.click(".compare")
        gallery.take(f"filtered-{name}")
        page.click(".value .open")
        page.browser.until(".behind td")
        gallery.take(f"rows-{name}", is_whole=False)
    expect("faults", gallery.faults, [])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--axe", type=Path, help="the file axe.min.js")
    parser.add_argument("--out", type=Path, default=Path("target/screenshots"), help="the folder for the pictures")
    options = parser.parse_args()
    lines = len([line for line in CONFIG.partition("# The reports.")[2].splitlines() if line])
    temporary = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
    with temporary as folder, Server(options.binary, Path(folder)) as server:
        expect(f"{lines} lines are at most {MOST_LINES}", 0 < lines <= MOST_LINES, True)
        print(f"{lines} lines of configuration")
        site = Site(server, rights=["--scope", "query", "--scope", "rows"])
        # A day that ended during the check would move every span.
        server.until("a new day", lambda: f"{datetime.now(UTC):%H:%M}" != "23:59")
        now = datetime.now(UTC)
        server.config.write_text(CONFIG.replace("https://shop.example", site.origin) + "[cluster]\npartitions = 2\n")
        server.start()
        push(server, database := generate(now))
        url = site.page("reports", str(SELLER), "30d", STYLE)
        browser = Browser(Path(folder) / "profile")
        try:
            page = Page(browser, Path(folder) / "downloads")
            if options.axe:
                options.out.mkdir(parents=True, exist_ok=True)
                take_pictures(page, url, Gallery(server, browser, options.out, options.axe.read_text()))
            check(page, url, Truth(database, now.date(), now.date() - timedelta(29), now.date()))
        finally:
            kill(browser.process)


if __name__ == "__main__":
    main()
