"""Asks generated single-table queries, valid and invalid ones, on both paths of the engine.

A query in parentheses takes the path of joins. Names, types, values, exactness, notes, and errors with their places
must be those of the plain query. The order of rows counts where the query defines it.
"""

import json
import re
import sys
from random import Random

from tests.checks.sql import small_shop
from tests.checks.sql.running import Findings, Json, arguments, kind_of, running

KINDS = ["int", "int", "decimal", "decimal", "text", "timestamp", "date", "bool", "double"]
# Expressions by the type of their result. <same> is one type throughout a form.
FORMS = {
    "int": "(<int> + <int>); (<int> * <int>); (<int> % <int>); -(<int>); abs(<int>); length(<text>); year(<date>); "
    "hour(<timestamp>); extract(day from <timestamp>); (<date> - <date>); cast(<decimal> as int); "
    "datediff(<date>, <date>); quarter(<timestamp>)",
    "decimal": "(<decimal> + <int>); (<decimal> - <decimal>); (<decimal> * <decimal>); (<decimal> / <decimal>); "
    "(<int> / <int>); round(<decimal>, 1); round(<decimal>); ceil(<decimal>); floor(<decimal>); "
    "cast(<double> as decimal(18,4))",
    "double": "(<double> + <decimal>); (<double> / <int>); cast(<int> as double); abs(<double>)",
    "text": "lower(<text>); upper(<text>); trim(<text>); concat(<text>, <text>); substr(<text>, 2, 3); "
    "cast(<same> as text); to_char(<timestamp>, 'YYYY-MM-DD HH24:MI'); date_format(<timestamp>, '%Y-%m'); "
    "dayname(<date>)",
    "timestamp": "date_trunc('day', <timestamp>); date_trunc('week', <timestamp>); date_trunc('month', <timestamp>); "
    "(<timestamp> + interval '1 day'); (<timestamp> - interval '90 minutes'); cast(<date> as timestamp); "
    "convert_tz(<timestamp>, 'UTC', '+08:00')",
    "date": "date(<timestamp>); (<date> + 7); date(<instant> at time zone 'Asia/Shanghai')",
    "bool": "(<same> = <same>); (<same> < <same>); (<same> >= <same>); (<int> != <decimal>); (<same> is null); "
    "(<same> is distinct from <same>); (<same> between <same> and <same>); (<int> in (1, 2, 3)); "
    "(<text> not in ('web', null)); (<text> like '%e%'); (<text> ilike 'w_b'); (<bool> and <bool>); "
    "(<bool> or <bool>); (not <bool>); (<timestamp> >= '2026-03-29'); (<date> < current_date)",
}
OF_ANY_TYPE = "coalesce(<own>, <own>); nullif(<own>, <own>); if(<bool>, <own>, <own>); case when <bool> then <own> end"
AGGREGATES = (
    "count(*); count(<same>); count(distinct <same>); sum(<int>); sum(<decimal>); avg(<int>); avg(<decimal>); "
    "min(<decimal>); max(<text>); max(<timestamp>); min(<double>); sum(<double>); avg(<double>); max(<bool>); "
    "sum(<decimal>) / count(*); "
    "round(avg(<decimal>), 2); count(*) filter (where <bool>); sum(<int>) filter (where <bool>)"
)
MISTAKES = (
    "nothing; merchant; other.channel; no_function(<int>); lower(); abs(<text>); (<text> + <int>); (<date> = <int>); "
    "sum(<text>); sum(count(*)); date_trunc('age', <timestamp>); cast(<int> as blob); (<timestamp> > 'soon'); "
    "cast('x' as int); (9223372036854775807 + 1); $1; count(*); <same>; null"
)
# Each fails on one value only, so that the message does not depend on the order of rows.
FAILING = [
    "cast(if(merchant_id = 2, 'x', '1') as int)",
    "9223372036854775803 + merchant_id",
    "cast(merchant_id * 2 as decimal(2,1))",
]


