"""Plants one cause in each of 200 generated shops, and asks holdfast why revenue or the average order value changed.

Exits with 1 unless the planted cause comes first in 95 % of the shops, every answer's parts add up exactly, and its
totals and its causes' own numbers are those of the orders that were sent.

The shops are like those of src/reports/causes_shops_tests.rs, whose header says what they assume.
"""

import argparse
import itertools
import math
import random
import tempfile
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path
from urllib.parse import urlencode

from tests.checks.harness import CSV, RELEASE_BINARY, FailureError, Json, Server, document

CONFIG = """
[cluster]
partitions = 4
[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant"
time = "paid_at"
[table.columns]
id = "int"
merchant = "int"
channel = "int"
state = "int"
category = "int"
product = "int"
amount = "decimal(12,2)"
paid_at = "timestamp"
[[metric]]
name = "sales"
table = "orders"
group_by = ["channel", "state", "category", "product"]
select = ["count(*) as orders", "sum(amount) as amount"]
windows = ["day"]
[measure]
revenue = { value = "sales.amount" }
aov = { value = "sales.amount / sales.orders" }
"""
COLUMNS = ["channel", "state", "category", "product"]
CHANNEL, STATE, CATEGORY, PRODUCT = range(4)
EVENTS = ["drop", "rise", "vanished", "new", "price"]
# The standard deviation of the logarithm of one product's order values.
SPREAD = 0.4
DAYS = 7

# Values by column.
Group = dict[int, int]


@dataclass
class Order:
    span: int
    values: list[int]
    cents: int

    def is_in(self, group: Group) -> bool:
        return all(self.values[column] == value for column, value in group.items())


@dataclass
class Plant:
    group: Group
    # Factors of the group's orders in both spans, and of its later prices.
    orders: tuple[float, float]
    price: float


class Shop:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.orders, self.columns = 10 ** chance.uniform(3, 4), chance.choice([3, 4])
        self.channels, self.states, self.products = self.zipf(2, 4), self.zipf(8, 27), self.zipf(50, 500)
        sizes = self.zipf(5, 15)
        levels = [40 * chance.lognormvariate(0, 0.6) for _ in sizes]
        self.categories = self.pick(sizes, len(self.products))
        self.prices = [levels[category] * chance.lognormvariate(0, 0.5) for category in self.categories]

    def zipf(self, fewest: int, most: int) -> list[float]:
        skew = self.chance.uniform(0.7, 1.3)
        weights = [math.pow(rank + 1, -skew) for rank in range(self.chance.randint(fewest, most))]
        total = sum(weights)
        return [weight / total for weight in weights]

    def pick(self, shares: list[float], count: int) -> list[int]:
        return self.chance.choices(range(len(shares)), shares, k=count)

    def draw(self, count: int) -> list[list[int]]:
        picked = zip(*(self.pick(shares, count) for shares in (self.channels, self.states, self.products)), strict=True)
        return [[channel, state, self.categories[product], product] for channel, state, product in picked]

    def plant(self, event: str, size: int) -> Plant:
        uniform, values = self.chance.uniform, self.draw(1)[0]
        # A product with its category is no pair.
        choices = [it for it in itertools.combinations(range(self.columns), size) if it != (CATEGORY, PRODUCT)]
        later = {"drop": uniform(0.2, 0.6), "rise": uniform(1.6, 3), "vanished": 0}.get(event, 1)
        price = uniform(1.25, 2) ** self.chance.choice([1, -1]) if event == "price" else 1
        group = {column: values[column] for column in self.chance.choice(choices)}
        return Plant(group, (0 if event == "new" else 1, later), price)

    def is_material(self, plant: Plant, measure: str) -> bool:
        means = [price * math.exp(SPREAD**2 / 2) for price in self.prices]
        average = sum(share * mean for share, mean in zip(self.products, means, strict=True))
        # An order moves an average by as much as it differs from it.
        neutral = average if measure == "aov" else 0
        shares = {CHANNEL: self.channels, STATE: self.states}
        others = math.prod(shares[column][value] for column, value in plant.group.items() if column in shares)
        share = effect = variance = 0.0
        for product, category in enumerate(self.categories):
            if plant.group.get(CATEGORY, category) != category or plant.group.get(PRODUCT, product) != product:
                continue
            share += self.products[product] * others
            for span, mean in enumerate([means[product], means[product] * plant.price]):
                orders = self.orders * self.products[product] * others * plant.orders[span]
                effect += (2 * span - 1) * orders * (mean - neutral)
                variance += orders * ((mean - neutral) ** 2 + mean**2 * math.expm1(SPREAD**2))
        return share <= 0.5 and abs(effect) >= max(0.03 * self.orders * average, 5 * math.sqrt(variance))

    def sell(self, plant: Plant) -> list[Order]:
        chance, orders = self.chance, []
        drifts = [[chance.lognormvariate(0, 0.03) for _ in range(27)] for _ in range(PRODUCT)]
        for span, (trend, inflation) in enumerate([(1, 1), (chance.uniform(0.85, 1.2), chance.uniform(0.97, 1.05))]):
            # Too many orders come, and each stays with the chance that gives its group the right rate.
            most, count, time = 1.25 * max(plant.orders[span], 1), 0, 0.0
            while (time := time + chance.expovariate(1)) < self.orders * trend * most:
                count += 1
            for values in self.draw(count):
                order = Order(span, values, 0)
                factor, price = (plant.orders[span], plant.price**span) if order.is_in(plant.group) else (1, 1)
                drift = math.prod(drifts[column][values[column]] for column in range(PRODUCT)) ** span
                if chance.uniform(0, most) < factor * drift:
                    price *= self.prices[values[PRODUCT]] * inflation * chance.lognormvariate(0, SPREAD)
                    order.cents = round(100 * price)
                    if self.columns == PRODUCT:
                        values[PRODUCT] = 0
                    orders.append(order)
        return orders


