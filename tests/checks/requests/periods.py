"""The spans and windows of a request, by the words of docs/dashboards.md and docs/time.md."""

from calendar import monthrange
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

from tests.checks.harness import Json

DAY = timedelta(1)
MONTHS = {"month": 1, "quarter": 3, "year": 12}
MOST_DAYS_BY_HOUR = 14
LIKE_LENGTHS = 3


@dataclass(frozen=True)
class Days:
    first: date
    # The day after the last.
    end: date

    def __len__(self) -> int:
        return (self.end - self.first).days

    def each(self) -> list[date]:
        return [self.first + timedelta(n) for n in range(len(self))]

    def earlier(self, days: int) -> "Days":
        return Days(self.first - timedelta(days), self.end - timedelta(days))

    def written(self) -> Json:
        return {"from": str(self.first), "to": str(self.end - DAY)}


@dataclass(frozen=True)
class Moment:
    instant: datetime
    # On the clocks. Dates and the rows of `zone_by` go by this.
    wall: datetime


@dataclass(frozen=True)
class Window:
    """Or a whole span."""

    name: str
    start: Moment
    end: Moment

    @property
    def is_skipped(self) -> bool:
        """By this zone's clocks."""
        return self.start.instant == self.end.instant


def add_months(day: date, months: int) -> date:
    year, month = divmod(day.year * 12 + day.month - 1 + months, 12)
    return date(year, month + 1, min(day.day, monthrange(year, month + 1)[1]))


def days_of(body: Json, prefix: str = "") -> Days:
    return Days(date.fromisoformat(body[f"{prefix}from"]), date.fromisoformat(body[f"{prefix}to"]) + DAY)


def span_of(body: Json, today: date) -> Days:
    if "from" in body:
        return days_of(body)
    name = body.get("span", "30d")
    if name in ("today", "yesterday"):
        return Days(today, today + DAY).earlier(name == "yesterday")
    if "_" not in name:
        return Days(today + DAY - timedelta(int(name[:-1])), today + DAY)
    which, unit = name.split("_")
    if unit == "week":
        first = today - timedelta((today.isoweekday() - body.get("week_start", 1)) % 7)
        return Days(first, first + timedelta(7)).earlier(7 * (which == "last"))
    first = add_months(today.replace(day=1), -((today.month - 1) % MONTHS[unit]) - MONTHS[unit] * (which == "last"))
    return Days(first, add_months(first, MONTHS[unit]))


def previous_of(body: Json, span: Days) -> Days | None:
    if "previous_from" in body:
        return days_of(body, "previous_")
    is_of_calendar = "from" in body or "_" in body.get("span", "")
    are_months = is_of_calendar and span.first.day == span.end.day == 1
    match body.get("compare"):
        case "previous" if are_months:
            months = sum(day.day == 1 for day in span.each())
            return Days(add_months(span.first, -months), span.first)
        case "previous":
            return span.earlier(len(span))
        case "weekdays":
            return span.earlier(len(span) + -len(span) % 7)
        case "year" if are_months:
            return Days(add_months(span.first, -12), add_months(span.end, -12))
        case "year":
            return span.earlier((span.first - add_months(span.first, -12)).days)
    return None


class Period:
    """`has_hours`: all measures have."""

    def __init__(self, body: Json, clusters_zone: str, now: datetime, *, has_hours: bool) -> None:
        self.body, self.now = body, now
        self.zone = ZoneInfo(body.get("timezone", clusters_zone))
        self.repeats_hours = self.zone.key == clusters_zone
        self.today = self.wall(now).date()
        self.span = span_of(body, self.today)
        self.previous = previous_of(body, self.span)
        self.until: Moment | None = None
        self.previous_until: Moment | None = None
        previous, span = self.previous, self.span
        is_alike = previous and abs(len(previous) - len(span)) <= LIKE_LENGTHS and previous.first < span.first
        if previous and is_alike and "grain" not in body and span.first <= self.today < span.end:
            hour = self.wall(now).replace(minute=0, second=0, microsecond=0)
            by_hour = has_hours and len(span) <= MOST_DAYS_BY_HOUR
            self.until = self.moment(hour) if by_hour else self.midnight(self.today)
            same_point = self.until.wall.replace(fold=0) - (span.first - previous.first)
            self.previous_until = self.moment(min(same_point, datetime.combine(previous.end, time())))

    def wall(self, instant: datetime) -> datetime:
        return instant.astimezone(self.zone).replace(tzinfo=None)

    def moment(self, wall: datetime) -> Moment:
        """Of a skipped time, the jump. All zones here jump by one hour, on the hour."""
        instant = wall.replace(tzinfo=self.zone).astimezone(UTC)
        is_skipped = self.wall(instant) != wall
        return Moment(instant - timedelta(minutes=wall.minute * is_skipped), wall)

    def midnight(self, day: date) -> Moment:
        return self.moment(datetime.combine(day, time()))

    def whole(self, days: Days, until: Moment | None = None) -> Window:
        return Window("", self.midnight(days.first), until or self.midnight(days.end))

    def windows(self, days: Days, grain: str) -> list[Window]:
        """The first one begins with the span."""
        if grain in ("minute", "hour"):
            return self.short_windows(days, timedelta(**{f"{grain}s": 1}))

        def begins(day: date) -> bool:
            is_weeks_first: bool = day.isoweekday() == self.body.get("week_start", 1)
            return {"day": True, "week": is_weeks_first, "month": day.day == 1}[grain]

        starts = [self.midnight(day) for day in days.each() if day == days.first or begins(day)]
        return [Window(str(it.wall.date()), it, end) for it, end in pairwise([*starts, self.midnight(days.end)])]

    def short_windows(self, days: Days, length: timedelta) -> list[Window]:
        first, windows = datetime.combine(days.first, time()), list[Window]()
        walls = [first + length * n for n in range(DAY * len(days) // length + 1)]
        for start, end in pairwise(map(self.moment, walls)):
            name, again = start.wall.isoformat(timespec="minutes"), self.moment(start.wall.replace(fold=1)).instant
            if again > start.instant and self.repeats_hours:
                windows.append(Window(name, start, replace(end, instant=start.instant + length)))
                windows.append(Window(name, replace(end, instant=again), replace(end, instant=again + length)))
            else:
                windows.append(Window(name, start, end))
        return sorted(windows, key=lambda it: it.start.instant)

    def header(self) -> Json:
        """What an answer says of it."""

        def named(until: Moment | None) -> Json:
            return {"until": until and self.wall(until.instant).isoformat(timespec="minutes")}

        previous = self.previous and self.previous.written() | named(self.previous_until)
        own = {"timezone": self.zone.key, "today": str(self.today), "in_progress": self.span.end > self.today}
        return own | self.span.written() | named(self.until) | {"previous": previous}
