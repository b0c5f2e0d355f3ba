"""Generates requests that the manual allows, without regard to what holdfast answers exactly."""

import random
from dataclasses import dataclass
from datetime import timedelta

from tests.checks.harness import Json
from tests.checks.requests.definitions import Measure
from tests.checks.requests.periods import Days, add_months, previous_of, span_of
from tests.checks.requests.shop import CURRENCIES, SELLERS, VALUES, Shop

SPANS = ["today", "today", "yesterday", "2d", "7d", "14d", "15d", "30d", "90d", "400d"]
SPANS += [f"{which}_{unit}" for which in ("this", "last") for unit in ("week", "month", "quarter", "year")]
KNOWN: dict[str, list[object]] = {"seller": [*SELLERS], "currency": [*CURRENCIES, None], **VALUES}
# The longest span that is asked for by each grain. Longer ones add only rows.
MOST_DAYS = {"minute": 2, "hour": 14, "day": 100, "week": 400, "month": 3660}


@dataclass(frozen=True)
class Question:
    measures: list[Measure]
    # Of POST /api/v1/measures.
    body: Json

    def changed(self, **keys: object) -> "Question":
        """None leaves a key out."""
        return Question(self.measures, {key: it for key, it in (self.body | keys).items() if it is not None})


def shared(lists: list[list[str]]) -> list[str]:
    return [it for it in lists[0] if all(it in other for other in lists)]


class Questions:
    def __init__(self, shop: Shop, measures: list[Measure], dice: random.Random) -> None:
        self.shop, self.measures, self.dice = shop, measures, dice

    def days(self) -> Days:
        dice = self.dice
        near = dice.choice([*self.shop.landmarks, *[self.shop.today] * 4])
        if dice.random() < 0.2:
            first = add_months(near.replace(day=1), -dice.choice([0, 0, 1, 2]))
            return Days(first, add_months(first, dice.choice([1, 1, 2, 3, 12])))
        count = dice.choice([1, 1, 2, 3, 7, 10, 29, 60, 366, 1200])
        first = near - timedelta(dice.randint(-1, count))
        return Days(first, first + timedelta(count))

    def spans(self) -> Json:
        dice = self.dice
        body = dice.choices([{"span": dice.choice(SPANS)}, self.days().written(), {}], [10, 10, 1])[0]
        previous = {f"previous_{key}": day for key, day in self.days().written().items()}
        comparisons = [{"compare": it} for it in ("none", "previous", "previous", "weekdays", "year", "year")]
        body |= dice.choice([{}, {}, previous, *comparisons])
        return body | ({"week_start": dice.randint(1, 7)} if dice.random() < 0.3 else {})

    def merchants(self, measures: list[Measure]) -> Json:
        """With `zone_by`, a zone is that of the merchant. The manual tells to give it, and most do."""
        dice, seller = self.dice, self.dice.choice(SELLERS)
        own = {"keys": [seller], "timezone": self.shop.zone_of(seller)}
        keys = dice.choice([{}, {"keys": [seller]}, {"keys": dice.sample([*SELLERS, 99], 2)}])
        if any(it.has_own_zones for it in measures):
            return own if dice.random() < 0.9 else keys
        return dice.choice([own, keys, keys, keys | {"timezone": dice.choice(self.shop.zones)}])

    def values(self, column: str) -> list[object]:
        if column in ("amount", "due"):
            known = [order[column] for order in self.dice.sample(self.shop.tables["orders"], 6)]
        else:
            known = KNOWN[column]
        return self.dice.choices(known, k=self.dice.randint(1, 8 if column == "buyer" else 4))

    def filter(self, column: str) -> Json:
        values, test = self.values(column), self.dice.choice(["in", "in", "not_in"])
        ends = sorted((it for it in values if it is not None), key=lambda it: (len(str(it)), str(it)))
        if ends and column in ("amount", "due", "qty", "buyer", "product") and self.dice.random() < 0.6:
            both = {"from": ends[0], "to": ends[-1]}
            return {"column": column} | self.dice.choice([both, {"from": ends[0]}, {"to": ends[-1]}])
        return {"column": column, test: values}

    def grain(self, body: Json, grains: list[str]) -> Json:
        span = span_of(body, self.shop.today)
        longest = max(len(span), len(previous_of(body, span) or span))
        fitting = [it for it in grains if longest <= MOST_DAYS[it]]
        weights = [{"minute": 1, "hour": 20, "day": 10}.get(it, 5) for it in fitting]
        return {"grain": self.dice.choices(fitting, weights)[0]}

    def currency(self) -> Json:
        return (
            {"currency": self.dice.choice(CURRENCIES)} if self.shop.money.has_rates and self.dice.random() < 0.3 else {}
        )

    def page(self, body: Json) -> Json:
        dice = self.dice
        names = [*body["measures"], *body.get("by", []), *["window"] * ("grain" in body)]
        order = [dice.choice(["", "-"]) + name for name in dice.sample(names, min(len(names), dice.randint(1, 2)))]
        options = {"order": order, "limit": dice.choice([1, 3, 10, 5000]), "offset": dice.choice([0, 1, 4, 50])}
        return {key: it for key, it in options.items() if dice.random() < (0.1 if key == "offset" else 0.35)}

    def any(self, least_measures: int = 1, allowed_columns: list[str] | None = None) -> Question:
        dice = self.dice
        count = max(least_measures, dice.choice([1, 1, 1, 1, 2, 2, 3, 5]))
        measures = dice.sample(self.measures, min(count, len(self.measures)))
        columns = shared([it.columns for it in measures] + ([allowed_columns] if allowed_columns else []))
        body = {"measures": [it.name for it in measures]} | self.spans() | self.merchants(measures) | self.currency()
        by = dice.sample(columns, min(len(columns), dice.choice([0, 0, 0, 1, 1, 1, 2, 3])))
        filters = [self.filter(dice.choice(columns)) for _ in range(dice.choice([0, 0, 0, 1, 1, 2])) if columns]
        body |= ({"by": by} if by else {}) | ({"filters": filters} if filters else {})
        if dice.random() < 0.4:
            body |= self.grain(body, shared([it.grains for it in measures]))
        return Question(measures, body | self.page(body))
