"""Recognises the differences from MySQL that docs/mysql.md lists, each as narrowly as it can."""

import math
import re
from dataclasses import dataclass
from decimal import Decimal

from tests.checks.sql.mysql_queries import ARGUMENT, Term

NUMBERS = ("int", "decimal", "double")
TIMES = ("date", "timestamp", "time")


@dataclass(frozen=True)
class Cell:
    kind: str
    value: str | None

    @staticmethod
    def of(kind: str, sent: bytes | None) -> "Cell":
        """Drivers give the same value for a time with and without zeros behind its seconds."""
        value = None if sent is None else sent.decode(errors="replace")
        return Cell(
            kind, re.sub(r"\.0+$|(\.\d*[1-9])0+$", r"\1", value) if value and kind.startswith("time") else value
        )

    @property
    def text(self) -> str:
        return self.value or ""

    @property
    def number(self) -> Decimal | None:
        return Decimal(self.value) if self.value and self.kind in NUMBERS else None

    def leading(self) -> float:
        """The number that it begins with."""
        return float(found[0]) if (found := re.match(r" *[-+]?\d*\.?\d+(e-?\d+)?", self.text)) else 0

    def equals(self, other: "Cell") -> bool:
        if "double" in (self.kind, other.kind) and self.number is not None and other.number is not None:
            return float(self.number) == float(other.number)
        return self.value == other.value

    def __str__(self) -> str:
        return f"{self.kind} {self.value!r:.60}"


@dataclass(frozen=True)
class Difference:
    term: Term
    ours: Cell
    theirs: Cell
    # The values of the arguments in MariaDB.
    given: list[Cell]
    # MariaDB gives our answer if it computes the arguments first.
    agrees_step_by_step: bool = False

    @property
    def name(self) -> str:
        """The function, or the operator with `_` for its operands."""
        call = re.match(r"(?:select id % 3, )?(?!cast)(\w+)\(", self.term.form)
        return call[1] if call else ARGUMENT.sub("_", self.term.form)

    def is_of(self, names: str) -> bool:
        return bool(re.fullmatch(names, self.name))

    def has(self, *kinds: str) -> bool:
        return any(cell.kind in kinds for cell in self.given)

    def operands(self) -> list[Cell]:
        """The arguments that may be read as times."""
        kinds = [kind for _, kind in ARGUMENT.findall(self.term.form) if kind != "unit"]
        if re.search("[<=>]|between| in |greatest|least|case _|nullif", self.name):
            return self.given
        return [cell for cell, kind in zip(self.given, kinds, strict=False) if kind in TIMES]

    def is_near(self, share: float, distance: float) -> bool:
        ours, theirs = self.ours.number, self.theirs.number
        return ours is not None and theirs is not None and math.isclose(ours, theirs, rel_tol=share, abs_tol=distance)

    def is_rounded(self) -> bool:
        """Is it at most one in the last digit that MariaDB shows?"""
        return "." in self.theirs.text and self.is_near(0, 1.01 * 0.1 ** len(self.theirs.text.partition(".")[2]))

    def __str__(self) -> str:
        return f"{self.ours}, not {self.theirs}, for {', '.join(map(str, self.given[:4]))}"


def is_time(cell: Cell) -> bool:
    """Also a text that is one, as far as this generator writes them."""
    is_written = re.match(r"\d{4}(?:[-/]\d\d?[-/]\d|0705)|-?(1 )?\d+:\d\d", cell.text) and "02-30" not in cell.text
    return bool(is_written) and len(cell.text) <= 26 and not cell.text.startswith("0000")


def fields(cell: Cell) -> list[int]:
    """Of a time, however it is written."""
    return ([int(it) for it in re.findall(r"^\d{4}|\d\d?", cell.text)] + [0] * 9)[:9]


def one_collation(it: Difference) -> bool:
    """MariaDB gives these results a collation of their own."""
    has_own = any(re.match("json_(type|quote|unquote)", part.form) for part in it.term.arguments)
    return has_own and bool(
        re.search("[<=>]|select|regexp|like|between| in |case _|instr|locate|position|cmp|st$|field", it.name)
    )


def quotients(it: Difference) -> bool:
    divides = it.is_of(r"\(_ / _\)|avg") and it.ours.kind == "decimal" and (it.is_rounded() or it.is_near(0, 5e-7))
    # MariaDB goes on with nine digits of a quotient.
    return divides or (" / " in it.term.sql() and it.is_near(1e-6, 1e-8))


def dates(it: Difference) -> bool:
    counts_days = it.is_of(r"\(_ [-+] _\)") and it.has("date") and it.ours.kind in ("date", "int")
    is_same_time = it.ours.kind in TIMES and it.theirs.kind in ("text", "date") and fields(it.ours) == fields(it.theirs)
    keeps_hours = it.is_of("greatest|least") and it.theirs.kind == "date" and it.ours.text[:10] == it.theirs.text
    is_midnight = any(
        is_time(cell)
        and ":" not in cell.text
        and (it.is_of("timediff") or (re.search("{time}|extract", it.term.form) and cell.kind == "text"))
        for cell in it.operands()
    )
    return counts_days or is_same_time or keeps_hours or is_midnight


