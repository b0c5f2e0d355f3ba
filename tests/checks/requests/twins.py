"""Asks for a figure of a request in another way: alone, by a tile, by SQL or by an alert. It must be the same."""

import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from fractions import Fraction
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

from tests.checks.harness import Json
from tests.checks.requests.cluster import Cluster, section
from tests.checks.requests.definitions import Measure
from tests.checks.requests.expected import FIELDS
from tests.checks.requests.formulas import ADDING, NULL, ZERO, evaluate
from tests.checks.requests.periods import DAY, Days, add_months, span_of
from tests.checks.requests.questions import Question, Questions
from tests.checks.requests.reference import conditions
from tests.checks.requests.verdicts import WrongError, key_of, same

ALL_ROWS = 50_000
# Each is planned whenever the definitions are checked.
DASHBOARDS = 16
# For each window, groups and currency, and each of `FIELDS`: the values that are neither null nor zero, in any order.
# Which empty rows there are depends on the other measures, and an hour may come twice.
Figures = dict[tuple[object, ...], list[Decimal]]
Cell = tuple[tuple[object, ...], object]


@dataclass(frozen=True)
class Twin:
    way: str
    question: Question
    # With the request's answer. It says whether it could compare.
    compare: Callable[[Json], bool]


def figures_of(cells: list[Cell]) -> Figures:
    found = defaultdict(list)
    for key, value in cells:
        if value is not None and Decimal(str(value)):
            found[key].append(Decimal(str(value)))
    return {key: sorted(values) for key, values in found.items()}


def figures_in(rows: list[Json], place: int, fields: tuple[str, ...]) -> Figures:
    return figures_of([((*key_of(row), name), row["values"][place][name]) for row in rows for name in fields])


def same_figures(way: str, measure: Measure, found: Figures, wanted: Figures) -> None:
    """Where only one has a row, its value is the one that the measure has without rows."""
    empty = evaluate(measure.formula, lambda part: ZERO if part.function in ADDING else NULL)

    def is_empty(value: Decimal) -> bool:
        return empty.value is not None and abs(Fraction(value) - empty.value) <= empty.error

    for key in found | wanted:
        one, other = found.get(key, []), wanted.get(key, [])
        if len(one) != len(other):
            one, other = ([it for it in values if not is_empty(it)] for values in (one, other))
        same(f"another figure {way}", one, other, key)


def same_nulls(way: str, rows: list[Json], place: int, sole: list[Json], fields: tuple[str, ...]) -> None:
    """In the rows that both have, a zero does not become null."""
    own = {key_of(row): row["values"][0] for row in sole}
    for row in rows if len(own) == len(sole) else []:
        if cell := own.get(key_of(row)):
            shown = row["values"][place]
            same(f"another null {way}", [shown[it] is None for it in fields], [cell[it] is None for it in fields], row)


def like_fields(one: Json, other: Json) -> tuple[str, ...]:
    """A measure without hours moves `until`, as the manual says. The answer then says so."""
    return FIELDS if one["until"] == other["until"] else ("value",)


