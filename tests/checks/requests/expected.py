"""The rows that a request must give, in their order, from the parts that DuckDB has computed."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from fractions import Fraction
from typing import Any

from tests.checks.requests.definitions import Measure
from tests.checks.requests.formulas import ADDING, NULL, ZERO, Figure, Part, evaluate, power_of_money
from tests.checks.requests.periods import Period, Window
from tests.checks.requests.questions import Question
from tests.checks.requests.reference import Group, Task
from tests.checks.requests.shop import TYPES, Shop

FIELDS = ("value", "compared", "previous")


@dataclass(frozen=True)
class Line:
    """The places in `Task.windows` behind the rows of one window, or of the whole span."""

    places: dict[str, int | None]
    window: Window | None = None
    previous_window: Window | None = None


@dataclass
class Row:
    line: Line
    groups: Group
    currency: str | None
    # For each measure.
    cells: list[dict[str, Figure]]

    def key(self) -> tuple[object, ...]:
        return (self.line.window and self.line.window.name, self.groups, self.currency)


def periods_of(question: Question, shop: Shop, now: datetime) -> list[Period]:
    """Two, where a metric without hours is computed from rows: the manual leaves open whether it then has hours."""
    body = question.body
    parts = [part for measure in question.measures for part in measure.parts if part.source.shortest == "day"]
    columns = {*body.get("by", []), *(it["column"] for it in body.get("filters", []))}

    def may_read_rows(groups: tuple[str, ...] | None, is_stored: bool) -> bool:
        return groups is not None and not (is_stored and columns <= {*groups} and "timezone" not in body)

    is_open = all(it.source.time == "paid_at" and may_read_rows(it.source.groups, it.is_stored) for it in parts)
    choices = [True] if not parts else [False, True] if is_open else [False]
    return [Period(body, shop.zone, now, has_hours=it) for it in choices]


class Expectation:
    """`rows` can be read once `task` is computed."""

    def __init__(self, question: Question, period: Period, shop: Shop) -> None:
        self.question, self.period, self.shop = question, period, shop
        self.task = Task(question, period, [])
        self.lines = self.by_window(question.body["grain"]) if "grain" in question.body else [self.whole()]

    def place(self, window: Window | None) -> int | None:
        self.task.windows += [window] if window else []
        return len(self.task.windows) - 1 if window else None

    def whole(self) -> Line:
        period = self.period
        value = self.place(period.whole(period.span))
        compared = self.place(period.whole(period.span, period.until)) if period.until else value
        previous = self.place(period.whole(period.previous, period.previous_until) if period.previous else None)
        return Line({"value": value, "compared": compared if period.previous else None, "previous": previous})

    def by_window(self, grain: str) -> list[Line]:
        """Each is beside the window in the same place of the previous span, which is not cut."""
        period = self.period
        earlier = iter(
            [it for it in period.windows(period.previous, grain) if not it.is_skipped] if period.previous else []
        )
        lines = []
        for window in (it for it in period.windows(period.span, grain) if not it.is_skipped):
            previous = next(earlier, None)
            value = self.place(window)
            compared = value if period.previous and window.end.instant <= period.now else None
            places = {"value": value, "compared": compared, "previous": self.place(previous)}
            lines.append(Line(places, window, previous))
        return lines

    def figure(self, measure: Measure, place: int | None, group: Group) -> Figure:
        if place is None:
            return NULL
        window, now = self.task.windows[place], self.period.now
        is_future = window.start.instant > now
        if (measure.levels and is_future) or ("current" in measure.levels and now >= window.end.instant):
            return NULL
        found = {part: self.task.figures[part, measure.is_apart].get((place, group)) for part in measure.parts}
        if is_future and window.name and not any(found.values()):
            return NULL

        def of_part(part: Part) -> Figure:
            figure = found[part] or NULL
            return ZERO if figure is NULL and part.function in ADDING else figure

        return evaluate(measure.formula, of_part)

    def groups_by_place(self, *, are_apart: bool) -> dict[int | None, set[Group]]:
        found: dict[int | None, set[Group]] = defaultdict(set)
        for (_, is_apart), figures in self.task.figures.items():
            for place, group in figures if is_apart == are_apart else []:
                found[place].add(group)
        return found

    def rows(self) -> list[Row]:
        measures, by = self.question.measures, self.question.body.get("by", [])
        rows: dict[tuple[int, Group, str | None], Row] = {}
        for are_apart in {it.is_apart for it in measures}:
            known = self.groups_by_place(are_apart=are_apart)
            without_by = set().union(*known.values()) or {(None,) * are_apart}
            for number, line in enumerate(self.lines):
                with_rows = set().union(*(known[place] for place in line.places.values()))
                for group in with_rows if by else without_by:
                    groups, currency = group[: len(by)], group[-1] if are_apart else None
                    empty = Row(line, groups, currency, [dict.fromkeys(FIELDS, NULL) for _ in measures])
                    row = rows.setdefault((number, groups, currency), empty)
                    for measure, cell in zip(measures, row.cells, strict=True):
                        if measure.is_apart == are_apart:
                            cell |= {it: self.figure(measure, place, group) for it, place in line.places.items()}
        return self.in_order(list(rows.values()))

    def order(self) -> list[str]:
        body = self.question.body
        return list(body.get("order", ["window", f"-{body['measures'][0]}"]))

    def sort_value(self, row: Row, name: str) -> Any:
        body = self.question.body
        if name in body["measures"]:
            return row.cells[body["measures"].index(name)]["value"].value
        if name == "window":
            return row.line.window and (row.line.window.start.instant, row.line.window.name)
        text = row.groups[body["by"].index(name)]
        return Fraction(text) if text is not None and TYPES[name].startswith(("int", "decimal")) else text

    def in_order(self, rows: list[Row]) -> list[Row]:
        """Nulls come last, in both directions."""
        rows.sort(key=lambda row: (row.currency is None, row.currency))
        for term in reversed([*self.order(), "window", *self.question.body.get("by", [])]):
            values = [(self.sort_value(row, term.removeprefix("-")), row) for row in rows]
            known = sorted((it for it in values if it[0] is not None), key=lambda it: it[0], reverse=term[0] == "-")
            rows = [row for _, row in known] + [row for value, row in values if value is None]
        return rows

    def currencies_of(self, measure: Measure, row: Row) -> set[str | None]:
        """What a value may name as its currency. Only an amount must."""
        amounts = [it for it in measure.parts if it.is_money]
        if not amounts:
            return {None}
        own = self.question.body.get("currency") or amounts[0].currency or self.shop.money.currency
        code = row.currency if measure.is_apart else own
        is_in_row = measure.is_apart or row.currency is None
        return {code} if power_of_money(measure.formula) == 1 and is_in_row else {code, None}
