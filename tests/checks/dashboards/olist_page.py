"""Reads the texts of the drawn dashboard, and writes those that it should have, in American English."""

import itertools
import json
import re
from collections.abc import Sequence
from datetime import datetime
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

from tests.checks.dashboards.olist_truth import MONEY, Groups, Number, Span, Truth
from tests.checks.dashboards.screenshots import ROOT, Browser

FIGURES = {
    "revenue": "Revenue",
    "items": "Items sold",
    "average_item": "Average item price",
    "net_revenue": "Net revenue",
    "orders": "Orders",
    "average_order": "Average order value",
    "repeat_buyers": "Repeat buyers",
}
FUNNEL = {"orders": "Orders", "shipped": "Shipped", "delivered": "Delivered"}
GROUPS = {"revenue": "Revenue by status", "net_revenue": "Net revenue by category"}

# Each card's lines by its title, without the words for screen readers. Charts are turned into their tables first.
READ = """(async (root) => {
    const all = (parent, selector) => [...parent.querySelectorAll(selector)];
    for (const it of all(root, '.series-tile button.square[aria-pressed=false]')) it.click();
    await new Promise(requestAnimationFrame);
    const seen = (node) => node.nodeType === Node.TEXT_NODE ? node.data
        : node.matches('.spoken') || !node.checkVisibility() ? '' : [...node.childNodes].map(seen).join('');
    const change = (it) => it ? (it.title.match(/^(Up|Down) /)?.[0] ?? '') + seen(it) : '';
    const trend = (parent) => change(parent.querySelector('.change'));
    const lines = (card) => [
        ...all(card, '.set').map((it) => [...all(it, '.value, .quiet').map(seen), trend(it)]),
        ...all(card, '.groups li').map((it) => [...all(it, '.name, .part, bdi.number').map(seen), trend(it)]),
        ...all(card, '.funnel li').map((it) => all(it, '.name, .quiet, .number').map(seen)),
        ...all(card, 'tbody tr').map((row) => all(row, 'th, td').map((it) => `${seen(it)} ${it.title}`)),
        ...card.querySelector('.tick') ? [] : [['not marked as exact', seen(card)]],
    ];
    const cards = all(root, '.card.figure, .card.tile');
    return Object.fromEntries(cards.map((it) => [seen(it.querySelector('h3')), lines(it)]));
})"""


def plain(texts: object) -> Any:
    """Without marks of direction, and with one kind of space."""
    text = re.sub("[\u2068\u2069]", "", json.dumps(texts, ensure_ascii=False))
    return json.loads(re.sub(r"\s+", " ", text).replace(' ",', '",').replace(' "]', '"]'))


def choose(browser: Browser, span: Span) -> None:
    chosen = json.dumps({"span": None, "from": None, "to": None} | span.parameters())
    browser.value(f"""(async (element) => {{
        for (const [name, value] of Object.entries({chosen})) {{
            value ? element.setAttribute(name, value) : element.removeAttribute(name);
        }}
        await new Promise(requestAnimationFrame);
    }})({ROOT}.host)""")
    browser.until(".tiles[aria-busy=false]")


def read(browser: Browser) -> Any:
    return plain(browser.value(f"{READ}({ROOT})"))


def read_why(browser: Browser, measure: str) -> list[str]:
    """Clicks on a figure. The amounts of its statement: the previous one, each cause, the rest, and the present one."""
    card = f"{ROOT}.querySelectorAll('.card.figure')[{list(FIGURES).index(measure)}]"
    browser.value(f"{card}.querySelector('.why').click()")
    browser.until("dialog[open] .statement")
    amounts = browser.value(f"[...{ROOT}.querySelectorAll('.statement td.number')].map((it) => it.textContent)")
    browser.value(f"{ROOT}.querySelector('dialog button').click()")
    browser.until(".why-dialog:not(:has(.statement))")
    return list(plain(amounts))


def rounded(value: Decimal, digits: int) -> Decimal:
    return value.quantize(Decimal(1).scaleb(-digits), ROUND_HALF_UP)


def amount(value: Number, measure: str, plus: str = "") -> str:
    if value is None:
        return "–"
    shown = rounded(value, 2 if measure in MONEY else 0)
    return f"{'-' if shown < 0 else plus if shown else ''}{'R$' if measure in MONEY else ''}{abs(shown):,}"


def percent(part: Decimal, digits: int) -> str:
    shown = rounded(100 * part, digits)
    return f"<{Decimal(1).scaleb(-digits)}%" if part and not shown else f"{shown.normalize():,f}%"


