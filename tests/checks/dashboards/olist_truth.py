"""What a seller's dashboard has to say, by SQL on the shop's database. It uses nothing that holdfast has answered."""

from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal

from tests.checks.sources.database import Database

Number = Decimal | None
DAY, HOUR = timedelta(days=1), timedelta(hours=1)
LISTED, COHORTS = 10, 12

# A sale and a refund are each converted at the last rate up to their own day.
EVENTS = """
with sold as (
    select o.order_id, i.order_item_id, o.order_purchase_timestamp as bought_at, o.order_status, o.currency, i.price,
        (select product_category_name from products p where p.product_id = i.product_id) as category,
        (select customer_unique_id from customers c where c.customer_id = o.customer_id) as buyer
    from order_items i join orders o on o.order_id = i.order_id
    where i.seller_id = '{seller}' and o.order_status <> 'canceled' and o.order_status <> 'unavailable'),
booked as (
    select true as is_sale, bought_at as booked_at, price as amount, sold.* from sold
    union all
    select false, refunded_at, -amount, sold.* from sold join refunds using (order_id, order_item_id)),
firsts as (select buyer, min(bought_at) as first_at from sold group by buyer),
events as (
    select booked.*, first_at, amount * if(currency = 'BRL', 1, (select rate from rates r
        where r.currency = booked.currency and r.day <= date(booked_at) order by r.day desc limit 1)) as reais
    from booked left join firsts using (buyer))"""
REVENUE, ORDERS = "coalesce(sum(if(is_sale, reais, 0)), 0)", "count(distinct if(is_sale, order_id, null))"
MEASURES = {
    "revenue": REVENUE,
    "items": "count(if(is_sale, 1, null))",
    "average_item": f"{REVENUE} / sum(is_sale)",
    "net_revenue": "coalesce(sum(reais), 0)",
    "orders": ORDERS,
    "average_order": f"{REVENUE} / {ORDERS}",
    "repeat_buyers": "count(distinct if(is_sale and bought_at > first_at, buyer, null))",
    "shipped": "count(distinct if(is_sale and order_status in ('shipped', 'delivered'), order_id, null))",
    "delivered": "count(distinct if(is_sale and order_status = 'delivered', order_id, null))",
}
RATIOS = {"average_item", "average_order"}
MONEY = {"revenue", "net_revenue", *RATIOS}
# Weeks begin on Sunday, as in the page's language.
WINDOWS = {
    "hour": "date_format(booked_at, '%Y-%m-%d %H:00')",
    "day": "date(booked_at)",
    "week": "date(booked_at) - interval (dayofweek(booked_at) - 1) day",
    "month": "date_format(booked_at, '%Y-%m-01')",
}


@dataclass(frozen=True)
class Span:
    """So many days, of which the last is `ago` days before the day of `now`."""

    days: int
    ago: int
    grain: str
    now: datetime

    def whole(self, *, previous: bool = False) -> tuple[datetime, datetime]:
        end = datetime.combine(self.now.date(), time()) + DAY * (1 - self.ago - self.days * previous)
        return end - DAY * self.days, end

    def compared(self, *, previous: bool = False) -> tuple[datetime, datetime]:
        """While a span runs, changes go by the hours that have ended, or by the days if it is longer than a month."""
        start, end = self.whole(previous=previous)
        return start, end if self.ago else end - DAY + HOUR * (self.now.hour if self.days <= 14 else 0)

    def parameters(self) -> dict[str, str]:
        if self.ago == 0:
            return {"span": "today" if self.days == 1 else f"{self.days}d"}
        start, end = self.whole()
        return {"from": str(start.date()), "to": str((end - DAY).date())}


@dataclass
class Groups:
    # Value, amount, and the two amounts that are compared: this span's and the previous one's. The largest first.
    listed: list[tuple[str | None, Decimal, Decimal, Decimal]]
    more: int
    rest: Decimal
    total: Decimal


def between(times: tuple[datetime, datetime]) -> str:
    return f"booked_at >= '{times[0]}' and booked_at < '{times[1]}'"


class Truth:
    def __init__(self, database: Database, seller: str, span: Span) -> None:
        self.database, self.seller, self.span = database, seller, span
        database.sql("set div_precision_increment = 20")
        self.times = [span.whole(), span.compared(), span.compared(previous=True)]
        self.whole, self.after, self.before = map(self.totals, self.times)
        self.series = {
            measure: [self.windows(measure, span.whole(previous=it)) for it in (False, True)]
            for measure in ("revenue", "net_revenue")
        }
        self.groups = {it[0]: self.groups_of(*it) for it in [("revenue", "order_status"), ("net_revenue", "category")]}
        self.cohorts = self.find_cohorts()

    def ask(self, sql: str) -> list[list[str]]:
        return self.database.sql(f"{EVENTS.format(seller=self.seller)} {sql}")

    def totals(self, times: tuple[datetime, datetime], condition: str = "true") -> dict[str, Number]:
        [row] = self.ask(f"select {', '.join(MEASURES.values())} from events where {between(times)} and {condition}")
        return {measure: Decimal(it) if it else None for measure, it in zip(MEASURES, row, strict=True)}

    def by(self, measure: str, key: str, times: tuple[datetime, datetime]) -> dict[str, Decimal]:
        rows = self.ask(f"select {key}, {MEASURES[measure]} from events where {between(times)} group by 1")
        return {value: Decimal(amount) for value, amount in rows}

    def windows(self, measure: str, times: tuple[datetime, datetime]) -> dict[datetime, Number]:
        """By their starts. The first may be shortened, and those in the future have no value."""
        (start, end), grain = times, self.span.grain
        step = HOUR if grain == "hour" else DAY
        every = [start + step * count for count in range((end - start) // step)]
        starts = [
            it for it in every if it == start or {"week": it.weekday() == 6, "month": it.day == 1}.get(grain, True)
        ]
        found = self.by(measure, WINDOWS[grain], times)
        empty = {it: Decimal(0) if it <= self.span.now else None for it in starts}
        return empty | {max(start, datetime.fromisoformat(window)): amount for window, amount in found.items()}

    def groups_of(self, measure: str, column: str) -> Groups:
        whole, after, before = (self.by(measure, column, times) for times in self.times)
        ranked, zero = sorted((it for it in whole if whole[it]), key=lambda it: (-whole[it], it)), Decimal(0)
        listed = [(it or None, whole[it], after.get(it, zero), before.get(it, zero)) for it in ranked[:LISTED]]
        rest = sum((whole[it] for it in ranked[LISTED:]), zero)
        return Groups(listed, len(ranked[LISTED:]), rest, sum(whole.values(), zero))

    def find_cohorts(self) -> dict[date, list[int]]:
        """For each month from the first with new buyers on: how many, and how many of them bought in each later one."""
        end = self.span.whole()[1]
        last = 12 * (end - DAY).year + (end - DAY).month - 1
        months = ", ".join(f"12 * year({it}) + month({it}) - 1" for it in ("first_at", "bought_at"))
        rows = self.ask(f"select {months}, count(distinct buyer) from events where bought_at < '{end}' group by 1, 2")
        counts = {(int(first), int(month)): int(count) for first, month, count in rows}
        start = min((first for first, _ in counts if first > last - COHORTS), default=last + 1)
        return {
            date(first // 12, first % 12 + 1, 1): [counts.get((first, it), 0) for it in range(first, last + 1)]
            for first in range(start, last + 1)
        }