def fractions_of_seconds(it: Difference) -> bool:
    if it.is_of("time_to_sec|unix_timestamp"):
        return "." in it.theirs.text and it.is_near(0, 0.999999)
    if it.is_of("maketime") and re.search(r"\de\d", it.given[2].text):
        return it.ours.text.endswith(f":{it.given[2].text.partition('e')[0]:0>2}")
    if it.ours.kind in TIMES and it.ours.value and re.search(r":\d\d\.\d", it.theirs.text):
        ours, theirs = (float(cell.text.rpartition(":")[2]) for cell in (it.ours, it.theirs))
        return not 1 <= abs(ours - theirs) <= 59
    return re.sub(r"(:\d\d)\.\d{1,6}", r"\1", it.theirs.text) == it.ours.value != ""


def signed_ints(it: Difference) -> bool:
    ours, theirs = it.ours.number, it.theirs.number
    return ours is not None and ours < 0 and (theirs == ours + 2**64 or it.is_of(r"cast\(_ as unsigned\)"))


def ranges_of_times(it: Difference) -> bool:
    takes_times = it.has(*TIMES) or re.search(r"\{(time|date)", it.term.form)
    has_no_time = takes_times and any(cell.value is not None and not is_time(cell) for cell in it.operands())
    is_null = (
        it.ours.value is None or it.term.form.startswith("select") or it.is_of(r"\(_ <=> _\)|case _ when.*|nullif")
    )
    has_zero = re.match(r"0000-|\d{4}-00|\d{4}-\d\d-00", it.theirs.text)
    is_early = it.is_of("from_unixtime") and it.theirs.value is None and not 0 <= it.given[0].leading() < 2**31
    is_early |= it.is_of("unix_timestamp|convert_tz") and not "1970-01-02" < it.given[0].text < "2038"
    is_long = "838:59:59" in it.theirs.text or (it.is_of("microsecond") and it.theirs.text == "999999")
    is_long |= it.ours.kind == "time" and it.theirs.value is None and abs(it.ours.leading()) > 838
    return bool(is_null and (has_no_time or has_zero)) or is_early or is_long


def doubles(it: Difference) -> bool:
    is_cut = bool(re.search(r"\b(std\w*|var\w+|pi|round|truncate|floor|ceil\w*)\(", it.term.sql()))
    is_cut = is_cut and not it.is_of("round|truncate") and it.is_rounded()
    overflows = it.is_of("std.*|var.*") and any(abs(cell.leading()) > 1e150 for cell in it.given)
    has_zeros = it.is_of(r"round|truncate|mod|\(_ (mod|%|\*) _\)") and it.is_near(0, 0)
    return (it.theirs.kind == "double" and (it.is_near(1e-12, 1e-12) or is_cut or overflows)) or has_zeros


def oddities_of_mariadb(it: Difference) -> bool:
    given = [cell.value for cell in it.given]
    return (
        (it.is_of("replace") and given[2] is None and it.ours.value is None)
        or (it.is_of("json_.*") and "{a" in given and it.ours.value is None)
        or (it.is_of("json_extract") and len(given) > 2 and sorted(it.ours.text) == sorted(it.theirs.text))
        or (it.is_of("json_contains") and len(given) == 3 and (it.ours.value, it.theirs.value) == (None, "0"))
        or (it.is_of("json_quote") and not it.has("text") and it.theirs.value is None)
        or (it.is_of("insert|[lr]pad") and it.given[0].kind != "text" and not it.given[-1].text.isascii())
        or (it.has("time") and it.ours.kind == "time" and (it.theirs.kind, it.theirs.value) == ("timestamp", None))
        or (it.is_of("locate") and given[0] == "" and not it.given[1].text.isascii())
        # A quotient that is computed first is rounded, which holdfast must not do.
        or (it.agrees_step_by_step and " / " not in it.term.sql())
    )


LISTED = [
    one_collation,
    quotients,
    dates,
    fractions_of_seconds,
    signed_ints,
    ranges_of_times,
    doubles,
    oddities_of_mariadb,
]


def listed(difference: Difference) -> str:
    return next((rule.__name__.replace("_", " ") for rule in LISTED if rule(difference)), "")


def is_passed_on(cause: Difference, outer: Difference) -> bool:
    """Does a difference in an argument explain that of the call? A quotient's digits do not explain a wrong amount."""
    is_arithmetic = outer.is_of(r"\(_ [-+*/] _\)|abs|round") and cause.term in outer.term.arguments[:1]
    return not (quotients(cause) and is_arithmetic) or outer.is_rounded() or outer.is_near(1e-5, 0)
