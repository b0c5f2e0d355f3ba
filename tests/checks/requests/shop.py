"""A small shop from a seed: its zones, its money, and rows at the times and with the values where mistakes show."""

import random
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

from tests.checks.harness import Json

# Santiago and the Azores change their clocks at midnight. Adelaide, Kolkata and Kathmandu have hours of their own.
ZONES = ["UTC", "Europe/Berlin", "America/New_York", "America/Santiago", "Atlantic/Azores", "Pacific/Auckland"]
ZONES += ["Asia/Shanghai", "Australia/Adelaide", "Asia/Kolkata", "Asia/Kathmandu", "Pacific/Honolulu"]
SELLERS = [1, 2, 3, 4]
CURRENCIES = ["USD", "EUR", "JPY", "KWD"]
MONEY_KINDS = ["rates by day", "apart", "none", "rates with gaps", "rates without a day"]
# No token lists a name with this, nor a column with such a value.
SECRET = "zzhush"
VALUES: dict[str, list[object]] = {
    "channel": ["web", "web", "app", "App", "", None, "it's", 'a "b", c\\', "店:%"],
    "status": ["paid", "paid", "paid", "sent", "void", None],
    "category": ["toys", "tools", "", None, "' or 1=1 --"],
    "gift": [True, False, False, None],
    "buyer": [*range(1, 25), None],
    "product": [1, 2, 3, 10, 11, -4, None],
    "qty": [1, 1, 2, 3, 10, 0, None],
}
TYPES = {
    **dict.fromkeys(["id", "seller", "buyer", "product", "qty", "cents", "units", "order_id"], "int"),
    **dict.fromkeys(["channel", "status", "category", "currency", "zone", f"{SECRET}_note"], "text"),
    **dict.fromkeys(["amount", "discount", "price", "fee"], "decimal(12,2)"),
    **dict.fromkeys(["paid_at", "closed_at"], "timestamp"),
    **dict.fromkeys(["due", "day"], "date"),
    f"{SECRET}_cost": "int",
    "gift": "bool",
    "kg": "decimal(8,3)",
    "effort": "double",
    "rate": "decimal(12,6)",
}
TIMES = {"orders": "paid_at", "refunds": "paid_at", "stock": "day", "fees": "day"}
LEAP_DAY = date(2024, 2, 29)
MOST_RATE_AGE = 7


@dataclass(frozen=True)
class Money:
    kind: str
    currency: str | None
    has_minor_units: bool
    # Otherwise all decimals are money.
    lists_amounts: bool

    @property
    def has_column(self) -> bool:
        return self.kind != "none"

    @property
    def has_rates(self) -> bool:
        return self.kind.startswith("rates")

    @property
    def is_by_day(self) -> bool:
        return self.kind in ("rates by day", "rates with gaps")


def clock_changes(zone: str) -> list[datetime]:
    """Those of 2024, each to within an hour."""

    def differs(at: datetime, step: timedelta) -> bool:
        return at.astimezone(ZoneInfo(zone)).utcoffset() != (at + step).astimezone(ZoneInfo(zone)).utcoffset()

    days = [datetime(2024, 1, 1, tzinfo=UTC) + timedelta(n) for n in range(366)]
    hours = [day + timedelta(hours=n) for day in days if differs(day, timedelta(1)) for n in range(24)]
    return [hour + timedelta(hours=1) for hour in hours if differs(hour, timedelta(hours=1))]