def generate(chance: random.Random, measure: str, event: str, size: int) -> tuple[Group, list[Order]]:
    while True:
        shop = Shop(chance)
        for _ in range(50):
            if shop.is_material(plant := shop.plant(event, size), measure):
                return plant.group, shop.sell(plant)


def ask(server: Server, merchant: int, measure: str, orders: list[Order], first: date) -> Json:
    """Sends the orders, and waits for an exact answer that has them all."""
    days = [first + timedelta(day) for day in range(2 * DAYS)]
    lines = [",".join(["id", "merchant", *COLUMNS, "amount", "paid_at"])]
    for number, order in enumerate(orders):
        paid_at = f"{days[order.span * DAYS + number % DAYS]}T12:00:00Z"
        lines.append(",".join(map(str, [number, merchant, *order.values, Decimal(order.cents).scaleb(-2), paid_at])))
    server.request("POST", "/api/v1/ingest/orders?wait=30s", "\n".join(lines), CSV)
    count = f"select sum(orders) from sales_day where merchant = {merchant} and window_start >= '{first}'"
    server.until("the orders", lambda: str(server.exact(count, 0.1)[0][0]) == str(len(orders)))
    spans = {"previous_from": days[0], "previous_to": days[DAYS - 1], "from": days[DAYS], "to": days[-1]}
    parameters = urlencode({"measure": measure, "key": merchant, "by": COLUMNS} | spans, doseq=True)
    answer = document(server.request("GET", f"/api/v1/why?{parameters}"))
    if not answer["quality"]["exact"]:
        raise FailureError(f"shop {merchant}: the answer is not exact: {answer['quality']}")
    return answer


def group_of(cause: Json) -> Group:
    return {COLUMNS.index(group["name"]): int(group["value"]) for group in cause["groups"]}


def has_values(part: Json, orders: list[Order], measure: str) -> bool:
    for span, told in enumerate([part["before"], part["after"]]):
        cents = [order.cents for order in orders if order.span == span]
        divisor = 100 * len(cents) if measure == "aov" else 100
        if (told is None) != (divisor == 0):
            return False
        if divisor and (Decimal(sum(cents)) / divisor).quantize(Decimal(told), ROUND_HALF_UP) != Decimal(told):
            return False
    return True


def fault(answer: Json, orders: list[Order], measure: str) -> str | None:
    parts, change = [*answer["causes"], answer["rest"]], Decimal(answer["after"]) - Decimal(answer["before"])
    if not sum(Decimal(part["change"]) for part in parts) == change == Decimal(answer["change"]):
        return "the parts do not add up"
    if measure == "aov" and any(Decimal(it["mix"]) + Decimal(it["rate"]) != Decimal(it["change"]) for it in parts):
        return "mix and rate do not add up"
    if not has_values(answer, orders, measure):
        return "the totals are wrong"
    for cause in answer["causes"]:
        group = group_of(cause)
        if not has_values(cause, [order for order in orders if order.is_in(group)], measure):
            return "a cause's numbers are wrong"
        orders = [order for order in orders if not order.is_in(group)]
    return None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--shops", type=int, default=200, help="[%(default)s]")
    parser.add_argument("--seed", type=int, default=1, help="[%(default)s]")
    options = parser.parse_args()
    chance, found, sent = random.Random(options.seed), 0, 0
    first = datetime.now(UTC).date() - timedelta(2 * DAYS)
    with tempfile.TemporaryDirectory() as folder, Server(options.binary, Path(folder), CONFIG) as server:
        server.start()
        kinds = itertools.cycle(itertools.product(EVENTS, [1, 2], ["revenue", "aov"]))
        for merchant, (event, size, measure) in enumerate(itertools.islice(kinds, options.shops), 1):
            planted, orders = generate(chance, measure, event, size)
            answer = ask(server, merchant, measure, orders, first)
            if wrong := fault(answer, orders, measure):
                raise FailureError(f"shop {merchant}: {wrong}: {answer}")
            sent += len(orders)
            named = [group_of(cause) for cause in answer["causes"]]
            # A category's only product is as good as the category.
            if named and all(order.is_in(named[0]) == order.is_in(planted) for order in orders):
                found += 1
            else:
                shown = [{COLUMNS[column]: value for column, value in it.items()} for it in [planted, *named]]
                print(f"shop {merchant}, {measure}, {event}: planted {shown[0]}, but got {shown[1:]}")
    print(f"{sent:,} orders; all parts add up; the planted cause comes first in {found} of {options.shops} shops")
    if found < 0.95 * options.shops:
        raise SystemExit("that is less than 95 %")


if __name__ == "__main__":
    main()
