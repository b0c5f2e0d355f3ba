"""Random queries in MySQL's dialect over one small table. Their functions are those of docs/functions.md."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

from tests.checks.harness import REPOSITORY

MANUAL = REPOSITORY / "docs" / "functions.md"
ROWS = 16

# Of each kind, for the table and for literals. All but the numbers are quoted there.
VALUES = {
    "int": "0|1|2|3|5|7|12|-1|-3|42|100|255|2024",
    "number": "0.00|1.00|0.50|1.50|2.50|-0.50|-2.75|19.99|100.10|1234.56|0.07",
    "double": "0e0|1e0|0.5e0|2.5e0|-1.5e0|0.1e0|19.99e0|1234.5678e0|1e-3|3e0",
    "text": "web|Web|WEB|web |app| app|a|A|ä|b|e|É|café|Cafe|Müller|Straße|strasse|中文|Яблоко|a,b,c|a b|50%|a_b|,|",
    "numeral": "12|7|007|1.5|-3| 42|3 apples|1e2|0|2.50|.5|+4",
    "date": "2024-02-29|2023-12-31|2024-01-01|2021-01-03|2024-07-05|2000-03-31|1999-11-30|2026-10-11",
    "timestamp": "2024-02-29 23:59:59|2024-01-01 00:00:00|2023-12-31 12:00:00|2024-01-03 09:05:07|2024-02-22 00:30:00",
    "loose_time": "2024-7-5|2024/02/29|2024-01-01 6:5:4|20240705|2024-01-01T10:00:00|2023-12-31|2024-02-30",
    "time": "00:00:00|09:30:00|9:30|23:59:59|120:30:00|-01:15:00|12:00:01|1 01:00:00",
    "json": '{"a": 1, "b": "Web"}|{"a": {"b": [1, 2.5]}, "c": null}|[1, "é", true]|[]|"web"|1|{"b": "x"}|{a',
    "path": "$|$.a|$.b|$.a.b|$.a.b[1]|$[0]|$[1]|$.c|$[*]|$.*",
    "regexp": "^w|b$|[a-c]+|e|É|^[0-9]+$|a.|(a)(p+)|[[:alpha:]]{3}|\\\\d|p?p|[^a-z]",
    "like": "w%|%B|%a%|_|caf_|%é%|web|50\\\\%|a\\\\_b|%|2024-0%|1%|%ss%|",
    "format": "%Y-%m-%d|%Y-%m-%d %H:%i:%s|%d.%m.%y|%W %M %e|%a %b %D|%H:%i|"
    "%h %I %l %p|%j %w|%U %u|%x-%v %X-%V|%T|%r|%c/%k%%",
    "clock_format": "%H:%i|%h %I %l %p|%T|%r|%k.%s",
    "period": "202401|202312|9911|2407",
    "zone": "+00:00|+08:00|-05:00|+05:30",
    "flags": "c|i",
    "digits": "0|1|2|3|-1",
    "unit": "second|minute|hour|day|week|month|quarter|year",
    "bool": "true|false",
}
NUMBERS = ["int", "number", "double"]
KINDS = [*NUMBERS, "text", "text", "date", "timestamp", "time", "bool"]
COLUMNS = {"i": "int", "j": "int", "n": "number", "f": "double", "s": "text", "w": "text", "code": "numeral"}
COLUMNS |= {"d": "date", "ts": "timestamp", "noted": "loose_time", "doc": "json", "b": "bool"}
# What people pass for a kind, beside itself.
ALIKE = {
    "int": ["number", "numeral", "bool"],
    "number": ["int", "int", "double", "numeral"],
    "double": ["int", "number", "numeral"],
    "text": ["numeral", "int", "number", "date", "timestamp"],
    "date": ["timestamp", "loose_time"],
    "timestamp": ["date", "loose_time"],
    "time": ["timestamp"],
    "bool": ["int", "number"],
}
COLLATIONS = ["utf8mb4_general_ci", "utf8mb4_unicode_ci", "utf8mb4_bin"]
COMPARISONS = ["=", "<>", "<", "<=", ">", ">=", "<=>"]
CHAINED = [*COMPARISONS, "+", "*", "+", "*", "div", "%", "and", "or", "xor", "&&", "||"]

# What is not written as a plain call, by its result. `{kind}` is an argument.
OPERATORS = {
    "bool": [
        *(f"({{same}} {sign} {{same}})" for sign in COMPARISONS),
        *(f"({{bool}} {word} {{bool}})" for word in ("and", "or", "xor")),
        *(f"({{text}} {sign} {{text}} collate {name})" for sign in "=<" for name in COLLATIONS),
        *(f"({{same}} {word}in ({{same}}, {{same}}))" for word in ("", "not ")),
        *(f"({{text}} {word}{test} {{{test}}})" for word in ("", "not ") for test in ("like", "regexp")),
        *("({same} between {same} and {same})", "(not {bool})", "(!{bool})", "({any} is null)"),
        *("({bool} is true)", "({bool} is not false)", "(binary {text} = {text})"),
    ],
    "int": [
        *(f"({{int}} {sign} {{int}})" for sign in ("+", "-", "*", "%", "&", "|", "^", "<<", ">>")),
        *("({number} div {number})", "cast({any} as signed)", "cast({int} as unsigned)", "(~{int})"),
        *("extract({unit} from {timestamp})", "position({text} in {text})"),
    ],
    "number": [
        *(f"({{number}} {sign} {{number}})" for sign in ("+", "-", "*", "/", "mod")),
        *("(- {number})", "cast({number} as decimal(20,1))", "convert({numeral}, decimal(20,3))"),
    ],
    "double": [*(f"({{double}} {sign} {{double}})" for sign in "+-*/"), "cast({any} as double)"],
    "text": [
        *("cast({any} as char)", "cast({text} as char(3))", "substring({text} from {int} for {int})"),
        *(f"trim({side} {{text}} from {{text}})" for side in ("leading", "trailing", "both")),
    ],
    "date": ["cast({timestamp} as date)"],
    "timestamp": ["({timestamp} + {interval})", "({timestamp} - {interval})", "cast({date} as datetime)"],
    "time": ["cast({time} as time)"],
    "same": ["case when {bool} then {same} else {same} end", "case {text} when {text} then {same} end"],
}
# Calls that are null or refused for most values of their kinds.
FITTING = {
    "period_diff({int}, {int})": ["period_diff({period}, {period})"],
    "time_format({time}, {format})": ["time_format({time}, {clock_format})"],
    "from_days({int})": ["from_days(739000 + {int})"],
    "str_to_date({text}, {format})": [
        "str_to_date({timestamp}, '%Y-%m-%d')",
        "str_to_date({date}, '%Y-%m-%d %H:%i:%s')",
        *(f"str_to_date(date_format({{timestamp}}, '{it}'), '{it}')" for it in ("%b %D %y %r", "%x%v %W", "%T")),
    ],
}
AGGREGATES = [
    *(f"bit_{name}({{int}})" for name in ("and", "or", "xor")),
    *("count({any})", "count(distinct {any})", "min({any})", "max({any})", "sum({bool})", "sum(distinct {int})"),
    *(f"{name}({{{kind}}})" for name in ("sum", "avg") for kind in NUMBERS),
    *(f"{name}({{double}})" for name in ("stddev", "stddev_samp", "variance", "var_samp")),
    *("group_concat({any} order by id)", "group_concat({text}, {int} order by id desc separator '; ')"),
]
# `{a.kind}` has the columns of `a`. No answer depends on which of several equal texts stands for a group.
SHAPES = [
    "select id from t where {bool} order by id",
    "select id from t order by {key}, id",
    "select id from t order by {key} desc, id limit 9",
    "select min(id), count(*) from t group by {key} order by 1",
    "select count(*) from (select distinct {any} x from t) q",
    "select a.id, z.id from t a join t z on {a.same} = {z.same} order by 1, 2",
    "select a.id, count(z.id) from t a left join t z on {a.same} < {z.same} group by a.id order by 1",
    "select id from t a where {a.same} in (select {z.same} from t z where z.id < 6) order by id",
    "select count(*) from (select {same} x from t union select {same} from t) q",
    "select id, rank() over (partition by {key} order by {key}) from t order by id",
]
ARGUMENT = re.compile(r"\{(\w\.)?(\w+)\}")
# Their answers depend on the clock, the session or chance.
UNREPEATABLE = re.compile(r"(?!pi\()\w+\(\)|(now|sysdate|cur\w+|utc_\w+|localtime\w*|rand|sleep)\(")


@dataclass(frozen=True)
class Term:
    """An expression, or a whole query. Without `arguments`, `form` is its text."""

    form: str
    arguments: tuple["Term", ...] = ()

    def sql(self, table: str = "") -> str:
        if not self.arguments:
            return table + self.form if self.form in COLUMNS else self.form
        rest = iter(self.arguments)
        return ARGUMENT.sub(lambda found: next(rest).sql(found[1] or table), self.form)

    def values(self) -> Iterator["Term"]:
        """The arguments that can be selected: no unit, and of an interval its count."""
        for argument in self.arguments:
            if argument.form.startswith("interval"):
                yield from argument.values()
            elif argument.form not in VALUES["unit"].split("|"):
                yield argument

    def has_column(self) -> bool:
        return self.form in COLUMNS or any(argument.has_column() for argument in self.arguments)


def forms() -> list[tuple[str, str]]:
    """The operators, and the manual's calls that MySQL's dialect has, each with the kind of its result."""
    found = [(form, result) for result, all_forms in OPERATORS.items() for form in all_forms]
    for calls, result in re.findall(r"^\| (`.*?`) \| (\w+) \| (?:both|MySQL) \|", MANUAL.read_text(), re.MULTILINE):
        signatures = [kinds for listed in re.findall(r"\(([^`]*)\)`", calls) for kinds in argument_lists(listed)]
        for name in dict.fromkeys(re.findall(r"`(\w+)", calls)):
            found += [(f"{name}({', '.join(f'{{{kind}}}' for kind in kinds)})", result) for kinds in signatures]
    return [(it, kind) for form, kind in found if not UNREPEATABLE.match(form) for it in FITTING.get(form, [form])]


def argument_lists(listed: str) -> Iterator[list[str]]:
    """With and without what is in brackets. `…` repeats the kind before it."""
    kinds: list[str] = []
    for piece in listed.split("["):
        kinds = kinds + re.findall(r"\w+", piece)
        yield kinds
    if "…" in listed:
        yield from (kinds + kinds[-1:] * more for more in (1, 2))


def literal(kind: str, value: str | None) -> str:
    return "null" if value is None else value if kind in (*NUMBERS, "digits", "unit", "bool") else f"'{value}'"


def table_rows(random: Random) -> list[dict[str, str | None]]:
    def value(kind: str) -> str | None:
        return None if random.random() < 0.1 else random.choice(VALUES[kind].split("|"))

    return [{name: value(kind) for name, kind in COLUMNS.items()} for _ in range(ROWS)]


class Generator:
    def __init__(self, random: Random, known: list[tuple[str, str]]) -> None:
        self.random, self.forms = random, known

    def query(self) -> Term:
        chance, depth = self.random.random(), self.random.choice([0, 0, 1, 1, 2])
        if chance < 0.7:
            value = self.chain() if chance < 0.05 else self.filled(self.random.choice(self.forms)[0], depth)
            return Term("select id, {any} from t order by id", (value,))
        if chance < 0.8:
            return self.filled(f"select id % 3, {self.random.choice(AGGREGATES)} from t group by 1 order by 1", depth)
        return self.filled(self.random.choice(SHAPES), depth)

    def chain(self) -> Term:
        """Operators without parentheses."""
        # Bits of negative numbers are a listed difference, which would hide a wrong precedence.
        has_bits = self.random.random() < 0.5
        infixes, prefixes = (["&", "|", "^", ">>"], ["!"]) if has_bits else (["-"], ["!", "- "])
        form = self.random.choice(["", "", "not "]) + "{int}"
        for _ in range(self.random.randint(2, 4)):
            form += f" {self.random.choice(CHAINED + infixes * 3)} {self.random.choice([''] * 4 + prefixes)}{{int}}"
        form += self.random.choice(["", "", "", " is null", " in (0, 1)", " between 1 and 5", " like '1%'"])
        operands = [self.leaf("int") for _ in ARGUMENT.findall(form)]
        return Term(form, tuple(Term("abs({int})", (it,)) if has_bits else it for it in operands))

    def filled(self, form: str, depth: int, same: str = "") -> Term:
        same = same or self.random.choice(KINDS)
        kinds = [same if kind == "same" else kind for _, kind in ARGUMENT.findall(form)]
        return Term(form, tuple(self.term(kind, depth) for kind in kinds))

    def term(self, kind: str, depth: int) -> Term:
        if kind == "interval":
            return self.filled("interval {int} {unit}", 0)
        if kind == "key":
            # A constant would be taken for the position of a column.
            return key if (key := self.term("any", depth)).has_column() else Term("s")
        chance = self.random.random()
        if kind == "any" or (kind in ALIKE and chance < 0.03):
            kind = self.random.choice(KINDS)
        elif kind in ALIKE and chance < 0.25:
            kind = self.random.choice(ALIKE[kind])
        if depth == 0 or kind not in KINDS or self.random.random() < 0.3:
            return self.leaf(kind)
        result = "same" if self.random.random() < 0.15 else kind
        return self.filled(self.random.choice([it[0] for it in self.forms if it[1] == result]), depth - 1, kind)

    def leaf(self, kind: str) -> Term:
        columns, chance = [name for name, own in COLUMNS.items() if own == kind], self.random.random()
        if kind == "time" and chance < 0.6:
            return Term(self.random.choice(["time(ts)", "sec_to_time(i * 1000)"]))
        if columns and chance < 0.62:
            return Term(self.random.choice(columns) if chance < 0.6 else "null")
        prefix = f"{kind} " if kind in ("date", "timestamp") and chance > 0.85 else ""
        return Term(prefix + literal(kind, self.random.choice(VALUES[kind].split("|"))))
