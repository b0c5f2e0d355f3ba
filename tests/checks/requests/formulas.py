"""What a generated measure means: aggregates over the rows of sources, and arithmetic that knows its rounding."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from fractions import Fraction

# A quotient has at least six digits after the point.
ROUNDING = Fraction(1, 2 * 10**6)
ADDING = ("count", "count distinct", "sum")


@dataclass(frozen=True)
class Source:
    name: str
    # Its rows, for DuckDB.
    sql: str
    time: str | None
    # Those that requests group and filter by.
    columns: tuple[str, ...]
    # The shortest window that it has: minute, hour or day.
    shortest: str
    # Of a metric.
    groups: tuple[str, ...] | None = None
    has_own_zones: bool = False


@dataclass(frozen=True)
class Level:
    kind: str
    # The days of `rolling`, the unit of `running`, or the column of `open`.
    detail: str = ""


@dataclass(frozen=True)
class Part:
    source: Source
    # count, count distinct, sum, min, max, percentile_cont or percentile_disc.
    function: str
    argument: str
    condition: str | None = None
    fraction: str = ""
    is_descending: bool = False
    is_money: bool = False
    is_in_minor_units: bool = False
    # Of all its amounts.
    currency: str | None = None
    # A metric's results have it.
    is_stored: bool = False
    first_by: str | None = None
    level: Level | None = None


@dataclass(frozen=True)
class Operation:
    left: "Formula"
    sign: str
    right: "Formula"


Formula = Part | Operation | Fraction


@dataclass(frozen=True)
class Figure:
    """`value` is None for null. Holdfast's may be `error` away, since it rounds quotients."""

    value: Fraction | None
    error: Fraction = Fraction()
    lacks_rate: bool = False

    def __str__(self) -> str:
        return "unknown" if self.lacks_rate else "null" if self.value is None else str(float(self.value))


NULL, ZERO, UNKNOWN = Figure(None), Figure(Fraction()), Figure(None, lacks_rate=True)


def parts_of(formula: Formula) -> list[Part]:
    if isinstance(formula, Operation):
        return parts_of(formula.left) + parts_of(formula.right)
    return [formula] if isinstance(formula, Part) else []


def with_parts(formula: Formula, change: Callable[[Part], Formula]) -> Formula:
    if isinstance(formula, Operation):
        return Operation(with_parts(formula.left, change), formula.sign, with_parts(formula.right, change))
    return change(formula) if isinstance(formula, Part) else formula


def at_level(formula: Formula, level: Level) -> Formula:
    return with_parts(formula, lambda it: replace(it, level=level, is_stored=it.is_stored and level.kind != "open"))


def of_first_rows(part: Part, who: str | None) -> Part:
    """Without `who`, the first of the rows that a distinct count counts."""
    counted = f"case when {part.condition or 'true'} then {part.argument} end"
    return replace(part, first_by=who or counted, is_stored=False)


def power_of_money(formula: Formula) -> int:
    if not isinstance(formula, Operation):
        return int(isinstance(formula, Part) and formula.is_money)
    left, right = power_of_money(formula.left), power_of_money(formula.right)
    return {"*": left + right, "/": left - right}.get(formula.sign, max(left, right))


def evaluate(formula: Formula, of_part: Callable[[Part], Figure]) -> Figure:
    if not isinstance(formula, Operation):
        return of_part(formula) if isinstance(formula, Part) else Figure(formula)
    left, right = evaluate(formula.left, of_part), evaluate(formula.right, of_part)
    if left.lacks_rate or right.lacks_rate:
        return UNKNOWN
    if left.value is None or right.value is None:
        return NULL
    match formula.sign:
        case "+":
            return Figure(left.value + right.value, left.error + right.error)
        case "-":
            return Figure(left.value - right.value, left.error + right.error)
        case "*":
            error = abs(left.value) * right.error + abs(right.value) * left.error + left.error * right.error
            return Figure(left.value * right.value, error)
    if abs(right.value) <= right.error:
        return NULL
    quotient = left.value / right.value
    return Figure(quotient, (left.error + abs(quotient) * right.error) / (abs(right.value) - right.error) + ROUNDING)