class Shop:
    def __init__(self, seed: int, now: datetime) -> None:
        self.dice = dice = random.Random(f"shop {seed}")
        self.now, self.today = now, now.date()
        self.zones = dice.sample(ZONES, len(SELLERS))
        self.zone = self.zones[0]
        self.clusters_zone = ZoneInfo(self.zone)
        kind = MONEY_KINDS[seed % len(MONEY_KINDS)]
        currency = dice.choice(CURRENCIES) if kind.startswith("rates") or dice.random() < 0.6 else None
        has_minor_units = dice.random() < 0.6 and (kind != "none" or currency is not None)
        self.money = Money(kind, currency, has_minor_units, lists_amounts=has_minor_units or dice.random() < 0.7)
        self.currencies: list[str | None] = [*CURRENCIES * 20]
        if kind in ("apart", "rates with gaps") and dice.random() < 0.4:
            self.currencies.append(None)
        self.changes = [at for zone in self.zones for at in clock_changes(zone)] or clock_changes("Europe/Berlin")
        self.landmarks = [LEAP_DAY, LEAP_DAY, date(2023, 2, 28), date(2025, 3, 1), date(2024, 1, 1), date(2024, 7, 1)]
        self.landmarks += [at.date() for at in self.changes]
        self.tables = self.make_tables()

    def zone_of(self, seller: int) -> str:
        return self.zones[seller - 1]

    def instant(self) -> datetime:
        dice = self.dice
        if dice.random() < 0.15:
            return dice.choice(self.changes) + timedelta(minutes=15 * dice.randint(-8, 8))
        near = dice.choice(self.landmarks) + timedelta(dice.randint(-2, 2))
        ago = dice.choice([0, 0, 1, dice.randint(0, 15), dice.randint(0, 70), dice.randint(0, 500)])
        ago = dice.choices([ago, dice.randint(360, 372), -dice.randint(1, 9)], [8, 1, 1])[0]
        day = near if dice.random() < 0.4 else self.today - timedelta(ago)
        midnight = datetime.combine(day, time(), ZoneInfo(dice.choice(self.zones))).astimezone(UTC)
        later = [timedelta(), -timedelta(microseconds=1), timedelta(hours=dice.randrange(24))]
        return midnight + dice.choices([*later, timedelta(seconds=dice.randrange(86_400))], [2, 1, 2, 5])[0]

    def value(self, column: str) -> object:
        dice = self.dice
        if column in VALUES:
            return dice.choice(VALUES[column])
        number = dice.choices([dice.randint(1, 99_999), 1000, 0, -dice.randint(1, 5000), None], [30, 4, 2, 2, 2])[0]
        match column, TYPES[column]:
            case "seller", _:
                return dice.choices(SELLERS, [6, 5, 4, 1])[0]
            case "currency", _:
                return dice.choice(self.currencies)
            case _, "text":
                return f"{SECRET} {dice.randrange(4)}"
            case _, "timestamp":
                return self.instant().isoformat() if dice.random() < 0.98 else None
            case _, "date":
                return str(self.instant().date())
            case _, "double":
                return number and number / 8
            case _, "int":
                return number
            case _:
                return None if number is None else f"{number / 100:.2f}"

    def rows(self, count: int, columns: str) -> list[Json]:
        names = [name for name in columns.split() if name != "currency" or self.money.has_column]
        return [{"id": number} | {name: self.value(name) for name in names} for number in range(count)]

    def orders(self) -> list[Json]:
        columns = "seller buyer channel status gift qty currency amount discount cents kg effort paid_at"
        orders = self.rows(260, f"{columns} {SECRET}_note {SECRET}_cost")
        # Two first orders at one instant are both new.
        orders += [order | {"id": 1000 + order["id"], "channel": self.value("channel")} for order in orders[:12]]
        for order in orders:
            start = datetime.fromisoformat(order["paid_at"] or self.now.isoformat())
            closed = self.dice.choice([start + timedelta(hours=self.dice.randrange(90)), self.instant(), start, None])
            due = self.dice.choice([start.date() + timedelta(self.dice.randrange(5)), LEAP_DAY, None])
            order["closed_at"] = closed and closed.isoformat()
            order["due"] = due and str(due)
            order["zone"] = None if order["seller"] == 1 else self.zone_of(order["seller"])
        return orders

    def make_tables(self) -> dict[str, list[Json]]:
        orders = self.orders()
        items = self.rows(300, "product qty price")
        for item in items:
            order = self.dice.choice(orders)
            item |= {"seller": order["seller"], "order_id": order["id"]}
        tables = {
            "orders": orders,
            "items": items,
            "refunds": self.rows(70, "seller buyer channel status currency amount cents paid_at"),
            "stock": self.rows(120, "seller product channel units day"),
            "fees": self.rows(50, "seller channel fee day"),
            "shelves": self.rows(25, "seller product channel currency units price"),
            "products": self.rows(11, "category"),
        }
        if self.money.has_rates:
            tables["rates"] = [{"id": number} | rate for number, rate in enumerate(self.rates(tables))]
        return tables

    def rates(self, tables: dict[str, list[Json]]) -> list[Json]:
        # How many there are depends on the date, which must not change what else a seed gives.
        dice = random.Random(self.dice.random())
        foreign = [code for code in CURRENCIES if code != self.money.currency]

        def rate() -> str:
            return f"{dice.randint(5_000, 3_000_000) / 10**6:.6f}"

        if not self.money.is_by_day:
            return [{"currency": code, "rate": rate()} for code in foreign]
        times = [row[column] for table, column in TIMES.items() for row in tables[table] if row[column]]
        days = {date.fromisoformat(at[:10]) + timedelta(near) for at in times for near in (-1, 0, 1)}
        has_gaps, rates = self.money.kind == "rates with gaps", list[Json]()
        for code in foreign:
            last = date.min
            for day in sorted(days):
                if (day - last).days > MOST_RATE_AGE or dice.random() < 0.3:
                    age = MOST_RATE_AGE + 1 if has_gaps and dice.random() < 0.04 else dice.choice([0, 0, 2, 6, 7])
                    last = max(day - timedelta(age), last + timedelta(1))
                    rates.append({"currency": code, "day": str(last), "rate": rate()})
        # A rate that is given twice counts once. Two that differ are none.
        return rates + rates[::20] + [it | {"rate": rate()} for it in rates[7::90] if has_gaps]