def change(after: Number, before: Number, measure: str) -> str:
    if after is None or before is None or after == before == 0:
        return ""
    if after == before:
        return "No change"
    size = abs(after - before)
    words = amount(size, measure) if before <= 0 or after < 0 else percent(size / before, int(size < before))
    return f"{'Up' if after > before else 'Down'} {words}"


def window_name(start: datetime, grain: str) -> str:
    forms = {"hour": "%a, %b %-d, %-I:%M %p", "day": "%a, %b %-d", "week": "Week of %b %-d, %Y", "month": "%B %Y"}
    return start.strftime(forms[grain])


def paired_count(span: Span, starts: list[datetime], earlier: list[datetime]) -> int:
    """Weeks and months are compared only as long as they are alike."""

    def shapes(windows: list[datetime], *, previous: bool) -> list[object]:
        first, end = span.whole(previous=previous)
        bounds = itertools.pairwise([first, *windows[1:], end])
        return [{"week": to - start, "month": (start.day, to.day)}.get(span.grain) for start, to in bounds]

    pairs = zip(shapes(starts, previous=False), shapes(earlier, previous=True), strict=False)
    return len(list(itertools.takewhile(lambda pair: pair[0] == pair[1], pairs)))


def series_lines(truth: Truth, measure: str) -> list[list[str]]:
    after, before = truth.series[measure]
    if not any([*after.values(), *before.values()]):
        return []
    begun = [start for start, value in after.items() if value is not None]
    paired = paired_count(truth.span, list(after), list(before))
    previous = [*list(before.values())[:paired], *[None] * len(begun)]
    return [
        [
            window_name(start, truth.span.grain),
            amount(after[start], measure) + (" so far" if start == begun[-1] and not truth.span.ago else ""),
            *[amount(previous[place], measure)] * (paired > 0),
        ]
        for place, start in enumerate(begun)
    ]


def group_lines(groups: Groups, measure: str) -> list[list[str]]:
    has_shares = groups.total > 0 and groups.rest >= 0 and all(it[1] >= 0 for it in groups.listed)
    is_compared = any(it[3] for it in groups.listed)

    def line(name: str, after: Decimal, trend: str) -> list[str]:
        share = percent(after / groups.total, 0) if has_shares else ""
        return [name, share, amount(after, measure), trend if is_compared else ""]

    lines = [
        line(value or "Not specified", whole, "New" if before == 0 < whole else change(after, before, measure))
        for value, whole, after, before in groups.listed
    ]
    others = f"{groups.more} other{'s' * (groups.more > 1)}"
    return [*lines, line(others, groups.rest, "")] if groups.more else lines


def funnel_lines(counts: Sequence[Number]) -> list[list[str]]:
    shares = [
        f"{percent(count / before, 1)} of the step before" if before and count is not None else ""
        for before, count in zip([None, *counts], counts, strict=False)
    ]
    lines = zip(FUNNEL.values(), shares, counts, strict=True)
    return [[label, share, amount(count, "orders")] for label, share, count in lines] if any(counts) else []


def cohort_lines(truth: Truth) -> list[list[str]]:
    if len(truth.cohorts) < 2:
        return []
    largest = max(Decimal(count) / (it[0] or 1) for it in truth.cohorts.values() for count in it[1:])
    lines = []
    for month, (size, *returned) in truth.cohorts.items():
        cells = [
            f"{percent(Decimal(count) / size, int(10 * largest < 1))} {count} of {size} came back" if size else "–"
            for count in returned
        ]
        lines.append([f"{month:%b %Y}", f"{size:,}", *cells, *[""] * (len(truth.cohorts) - 1 - len(cells))])
    return lines


def figure_line(truth: Truth, measure: str) -> list[str]:
    whole, after, before = truth.whole[measure], truth.after[measure], truth.before[measure]
    start, end = truth.span.compared()
    if whole is None or after is None or before is None or start == end or after == before == 0 != whole:
        return [amount(whole, measure), "No comparison", ""]
    until = f"up to {end:%-I:%M %p}" if end.hour else "up to yesterday"
    words = f"from {amount(before, measure)}" if truth.span.ago else until
    return [amount(whole, measure), words, change(after, before, measure) or "No change"]


def expected(truth: Truth) -> dict[str, list[list[str]]]:
    cards = {label: [figure_line(truth, measure)] for measure, label in FIGURES.items()}
    for measure, title in GROUPS.items():
        cards[f"{FIGURES[measure]} over time"] = series_lines(truth, measure)
        cards[title] = group_lines(truth.groups[measure], measure)
    cards["Funnel"] = funnel_lines([truth.whole[measure] for measure in FUNNEL])
    cards["Buyers who came back"] = cohort_lines(truth)
    return cards