class SingleTable:
    def __init__(self, seed: str) -> None:
        self.random = Random(seed)
        self.pick = self.random.choice
        self.table = self.pick(["gmv_day", "gmv_hour", "orders"] * 5 + list(small_shop.TABLES))
        self.columns = small_shop.SOURCES[self.table] | ({"basket": "decimal"} if "gmv" in self.table else {})
        self.prefix = self.pick(["", "", "", "t.", f"{self.table}."])
        # At most one, since either path may find another one first.
        self.may_err = self.chance(0.3)

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def errs(self, share: float) -> bool:
        errs = self.may_err and self.chance(share)
        self.may_err &= not errs
        return errs

    def filled(self, forms: str, depth: int, own: str = "") -> str:
        kinds = {"same": self.pick(KINDS), "own": own}
        form = self.pick(forms.split("; "))
        return re.sub(r"<(\w+)>", lambda it: self.expression(kinds.get(it[1], it[1]), depth), form)

    def expression(self, kind: str, depth: int) -> str:
        if kind == "instant":
            times = (name for name, its in self.columns.items() if its == "timestamp")
            return next(times, "timestamp '2026-03-28T20:00:00Z'")
        if self.errs(0.1):
            return self.filled(MISTAKES, 0)
        if depth > 0 and self.chance(0.6):
            return self.filled(OF_ANY_TYPE if self.chance(0.2) else FORMS[kind], depth - 1, kind)
        names = [name for name, its in self.columns.items() if its.startswith(kind)]
        if names and self.chance(0.8):
            name = self.pick(names)
            return self.prefix + self.pick([name] * 9 + [name.upper(), f"`{name}`", f'"{name}"'])
        return small_shop.literal(self.random, kind)

    def where(self) -> str:
        conditions = [self.filled(FORMS["bool"], 1)] if self.chance(0.5) else []
        if "merchant_id" in self.columns and self.chance(0.4):
            conditions.append(f"merchant_id {self.pick(['= 1', '= 2', 'in (1, 3)', '> 2', '= 99'])}")
        if "window_start" in self.columns and self.chance(0.3):
            conditions.append(f"window_start {self.pick(['=', '>=', '<'])} '2026-03-{self.random.randint(27, 31)}'")
        return f" where {' and '.join(conditions)}" if conditions else ""

    def query(self) -> tuple[str, bool]:
        """The text, and whether it defines the order of all rows."""
        table = "nowhere" if self.errs(0.02) else self.table
        rest = f"from {table}{' t' if self.prefix == 't.' else ''}{self.where()}"
        if self.chance(0.05):
            return f"select {self.prefix}* {rest}", False
        is_grouped = self.chance(0.55)
        count = self.random.randint(0, 2) + (not is_grouped)
        terms = [self.expression(self.pick(KINDS), 2) for _ in range(count)]
        terms += [self.pick(FAILING)] if self.errs(0.15) else []
        keys = len(terms)
        terms += [self.filled(AGGREGATES, 1) for _ in range(self.random.randint(1, 3) * is_grouped)]
        # The last alias may hide a column.
        aliases = [self.pick(["", f"c{at}"]) for at in range(len(terms) - 1)] + [self.pick(["", "", "Total", "gmv"])]

        def named(at: int) -> str:
            is_misread = "gmv" in aliases or re.fullmatch(r"[-\d.]+|'.*'|true|false|null", terms[at])
            return self.pick(["", aliases[at], "" if is_misread else terms[at]]) or str(at + 1)

        if is_grouped and keys and not self.errs(0.1):
            rest += f" group by {', '.join(map(named, range(keys)))}"
        if is_grouped and self.chance(0.25):
            rest += f" having {self.pick(['count(*) > 1', f'{aliases[-1] or terms[-1]} is not null'])}"
        if is_ordered := self.chance(0.5):
            places = self.random.sample(range(len(terms)), len(terms))
            order = [named(at) + self.pick(["", " desc", " nulls first", " desc nulls last"]) for at in places]
            rest += f" order by {', '.join(order)}{', 9' if self.errs(0.1) else ''}"
            rest += self.pick(["", "", " limit 5", " limit 3 offset 2", " limit 1, 4"])
        columns = ", ".join(f"{it} as {alias}" if alias else it for it, alias in zip(terms, aliases, strict=True))
        return f"select {'distinct ' if self.chance(0.1) else ''}{columns} {rest}", is_ordered


def essence(answer: Json, *, is_ordered: bool) -> Json:
    if "rows" not in answer:
        return {"error": [answer.get(it) for it in ("code", "line", "column", "detail")]}
    rows, quality = [json.dumps(row, ensure_ascii=False) for row in answer["rows"]], answer["quality"]
    return {
        "error": None,
        "names": [it["name"] for it in answer["columns"]],
        "types": [it["type"] for it in answer["columns"]],
        "rows": rows if is_ordered else sorted(rows),
        "exact": quality["exact"],
        # That note comes from a sample of the rows that a condition meets, and the paths order conditions differently.
        "notes": [note for note in quality.get("notes", []) if "upper and lower case" not in note],
    }


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--queries", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    findings, errors, with_rows, with_notes = Findings(), 0, 0, 0
    with running(options.binary, small_shop.config("Europe/Berlin")) as server:
        small_shop.Shop(options.seed, range(80), range(1, 6)).with_products().send(server)
        for number in range(options.queries):
            sql, is_ordered = SingleTable(f"{options.seed} {number}").query()
            # On a line of its own, the query has the same places in both texts.
            answers = server.ask(f" \n{sql}\n "), server.ask(f"(\n{sql}\n)")
            plain, wrapped = (essence(it, is_ordered=is_ordered) for it in answers)
            errors += bool(plain["error"])
            with_rows += bool(plain.get("rows"))
            with_notes += bool(plain.get("notes"))
            if part := next((it for it in plain if plain[it] != wrapped[it]), None):
                kind = " | ".join(map(kind_of, answers)) if part == "error" else part
                findings.add(kind, sql, f"plain   {str(plain[part])[:280]}\n    wrapped {wrapped[part]}")
            elif answers[0].get("status", 200) >= 500:
                findings.add("both fail", sql, str(plain))
    findings.show("DIFFERENT", 2)
    print(f"seed {options.seed}: {len(findings)} of {options.queries} queries differ", end="; ")
    print(f"{with_rows} have rows, {with_notes} have notes, {errors} are errors")
    return len(findings) > 0 or with_rows < options.queries / 3


if __name__ == "__main__":
    sys.exit(main())
