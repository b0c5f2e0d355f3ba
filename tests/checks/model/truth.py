"""What the documents say that answers must be. It knows nothing of how holdfast computes them."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import combinations
from typing import Any
from zoneinfo import ZoneInfo

Json = dict[str, Any]
# The rows of one merchant in an answer, sorted, with all values as texts.
Result = list[tuple[str, ...]]


@dataclass(frozen=True)
class Order:
    order_id: int
    merchant_id: int
    version: int
    status: str = "paid"
    channel: str | None = None
    amount: Decimal | None = None
    buyer_id: int | None = None
    code: str = "0"
    paid_at: datetime | None = None
    is_removal: bool = False


FILTERS: dict[str, Callable[[Order], bool]] = {
    "status = 'paid'": lambda order: order.status == "paid",
    "status <> 'refunded'": lambda order: order.status != "refunded",
    "amount > 40": lambda order: order.amount is not None and order.amount > 40,
}


@dataclass(frozen=True)
class Metric:
    name: str
    where: str
    by_channel: bool
    windows: tuple[str, ...]
    # Its column `code` is a cast, which fails for some rows.
    casts: bool
    keep_days: int | None

    def definition(self) -> Json:
        select = ["count(*) as n", "sum(amount) as total", "max(amount) as top", "count(distinct buyer_id) as buyers"]
        select.append("max(cast(code as int)) as code" if self.casts else "max(length(code)) as code")
        found: Json = {"name": self.name, "table": "orders", "where": self.where, "select": select}
        found |= {"group_by": ["channel"] if self.by_channel else [], "windows": list(self.windows)}
        return found | ({"keep_days": self.keep_days} if self.keep_days else {})


@dataclass
class Request:
    changes: list[Order]
    acknowledged_ms: float = float("inf")


@dataclass
class Ledger:
    """All requests that were sent, in order."""

    has_versions: bool
    requests: list[Request] = field(default_factory=list)

    def orders(self, merchant: int, requests: Iterable[Request] | None = None) -> list[Order]:
        latest: dict[int, Order] = {}
        for request in self.requests if requests is None else requests:
            for change in request.changes:
                if change.merchant_id == merchant and self.replaces(change, latest.get(change.order_id)):
                    latest[change.order_id] = change
        return [order for order in latest.values() if not order.is_removal]

    def replaces(self, change: Order, before: Order | None) -> bool:
        if before is None or not self.has_versions:
            return True
        return (change.version, change.is_removal) >= (before.version, before.is_removal)

    def states(self, merchant: int, as_of_ms: float, after: Request | None) -> Iterator[list[Order]]:
        """What an exact answer may be about: all requests up to `as_of`, that of `after`, and any of the newer ones."""
        own = [it for it in self.requests if any(change.merchant_id == merchant for change in it.changes)]
        newer = [at for at, it in enumerate(own) if it.acknowledged_ms >= as_of_ms and it is not after]
        # Mostly the last ones are left out.
        left_out: list[Iterable[int]] = [newer[at:] for at in range(len(newer), -1, -1)]
        left_out += [some for count in (1, 2, 3) for some in combinations(newer[-8:], count)]
        for some in map(set, left_out):
            yield self.orders(merchant, (it for at, it in enumerate(own) if at not in some))


@dataclass(frozen=True)
class Calendar:
    zone: ZoneInfo
    today: date

    def day(self, at: datetime) -> date:
        return at.astimezone(self.zone).date()

    def start(self, day: date) -> datetime:
        return datetime.combine(day, time(), self.zone).astimezone(UTC)

    def window(self, kind: str, at: datetime) -> datetime:
        if kind == "hour":
            # All zones here are whole hours apart.
            return at.replace(minute=0, second=0)
        return self.start(first_day(kind, self.day(at)))

    def first_kept(self, kind: str, *keep_days: int | None) -> date:
        days = [it for it in keep_days if it]
        return first_day(kind, self.today - timedelta(min(days))) if days else date.min


def first_day(kind: str, day: date) -> date:
    return {"week": day - timedelta(day.weekday()), "month": day.replace(day=1)}.get(kind, day)


def text(value: object) -> str:
    if isinstance(value, datetime):
        return value.strftime("%Y-%m-%dT%H:%M:%S")
    return "" if value is None else str(value)


@dataclass(frozen=True)
class Question:
    """A query, and how to answer it from orders."""

    # `None`: it is about the rows themselves.
    metric: str | None
    window: str
    merchants: tuple[int, ...] | None
    condition: str | None
    # Of the local day of a row's time, or of a window's start.
    holds: Callable[[date], bool]
    sums: bool

    def sql(self, by_channel: bool) -> str:
        table, column = (f"{self.metric}_{self.window}", "window_start") if self.metric else ("orders", "paid_at")
        if self.sums:
            select = "sum(n), sum(total), max(top)" if self.metric else "count(*), sum(amount), max(amount)"
        elif self.metric:
            select = f"window_start, {'channel, ' if by_channel else ''}n, total, top, buyers, code"
        else:
            select = "paid_at, order_id, status, channel, amount, buyer_id, code"
        conditions = [f"({self.condition})".replace("$t", column)] if self.condition else []
        if self.merchants:
            conditions.append("(" + " or ".join(f"merchant_id = {it}" for it in self.merchants) + ")")
        where = f" where {' and '.join(conditions)}" if conditions else ""
        return f"select merchant_id, {select} from {table}{where}{' group by merchant_id' if self.sums else ''}"

    def result(self, orders: list[Order], metric: Metric | None, calendar: Calendar, first: date) -> Result | None:
        """`first`: earlier days are left out. `None`: the metric cannot be computed, so no answer is exact."""
        groups: dict[tuple[object, ...], list[Order]] = defaultdict(list)
        for order in orders:
            at = order.paid_at and (calendar.window(self.window, order.paid_at) if metric else order.paid_at)
            if at is None:
                is_in = not metric and not self.condition
            else:
                is_in = calendar.day(at) >= first and self.holds(calendar.day(at))
            if not is_in or (metric and not FILTERS[metric.where](order)):
                continue
            if metric and metric.casts and not order.code.isdigit():
                return None
            if self.sums:
                groups[()].append(order)
            elif metric:
                groups[(at, order.channel) if metric.by_channel else (at,)].append(order)
            else:
                groups[at, order.order_id, order.status, order.channel, order.amount, order.buyer_id, order.code] = []
        return sorted(tuple(map(text, key + self.aggregates(rows, metric))) for key, rows in groups.items())

    def aggregates(self, orders: list[Order], metric: Metric | None) -> tuple[object, ...]:
        amounts = [order.amount for order in orders if order.amount is not None]
        plain = (len(orders), sum(amounts) if amounts else None, max(amounts, default=None))
        if self.sums:
            return plain
        if not metric:
            return ()
        code = max(int(order.code) if metric.casts else len(order.code) for order in orders)
        return (*plain, len({order.buyer_id for order in orders} - {None}), code)
