"""Generates metrics and measures: the text of each for holdfast, and beside it what that text means."""

import random
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cached_property

from tests.checks.harness import Json
from tests.checks.requests import sources
from tests.checks.requests.formulas import (
    ADDING,
    Formula,
    Level,
    Operation,
    Part,
    at_level,
    of_first_rows,
    parts_of,
    power_of_money,
    with_parts,
)
from tests.checks.requests.shop import Shop
from tests.checks.requests.sources import Relation

GRAINS = ["minute", "hour", "day", "week", "month"]
WINDOWS = [["hour", "day"], ["hour", "day"], ["day"], ["day"], ["day", "month"], ["day", "week"], ["hour"], GRAINS]
FUNCTIONS = ["sum"] * 6 + ["count", "count", "count distinct", "count distinct", "avg", "min", "max"]
PERCENTILES = ["median", "percentile_cont", "percentile_disc"]
MOST_PARTS = 6


@dataclass(frozen=True)
class Term:
    text: str
    formula: Formula


@dataclass(frozen=True)
class Measure:
    name: str
    formula: Formula
    # Its keys in [measure]. None: it is a metric's aggregate.
    definition: Json | None
    is_apart: bool

    @cached_property
    def parts(self) -> list[Part]:
        return list(dict.fromkeys(parts_of(self.formula)))

    @cached_property
    def columns(self) -> list[str]:
        return [it for it in self.parts[0].source.columns if all(it in part.source.columns for part in self.parts)]

    @cached_property
    def groups(self) -> list[str]:
        """The columns that it has without the scope `rows`, and in SQL."""
        of_metrics = [part.source.groups for part in self.parts if part.source.groups is not None]
        return [it for it in self.columns if all(it in groups for groups in of_metrics)]

    @cached_property
    def grains(self) -> list[str]:
        return GRAINS[max(GRAINS.index(part.source.shortest) for part in self.parts) :]

    @cached_property
    def levels(self) -> set[str]:
        return {part.level.kind for part in self.parts if part.level}

    @cached_property
    def is_partly_level(self) -> bool:
        return bool(self.levels) and not all(part.level for part in self.parts)

    @cached_property
    def has_own_zones(self) -> bool:
        return any(part.source.has_own_zones for part in self.parts)


