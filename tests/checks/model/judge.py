"""Asks random questions, and compares each exact answer with the truth."""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from random import Random

from tests.checks.harness import FailureError
from tests.checks.model.server import ModelServer
from tests.checks.model.truth import Calendar, Json, Ledger, Metric, Question, Request, Result, first_day, text

MERCHANTS = (1, 2, 3, 4, 5, 6)
AGES = (0, 1, 2, 3, 7, 8, 9, 29, 30, 31, 32, 99, 100, 101, 250, 399)


@dataclass
class World:
    """All that users have told holdfast."""

    calendar: Calendar
    ledger: Ledger
    metrics: dict[str, Metric] = field(default_factory=dict)
    # By metric, its definitions since it was last dropped. One of them answers while a new one is computed.
    earlier: dict[str, list[Metric]] = field(default_factory=dict)
    keep_rows: int | None = None
    # The fewest days that the table has ever kept.
    fewest_rows: int | None = None
    # Merchants that are being deleted, and those that answers have stopped showing.
    leaving: set[int] = field(default_factory=set)
    gone: set[int] = field(default_factory=set)

    def first_whole_day(self, metric: str | None, window: str) -> date:
        """Nothing was ever removed from this day on."""
        rows = self.calendar.first_kept("day", self.fewest_rows)
        if not metric:
            return rows
        while first_day(window, rows) < rows:
            rows += timedelta(1)
        return max(rows, self.calendar.first_kept(window, *(it.keep_days for it in self.earlier[metric])))


def conditions(calendar: Calendar, one: date, other: date) -> dict[str, Callable[[date], bool]]:
    """`$t` is the time."""
    low, high, ago = min(one, other), max(one, other), (calendar.today - one).days
    return {
        f"$t >= '{one}'": lambda day: day >= one,
        f"$t < '{one}'": lambda day: day < one,
        f"not ($t < current_date - {ago})": lambda day: day >= one,
        f"date($t) = '{one}'": lambda day: day == one,
        f"date($t) in ('{one}', '{other}')": lambda day: day in (one, other),
        f"date($t) between '{low}' and '{high}'": lambda day: low <= day <= high,
        f"datediff(current_date, $t) <= {ago}": lambda day: day >= one,
        f"to_char($t, 'YYYY-MM') = '{one:%Y-%m}'": lambda day: (day.year, day.month) == (one.year, one.month),
        f"year($t) = {one.year} and month($t) >= {one.month}": lambda day: (
            day.year == one.year and day.month >= one.month
        ),
        f"$t >= '{high}' or date($t) = '{low}'": lambda day: day >= high or day == low,
        f"day($t) = {one.day}": lambda day: day.day == one.day,
    }


def random_question(world: World, random: Random) -> Question:
    metric = random.choice([None, *world.metrics, *world.metrics])
    window = random.choice(world.metrics[metric].windows) if metric else "day"
    merchants = random.choice([None, tuple(random.sample(MERCHANTS, 2)), (random.choice(MERCHANTS),)])
    one, other = (world.calendar.today - timedelta(random.choice(AGES)) for _ in range(2))
    condition, holds = random.choice(list(conditions(world.calendar, one, other).items()))
    sums = random.random() < 0.4
    if random.random() < 0.3:
        return Question(metric, window, merchants, None, lambda _: True, sums)
    return Question(metric, window, merchants, condition, holds, sums)


def promised_questions(world: World) -> list[Question]:
    """Those whose answers must become exact once all failures have ended."""
    tables: list[tuple[str | None, str]] = [(None, "day")]
    tables += [(metric.name, window) for metric in world.metrics.values() for window in metric.windows]
    found = []
    for metric, window in tables:
        whole = world.first_whole_day(metric, window)
        kept = world.calendar.first_kept(window, world.keep_rows, world.metrics[metric].keep_days if metric else None)
        for merchants in (None, MERCHANTS):
            if whole <= kept:
                found.append(Question(metric, window, merchants, None, lambda _: True, sums=False))
            if whole > date.min:
                found.append(Question(metric, window, merchants, f"date($t) >= '{whole}'", whole.__le__, sums=False))
    return found


class Judge:
    def __init__(self, server: ModelServer) -> None:
        self.server = server
        self.compared = 0

    def ask(self, world: World, question: Question, after: tuple[Request, str] | None = None) -> Json | str:
        """The quality of an answer that is exact and right; or why there is no exact one."""
        metric = world.metrics[question.metric] if question.metric else None
        sql = question.sql(bool(metric and metric.by_channel))
        status, answer = self.server.call("POST", "/api/v1/query", {"sql": sql, "after": after and after[1]})
        if status in (429, 503):
            return f"{sql}: {answer}"
        if status != 200:
            raise FailureError(f"{sql}: {status} {answer}")
        quality: Json = answer["quality"]
        found = by_merchant(answer)
        is_earlier = any("earlier definition" in note for note in quality.get("notes", []))
        candidates = [*world.earlier[metric.name]] if metric and is_earlier else [metric]
        firsts = [
            world.calendar.first_kept(question.window, world.keep_rows, it.keep_days if it else None)
            for it in candidates
        ]
        if not quality["exact"]:
            times = [row[0] for rows in found.values() for row in rows if row[0] and not question.sums]
            is_cut = min(firsts) > date.min and quality["served_by"] != ["precomputed"]
            if is_cut and times and min(times) < text(world.calendar.start(min(firsts))):
                raise FailureError(f"{sql}\nhas {min(times)}, which is not kept: {quality}")
            return f"{sql}: {quality}"
        self.compared += 1
        as_of_ms = datetime.fromisoformat(quality["as_of"]).timestamp() * 1000
        for merchant in set(question.merchants or MERCHANTS) - world.leaving | set(found) - set(MERCHANTS):
            states = [[]] if merchant in world.gone else world.ledger.states(merchant, as_of_ms, after and after[0])
            # A query that asks for days which are not kept must not be exact without them.
            truths = (
                question.result(orders, it, world.calendar, date.min if question.condition else first)
                for orders in states
                for it, first in zip(candidates, firsts, strict=True)
            )
            newest = next(truths)
            if found[merchant] != newest and found[merchant] not in truths:
                raise FailureError(f"{sql}\nsays {quality}\nmerchant {merchant}: {difference(found[merchant], newest)}")
        return quality | {"as_of_ms": as_of_ms, "is_earlier": is_earlier, "merchants": {*filter(found.get, found)}}


def by_merchant(answer: Json) -> defaultdict[int, Result]:
    found: defaultdict[int, Result] = defaultdict(list)
    is_time = [column["type"] == "timestamp" for column in answer["columns"][1:]]
    for merchant, *values in answer["rows"]:
        found[int(merchant)].append(
            tuple(text(it)[: 19 if cut else None] for it, cut in zip(values, is_time, strict=True))
        )
    for rows in found.values():
        rows.sort()
    return found


def difference(found: Result, truth: Result | None) -> str:
    if truth is None:
        return "the metric cannot be computed over one of its rows"
    surplus, lacking = ([row for row in one if row not in other] for one, other in ((found, truth), (truth, found)))
    return f"{len(found)} rows for {len(truth)}; it has {surplus[:5]}, and lacks {lacking[:5]}"