def written(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


class Twins:
    def __init__(self, questions: Questions, dice: random.Random) -> None:
        self.questions, self.dice, self.shop = questions, dice, questions.shop
        self.shown = dice.sample(questions.measures, DASHBOARDS)
        self.columns = {it.name: dice.sample(it.groups, min(2, len(it.groups))) for it in self.shown}

    def dashboard_of(self, measure: Measure) -> str:
        """Unlike all others, so that no error suggests it for another."""
        return measure.name.rpartition(".")[2][::-1]

    def dashboards(self) -> str:
        """One for each shown measure. Its last tile is there to disturb the others."""
        sections = []
        for measure in self.shown:
            name, columns = measure.name, self.columns[measure.name]
            tiles: list[Json] = [{"figures": [name]}, {"series": name}]
            # One seller is not shown a breakdown by sellers.
            first = {"table": [name]} if columns[0] == "seller" else {"breakdown": name}
            tiles += [
                {**first, "by": columns[0], "limit": 100},
                {"table": [name], "by": columns[-1], "limit": 100},
            ]
            tiles += [{"figures": [self.dice.choice(self.questions.measures).name]}]
            sections.append(section("[[dashboard]]", {"name": self.dashboard_of(measure), "tiles": tiles}))
        return "".join(sections)

    def get(self, cluster: Cluster, path: str, body: Json | None = None) -> Json:
        status, answer = cluster.call(path, body)
        same(f"refused by {path.partition('/')[0]}", status, 200, f"for {path} {body}: {answer}")
        return answer

    def alone(self, cluster: Cluster) -> Twin:
        question = self.questions.any(least_measures=2).changed(order=None, offset=None, limit=ALL_ROWS)
        place = self.dice.randrange(len(question.measures))
        measure = question.measures[place]

        def compare(answer: Json) -> bool:
            sole = self.get(cluster, "measures", question.body | {"measures": [measure.name]})
            fields = like_fields(answer, sole)
            same("other doubts alone", *(it["quality"]["doubts"] for it in (sole, answer["measures"][place])))
            beside_others = figures_in(answer["rows"], place, fields)
            same_figures("alone", measure, figures_in(sole["rows"], 0, fields), beside_others)
            if all(it.is_apart == measure.is_apart for it in question.measures):
                same_nulls("alone", answer["rows"], place, sole["rows"], fields)
            return True

        return Twin("alone", question, compare)

    def tile(self, cluster: Cluster) -> Twin:
        dice, questions = self.dice, self.questions
        measure, index = dice.choice(self.shown), dice.randrange(4)
        columns = self.columns[measure.name]
        body = questions.spans() | questions.merchants([measure]) | questions.currency()
        if "previous_from" not in body and body.get("compare", "none") == "none":
            body["compare"] = "previous"
        if index == 1:
            body |= questions.grain(body, ["day", "week", "month"])
        filters: list[Json] = [{"column": it, "in": questions.values(it)} for it in columns if dice.random() < 0.4]
        parameters = [(key, it) for key, it in body.items() if key != "keys"] + [
            ("key", it) for it in body.get("keys", [])
        ]
        for test in filters:
            parameters += [("filter", test["column"] + ("" if it is None else f":{written(it)}")) for it in test["in"]]
        parameters += [("tile", index)] if dice.random() < 0.8 else []
        path = f"dashboards/{self.dashboard_of(measure)}?{urlencode(parameters)}"
        by = {2: columns[:1], 3: columns[-1:]}.get(index, [])
        body |= {"measures": [measure.name], "by": by, "filters": filters, "limit": ALL_ROWS}

        def compare(answer: Json) -> bool:
            board = self.get(cluster, path)
            [tile] = [it for it in board["tiles"] if it["index"] == index]
            same("a tile fails", (tile.get("problem"), tile.get("unfiltered") or None), (None, None), path)
            same("another day by tile", *([it[key] for key in ("timezone", "from", "to")] for it in (board, answer)))
            if not answer["quality"]["exact"] or tile.get("row_count", 0) > 100:
                return False
            fields = like_fields(answer, board) if index == 0 or index == 3 else ("value",)
            if any(it.get("more") for it in tile.get("sets", [])):
                return False
            found = tile_figures(tile, measure, fields)
            same_figures(f"by tile {tile['kind']}", measure, found, figures_in(answer["rows"], 0, fields))
            return True

        return Twin("by tile", Question([measure], body), compare)

    def sayable(self) -> list[Measure]:
        """SQL has no merchant's zone for rows."""
        return [
            measure
            for measure in self.questions.measures
            if not any(it.source.has_own_zones and (it.level or not it.is_stored) for it in measure.parts)
        ]

    def sql(self, cluster: Cluster) -> Twin:
        dice, questions = self.dice, self.questions
        measure = dice.choice(self.sayable())
        today, days = datetime.now(ZoneInfo(self.shop.zone)).date(), questions.days()
        grain = dice.choice(
            [None, questions.grain(days.written(), [it for it in measure.grains if it != "minute"])["grain"]]
        )
        # No condition in SQL gives a level the end of a span, and a total all of it.
        grain = grain or ("month" if measure.is_partly_level else None)
        if grain == "month":
            days = Days(days.first.replace(day=1), add_months(days.end.replace(day=1), 1))
        if grain == "week":
            days = Days(days.first - DAY * days.first.weekday(), days.end + DAY * (7 - days.end.weekday()))
        by = dice.sample(measure.groups, min(len(measure.groups), dice.choice([0, 1, 1, 2])))
        filters = [questions.filter(it) for it in measure.groups if dice.random() < 0.15]
        body = days.written() | {"measures": [measure.name], "by": by, "filters": filters, "limit": ALL_ROWS}
        body |= dice.choice([{}, {"keys": [dice.randint(1, 4)]}]) | ({"grain": grain} if grain else {})
        times = f"window_start >= '{days.first}' and window_start < '{days.end}'"
        if measure.levels and not grain:
            times = f"window_start = '{max(days.first, min(days.end - DAY, today))}'"
        window = {None: "null", "hour": "to_char(window_start, 'YYYY-MM-DD\"T\"HH24:MI')"}.get(
            grain, "date(window_start)"
        )
        groups = [*by, *["currency"] * measure.is_apart]
        others = [it for it in self.sayable() if {*groups, *(f["column"] for f in filters)} <= {*it.groups}]
        others = [it for it in others if (grain or "day") in it.grains and (grain or measure.levels or not it.levels)]
        other = dice.choice(others or [measure])
        values = [f"measure({it.name})" for it in (measure, other)]
        keys = [*["window_start"] * bool(grain), *dict.fromkeys(groups)]
        items = [window, *(f"cast({it} as text)" for it in groups), *values[: dice.randint(1, 2)]]
        sql = f"select {', '.join(items)} from measures_{grain or 'day'} where {times} and {conditions(body)}"
        sql += f" group by {', '.join(keys)}" if keys else ""

        def compare(answer: Json) -> bool:
            found = self.get(cluster, "query", {"sql": sql})
            if not answer["quality"]["exact"]:
                return False
            # An answer in SQL has one quality for both its measures.
            alone = sql.replace(f", {values[1]} from", " from") if other != measure else sql
            quality = (
                found["quality"] if found["quality"]["exact"] else self.get(cluster, "query", {"sql": alone})["quality"]
            )
            same("doubted in SQL", quality["exact"], True, f"for {alone}: {quality}")
            currency = len(groups) if measure.is_apart else None
            cells: list[Cell] = [
                ((row[0], tuple(row[1 : 1 + len(by)]), currency and row[currency], "value"), row[1 + len(groups)])
                for row in found["rows"]
            ]
            wanted = figures_in(answer["rows"], 0, ("value",))
            try:
                same_figures("by SQL", measure, rounded(figures_of(cells)), rounded(wanted))
            except WrongError as error:
                raise WrongError(error.cause, f"{error} for {sql}") from None
            return True

        return Twin("by SQL", Question([measure], body), compare)

    def check_alerts(self, cluster: Cluster, count: int) -> int:
        """Each fires for the merchants whose figure is that of the request. Gives how many were compared."""
        wanted: dict[str, list[int]] = {}
        sections = []
        for measure in self.dice.sample(
            [it for it in self.sayable() if not it.has_own_zones and not it.is_partly_level], count
        ):
            days = span_of({"span": "400d"}, self.shop.today - DAY * 2)
            body = days.written() | {"measures": [measure.name], "by": ["seller"]}
            status, answer = cluster.call("measures", body)
            rows = [row for row in answer.get("rows", []) if row["values"][0]["value"] not in (None, "0")]
            if (
                status != 200
                or not answer["quality"]["exact"]
                or not rows
                or (rows[0]["currency"] is None and measure.is_apart)
            ):
                continue
            rows = [row for row in rows if row["currency"] == rows[0]["currency"]]
            figure = Decimal(self.dice.choice(rows)["values"][0]["value"])
            near = [row for row in rows if abs(Decimal(row["values"][0]["value"]) - figure) < Decimal("0.000001")]
            name = f"alert_{len(wanted)}"
            wanted[name] = sorted(int(row["groups"][0]["value"]) for row in near)
            first = days.end - DAY if measure.levels else days.first
            times = (
                f"window_start = '{first}'"
                if measure.levels
                else f"window_start >= '{first}' and window_start < '{days.end}'"
            )
            times += f" and currency = '{rows[0]['currency']}'" if measure.is_apart else ""
            query = f"select seller from measures_day where {times} group by seller"
            query += f" having abs(measure({measure.name}) - ({figure:f})) < 0.000001"
            sections.append(section("[[alert]]", {"name": name, "interval": "1s", "query": query}))
        cluster.define("".join(sections))
        for name, sellers in wanted.items():
            alert = decided_alert(cluster, name)
            same("another figure by an alert", sorted(it["key"] for it in alert["firing"]), sellers, alert)
        return len(wanted)


def decided_alert(cluster: Cluster, name: str) -> Json:
    alert: Json = {}

    def trouble() -> str | None:
        for found in cluster.call(f"alerts?name={name}")[1].get("alerts", []):
            alert.update(found)
        return None if alert.get("checked") and not alert["unknown"] else str(alert)

    cluster.wait(f"a check of {name}", trouble)
    return alert


def rounded(figures: Figures) -> Figures:
    """SQL may have more digits than the twelve of a request."""
    return {key: [it.quantize(Decimal("1e-12"), "ROUND_HALF_UP") for it in values] for key, values in figures.items()}


def tile_figures(tile: Json, measure: Measure, fields: tuple[str, ...]) -> Figures:
    if tile["kind"] == "table":
        return figures_in(tile["rows"], 0, fields)
    cells: list[Cell] = []
    for shown in tile["sets"]:
        currency = shown["currency"] if measure.is_apart else None
        if tile["kind"] == "figure":
            cells += [((None, (), currency, name), shown[name]) for name in fields]
        elif tile["kind"] == "series":
            cells += [((at, (), currency, "value"), it) for at, it in zip(tile["times"], shown["values"], strict=True)]
        else:
            cells += [((None, (it["value"],), currency, "value"), it["amount"]) for it in shown["groups"]]
    return figures_of(cells)