class Definitions:
    def __init__(self, shop: Shop, seed: int) -> None:
        self.shop, self.dice = shop, random.Random(f"definitions {seed}")
        tables = sources.tables(shop)
        self.views = sources.views(shop, self.dice)
        self.relations = {it.source.name: it for it in tables + self.views}
        self.metrics: list[Json] = []
        self.measures: list[Measure] = []
        for table in ["orders", "orders", "orders", "refunds", "stock"]:
            self.add_metric(self.relations[table], has_own_zones=not self.metrics and self.dice.random() < 0.4)
        for relation in [tables[0], *self.relations.values()] * 2:
            self.add_from(relation)
        for _ in range(20):
            self.add_timed()
        for _ in range(20):
            self.add_arithmetic()

    def new_name(self) -> str:
        """Unlike all others, so that no error suggests it for another."""
        return "".join(self.dice.choice("bdfgklmnprstv") + self.dice.choice("aeiou") for _ in range(4))

    def add(self, name: str, formula: Formula, definition: Json | None) -> None:
        parts = parts_of(formula)
        is_apart = self.shop.money.kind == "apart" and any(it.is_money and not it.currency for it in parts)
        currencies = {
            it.currency or (self.shop.money.has_rates and self.shop.money.currency) for it in parts if it.is_money
        }
        columns = [(it.is_stored and it.source.groups) or it.source.columns for it in parts]
        lacks_currency = is_apart and any("currency" not in own for own in columns)
        # The manual refuses these definitions.
        if len(currencies) <= 1 and not lacks_currency and len(parts) <= MOST_PARTS:
            self.measures.append(Measure(name, formula, definition, is_apart))

    def aggregate(self, relation: Relation, functions: list[str]) -> Term:
        dice, function = self.dice, self.dice.choice(functions)
        cents = relation.cents if self.shop.money.has_minor_units else []
        if function.startswith("count"):
            columns = [it for it in relation.source.columns if it in ("buyer", "product", "channel")]
            argument = dice.choice(columns[:1] * 3 + columns + (["*"] * 6 if function == "count" else []))
        else:
            argument = dice.choice(dice.choice([relation.numbers, *[relation.amounts + cents or relation.numbers] * 2]))
        condition = relation.condition(dice) if dice.random() < 0.3 else None
        is_money = argument in relation.amounts + cents
        part = Part(relation.source, function, "1" if argument == "*" else argument, condition)
        part = replace(part, is_money=is_money, is_in_minor_units=argument in cents)
        text, formula = f"{function}({argument})", part
        match function:
            case "count distinct":
                text = f"count(distinct {argument})"
            case "median":
                formula = replace(part, function="percentile_cont", fraction="0.5")
            case "percentile_cont" | "percentile_disc":
                fraction, order = dice.choice(["0", "0.1", "0.25", "0.5", "0.9", "1"]), dice.choice(["", "", " desc"])
                text = f"{function}({fraction}) within group (order by {argument}{order})"
                formula = replace(part, fraction=fraction, is_descending=bool(order))
        text += f" filter (where {condition})" if condition else ""
        if function == "avg":
            count = replace(part, function="count", is_money=False, is_in_minor_units=False)
            return Term(text, Operation(replace(part, function="sum"), "/", count))
        return Term(text, formula)

    def add_metric(self, table: Relation, *, has_own_zones: bool) -> None:
        dice, name, rows = self.dice, self.new_name(), table.source
        groups = [it for it in rows.columns if it in ("channel", "status", "gift", "product") and dice.random() < 0.6]
        groups += ["currency"] if "currency" in rows.columns and dice.random() < 0.8 else []
        where = table.condition(dice) if dice.random() < 0.5 else None
        windows = dice.choice([it for it in WINDOWS if rows.shortest == "minute" or it[0] == "day"])
        sql = f"{rows.sql} where {rows.time} is not null and {where or 'true'}"
        source = replace(rows, name=name, sql=sql, shortest=windows[0], groups=("seller", *groups))
        relation = replace(table, source=replace(source, has_own_zones=has_own_zones), definition=None)
        self.relations[name] = relation
        terms = {self.new_name(): self.aggregate(relation, ["sum"] if n == 0 else FUNCTIONS) for n in range(4)}
        select = [f"{term.text} as {column}" for column, term in terms.items()]
        for term in terms.values():
            if term.text.startswith("avg") and dice.random() < 0.5:
                select += [f"{function}{term.text[3:]} as {self.new_name()}" for function in ("sum", "count")]
        self.metrics.append(
            {"name": name, "table": rows.name, "group_by": groups, "select": select, "windows": windows}
            | ({"where": where} if where else {})
            | ({"zone_by": "zone"} if has_own_zones else {})
        )
        for column, term in terms.items():
            formula = term.formula
            if isinstance(formula, Part) and formula.function != "count distinct":
                has_currency = "currency" in groups or "currency" not in rows.columns
                formula = replace(formula, is_stored=has_currency or not formula.is_money)
            self.add(f"{name}.{column}", formula, None)
            if isinstance(formula, Part) and formula.is_stored and dice.random() < 0.4:
                self.add_of_results(column, formula)

    def add_of_results(self, column: str, part: Part) -> None:
        """An aggregate over a metric's own column."""
        more = self.relations[part.source.name].condition(self.dice, part.source.groups)
        value = f"{part.function.replace('count', 'sum')}({column})" + (f" filter (where {more})" if more else "")
        condition = " and ".join(f"({it})" for it in (part.condition, more) if it) or None
        self.add(self.new_name(), replace(part, condition=condition), {"from": part.source.name, "value": value})

    def add_from(self, relation: Relation) -> None:
        dice, source, money = self.dice, relation.source, self.shop.money
        term = self.aggregate(relation, FUNCTIONS + PERCENTILES)
        if dice.random() < 0.15:
            term = self.combined(term, self.aggregate(relation, FUNCTIONS))
        if source.time is None:
            term = Term(term.text, at_level(term.formula, Level("current")))
        elif dice.random() < 0.25:
            term = self.timed(term)
        definition = {"from": source.name, "value": term.text} | ({"time": "paid_at"} if source.name == "nets" else {})
        formula = term.formula
        if money.has_column and "currency" not in source.columns and any(it.is_money for it in parts_of(formula)):
            definition["currency"] = code = dice.choice([money.currency or "USD", "EUR"])
            formula = with_parts(formula, lambda it: replace(it, currency=code) if it.is_money else it)
        self.add(self.new_name(), formula, definition)

    def timed(self, term: Term) -> Term:
        """With a function around it that says when its rows count. Unchanged if none applies."""
        dice, parts = self.dice, parts_of(term.formula)
        if any(it.level for it in parts):
            return term
        relations = [self.relations[it.source.name] for it in parts]
        levels = [Level("balance"), Level("latest"), Level("rolling", dice.choice(["1", "2", "7", "28", "366"]))]
        levels += [Level("running", dice.choice(["month", "quarter", "year"]))]
        levels += [Level("open", it) for it in relations[0].ends[1:] or relations[0].ends]
        levels = [it for it in levels if it.kind != "open" or all(it.detail in other.ends for other in relations)]
        if not any(it.first_by for it in parts):
            if dice.random() < 0.35 and all("buyer" in it.source.columns for it in parts):
                return self.of_newcomers(term)
            levels.append(Level("current"))
        level = dice.choice(levels)
        detail = level.detail and (f", '{level.detail}'" if level.kind == "running" else f", {level.detail}")
        return Term(f"{level.kind}({term.text}{detail})", at_level(term.formula, level))

    def of_newcomers(self, term: Term) -> Term:
        parts = parts_of(term.formula)
        who = None if all(it.function == "count distinct" for it in parts) and self.dice.random() < 0.7 else "buyer"
        arguments = f"{term.text}, {who}" if who else term.text
        if all(it.function in ADDING for it in parts) and self.dice.random() < 0.5:
            formula = with_parts(term.formula, lambda it: Operation(it, "-", of_first_rows(it, who)))
            return Term(f"returning({arguments})", formula)
        return Term(f"new({arguments})", with_parts(term.formula, lambda it: of_first_rows(it, who)))

    def combined(self, left: Term, right: Term) -> Term:
        powers = power_of_money(left.formula), power_of_money(right.formula)
        if powers[0] < powers[1]:
            return self.combined(right, left)
        sign = self.dice.choice("+--//" if powers[0] == powers[1] else "//*")
        if self.dice.random() < 0.2:
            # To divide minor units by 100 is refused.
            has_minor_units = any(it.is_in_minor_units for it in parts_of(left.formula))
            number = self.dice.choice(["40" if has_minor_units else "100", "0.5", "3"])
            right, sign = Term(number, Fraction(number)), self.dice.choice("**//+")
        return Term(f"({left.text} {sign} {right.text})", Operation(left.formula, sign, right.formula))

    def named(self) -> Term:
        measure = self.dice.choice([it for it in self.measures if len(parts_of(it.formula)) <= 2])
        return Term(measure.name, measure.formula)

    def add_timed(self) -> None:
        term = self.timed(self.named())
        self.add(self.new_name(), term.formula, {"value": term.text})

    def add_arithmetic(self) -> None:
        term = self.combined(self.named(), self.named())
        term = self.timed(term) if self.dice.random() < 0.2 else term
        self.add(self.new_name(), term.formula, {"value": term.text})
