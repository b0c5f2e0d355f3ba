"""Generates queries with joins, sub-queries, groups, windows and set operations. Each has only one right answer."""

from collections import Counter
from dataclasses import dataclass
from random import Random

from tests.checks.sql.small_shop import SOURCES, literal

# An expression and its type.
Term = tuple[str, str]
NUMBERS = ("int", "decimal")
# The type of values that engines round differently. Nothing is computed from them.
ROUNDED = "rounded"
# DuckDB cuts a percentile of decimals to their digits, so it gets doubles. For holdfast this is a comment.
AS_DOUBLE = "/*::double*/"
COMPARISONS = ["=", "<>", "<", "<=", ">", ">="]
DIRECTIONS = ["", "", " desc", " nulls first", " desc nulls last"]


@dataclass
class Select:
    sql: str
    # Of the columns c0, c1 and so on.
    kinds: list[str]
    shape: str
    is_ordered: bool = False


class Generator:
    def __init__(self, seed: str, sources: list[str]) -> None:
        self.random, self.sources = Random(seed), sources
        self.pick = self.random.choice
        self.aliases = 0
        # Bounds the rows between operators.
        self.joins_left = 2
        # The parts that are queries by themselves, to find the smallest that fails.
        self.parts: list[Select] = []

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def some(self, terms: list[Term], least: int, most: int) -> list[Term]:
        return self.random.sample(terms, min(len(terms), self.random.randint(least, most)))

    def alias(self) -> str:
        self.aliases += 1
        return f"t{self.aliases}"

    def column(self, scope: list[Term], *kinds: str) -> Term:
        """One of these types, or else an expression of the first."""
        fitting = [it for it in scope if it[1] in kinds]
        made = f"case when {scope[0][0]} is not null then {literal(self.random, kinds[0])} end"
        return self.pick(fitting) if fitting else (made, kinds[0])

    def term(self, scope: list[Term]) -> Term:
        name, kind = self.pick(scope)
        if self.chance(0.7):
            return name, kind
        other, constant = self.column(scope, kind)[0], literal(self.random, kind)
        forms = [f"coalesce({name}, {constant})", f"nullif({name}, {other})"]
        forms.append(f"case when {self.condition(scope)} then {name} else {constant} end")
        forms += {
            "int": [f"({name} + {other})", f"({name} % 3)", f"abs({name})"],
            "decimal": [f"({name} - {other})", f"({name} * 2)"],
            "text": [f"lower({name})", f"substr({name}, 1, 2)"],
            "timestamp": [f"({name} + interval '1 day')"],
        }.get(kind, [])
        return self.pick(forms), kind

    def condition(self, scope: list[Term]) -> str:
        if self.chance(0.25):
            form = self.pick(["({} and {})", "({} or {})", "not ({} and {})"])
            return form.format(self.condition(scope), self.condition(scope))
        name, kind = self.pick(scope)
        one, other = sorted(literal(self.random, kind) for _ in range(2))
        forms = [f"{name} {self.pick(COMPARISONS)} {it}" for it in (one, other, self.column(scope, kind)[0])]
        forms += [f"{name} is null", f"{name} is not null", f"({name} is distinct from {one})"]
        forms += [f"{name} in ({one}, {other})", f"{name} not in ({one})", f"coalesce({name}, {one}) = {one}"]
        forms.append(f"{name} like '%e%'" if kind == "text" else f"{name} between {one} and {other}")
        forms += [f"{it} = {self.random.randint(1, 4)}" for it, _ in scope if it.endswith("merchant_id")]
        return "1 = 0" if self.chance(0.02) else self.pick(forms)

    def link(self, left: list[Term], right: list[Term]) -> str:
        pairs = [(a, b) for a, one in left for b, other in right if one == other or {one, other} == set(NUMBERS)]
        keys = [(a, b) for a, b in pairs if a.endswith("_id") and a.split(".")[-1] == b.split(".")[-1]]
        if not pairs:
            return self.condition(left + right)
        a, b = self.pick(keys if keys and self.chance(0.6) else pairs)
        text = f"({a} {self.pick(['='] * 10 + ['<', '>=', '<>', 'is not distinct from'])} {b})"
        if self.chance(0.3):
            more = self.link(left, right) if self.chance(0.5) else self.condition(left + right)
            return f"({text} {self.pick(['and', 'and', 'and', 'or'])} {more})"
        return text

    def source(self, depth: int) -> tuple[str, list[Term]]:
        alias = self.alias()
        if depth > 0 and self.chance(0.45):
            inner = self.select(depth - 1)
            return f"({inner.sql}) {alias}", columns_of(inner, alias)
        if self.chance(0.03):
            rows = "(1, 'web'), (2, null), (null, 'app'), (1, 'web')"
            return f"(values {rows}) {alias}(n, s)", [(f"{alias}.n", "int"), (f"{alias}.s", "text")]
        name = self.pick(self.sources)
        return f"{name} {alias}", [(f"{alias}.{it}", kind.split("(")[0]) for it, kind in SOURCES[name].items()]

    def joined(self, depth: int) -> tuple[str, list[Term]]:
        text, scope = self.source(depth)
        while self.joins_left > 0 and self.chance(0.4):
            self.joins_left -= 1
            other, more = self.source(depth)
            kind = self.pick(["join", "join", "left join", "left join", "right join", "full join", "cross join"])
            counts = Counter(name.split(".")[-1] for name, _ in scope)
            shared = [it for name, _ in more if (it := name.split(".")[-1]).endswith("_id") and counts[it] == 1]
            if kind == "cross join":
                text, self.joins_left = f"{text}{self.pick([',', ' cross join'])} {other}", 0
            elif shared and self.chance(0.2):
                name, self.joins_left = self.pick(shared), 0
                text, more = f"{text} {kind} {other} using ({name})", [*more, (name, "int")]
            else:
                text = f"{text} {kind} {other} on {self.link(scope, more)}"
            scope = scope + more
        return text, scope

    def rows(self, depth: int) -> tuple[str, list[Term]]:
        """`from` and `where`."""
        text, scope = self.joined(depth)
        conditions = [self.condition(scope)] if self.chance(0.4) else []
        if self.chance(0.2):
            conditions.append(self.test(scope, depth))
        where = self.pick([" and ", " and ", " or "]).join(conditions)
        return f"from {text}{where and ' where '}{where}", scope

    def inner_rows(self, outer: list[Term], depth: int) -> tuple[str, list[Term]]:
        text, scope = self.source(depth - 1)
        # A name without its table might be an inner column's.
        outer = [it for it in outer if "." in it[0]]
        where = self.link(scope, outer) if self.chance(0.65) else self.condition(scope)
        if depth > 0 and self.chance(0.1):
            where += f" and {self.test(scope + outer if self.chance(0.3) else scope, 0)}"
        return f"from {text} where {where}", scope

    def test(self, outer: list[Term], depth: int) -> str:
        """A condition with a sub-query."""
        if self.chance(0.25):
            text, kind = self.scalar(outer, depth)
            return f"{self.column(outer, kind)[0]} {self.pick(COMPARISONS)} {text}"
        rows, scope = self.inner_rows(outer, depth)
        if self.chance(0.45):
            return f"{self.pick(['', 'not '])}exists (select 1 {rows})"
        name, kind = self.pick(scope)
        operator = self.pick(["in", "not in"] * 5 + ["= any", "> all", "<= any"])
        return f"{self.column(outer, kind)[0]} {operator} (select {name} {rows})"

    def scalar(self, outer: list[Term], depth: int) -> Term:
        rows, scope = self.inner_rows(outer, depth)
        if self.chance(0.2):
            name, kind = self.pick(scope)
            return f"(select {name} {rows} order by 1{self.pick(DIRECTIONS)} limit 1)", kind
        text, kind = self.aggregate(scope)
        return f"(select {text}{' + 1' if kind == 'int' and self.chance(0.3) else ''} {rows})", kind

    def aggregate(self, scope: list[Term], distinct: float = 0.2) -> Term:
        number, kind = self.column(scope, *NUMBERS)
        name, its_kind = self.column(scope, *NUMBERS, "text", "timestamp", "date", "double")
        once = "distinct " if self.chance(distinct) else ""
        forms = [("count(*)", "int"), (f"count({once}{name})", "int"), (f"sum({once}{number})", kind)]
        text, kind = self.pick([*forms, (f"{self.pick(['min', 'max'])}({name})", its_kind)])
        return text + (f" filter (where {self.condition(scope)})" if self.chance(0.12) else ""), kind

    def statistic(self, scope: list[Term]) -> Term:
        number, kind = self.column(scope, *NUMBERS)
        within = f"({self.pick([0, 0.25, 0.5, 0.875, 1])}) within group (order by {number}"
        forms = [f"avg({number})", f"avg(distinct {number})", f"median({number}{AS_DOUBLE})"]
        forms.append(f"percentile_cont{within}{AS_DOUBLE}{self.pick(['', ' desc'])})")
        return (f"percentile_disc{within})", kind) if self.chance(0.25) else (self.pick(forms), ROUNDED)

    def plain(self, depth: int) -> Select:
        rows, scope = self.rows(depth)
        terms = [self.term(scope) for _ in range(self.random.randint(1, 3))]
        if self.chance(0.3):
            terms.append(self.scalar(scope, depth) if self.chance(0.7) else (f"({self.test(scope, depth)})", "bool"))
        return selected(terms, rows, "rows", "distinct " if self.chance(0.15) else "")

    def grouped(self, depth: int) -> Select:
        rows, scope = self.rows(depth)
        keys = self.some([it for it in scope if "." in it[0]], 0, 2)
        terms = [*keys, self.aggregate(scope), self.statistic(scope) if self.chance(0.5) else self.aggregate(scope)]
        names = listed(keys)
        if keys and self.chance(0.35):
            sets = f"grouping sets (({names}), ({keys[-1][0]}), ())"
            rows += f" group by {self.pick([f'rollup ({names})', f'cube ({names})', sets])}"
            terms += [(f"grouping({names})", "int")] if self.chance(0.5) else []
        elif keys:
            rows += f" group by {names}"
        if self.chance(0.2):
            rows += f" having {self.condition([*keys, self.aggregate(scope)])}"
        if self.chance(0.15):
            terms.append((self.pick(["sum(count(*)) over ()", "rank() over (order by count(*) desc)"]), "int"))
        return selected(terms, rows, "groups")

    def frame(self, unit: str, distances: tuple[str, ...]) -> str:
        bounds = ["unbounded preceding", *(f"{it} preceding" for it in reversed(distances)), "current row"]
        bounds += [*(f"{it} following" for it in distances), "unbounded following"]
        first = self.random.randrange(len(bounds) - 1)
        return f"{unit} between {bounds[first]} and {self.pick(bounds[max(first, 1) :])}"

    def windowed(self, depth: int) -> Select:
        rows, scope = self.rows(depth)
        shown = self.some(scope, 2, 4)
        functions = [self.by_peers(shown) for _ in range(self.random.randint(0, 2))]
        if not functions or self.chance(0.4):
            functions.append(self.by_place(shown))
        return selected(shown + functions, rows, "windows")

    def over(self, scope: list[Term], order: list[Term], frame: str = "") -> str:
        partition = listed(self.some(scope, 0, 2) if self.chance(0.6) else [])
        by = ", ".join(name + self.pick(DIRECTIONS) for name, _ in order)
        parts = [partition and f"partition by {partition}", by and f"order by {by}", frame]
        return f" over ({' '.join(filter(None, parts))})"

    def by_peers(self, scope: list[Term]) -> Term:
        """A window function that gives rows with equal keys the same value."""
        if self.chance(0.3):
            name = self.pick(["rank", "dense_rank", "percent_rank", "cume_dist"])
            kind = "int" if name in ("rank", "dense_rank") else ROUNDED
            return f"{name}(){self.over(scope, self.some(scope, 1, 2))}", kind
        average = (f"avg({self.column(scope, *NUMBERS)[0]})", ROUNDED)
        text, kind = average if self.chance(0.2) else self.aggregate(scope, distinct=0)
        if self.chance(0.5):
            return text + self.over(scope, self.some(scope, 0, 2)), kind
        key, days = self.pick(scope), ("interval '1 day'", "interval '2 days'")
        distances = {"int": ("1", "3"), "decimal": ("1", "2.5"), "timestamp": days, "date": days}.get(key[1], ())
        frame = self.frame("groups", ("1", "2")) if self.chance(0.2) else self.frame("range", distances)
        return text + self.over(scope, [key], frame), kind

    def by_place(self, scope: list[Term]) -> Term:
        """Ordered by all that is shown, so that rows with equal keys cannot be told apart."""
        name, kind = self.pick(scope)
        if self.chance(0.5):
            forms = [("row_number()", "int"), (f"ntile({self.random.randint(1, 7)})", "int"), (f"lag({name})", kind)]
            text, kind = self.pick([*forms, (f"lead({name}, 2, {literal(self.random, kind)})", kind)])
            return text + self.over(scope, scope), kind
        picked = self.pick([f"first_value({name})", f"last_value({name})", f"nth_value({name}, 2)"])
        text, kind = (picked, kind) if self.chance(0.4) else self.aggregate(scope, distinct=0)
        return text + self.over(scope, scope, self.frame("rows", ("1", "3"))), kind

    def combined(self, depth: int) -> Select:
        rows, scope = self.rows(depth)
        first = selected(self.some(scope, 1, 2), rows, "sets")
        for _ in range(self.pick([1, 1, 2])):
            rows, scope = self.rows(depth - 1)
            terms = [self.column(scope, *(NUMBERS if it == "decimal" else [it])) for it in first.kinds]
            operator = self.pick(["union", "intersect", "except"]) + self.pick(["", " all"])
            first.sql += f" {operator} select {listed(terms)} {rows}"
        return first

    def named(self, depth: int) -> Select:
        """A `with` that is read twice."""
        self.joins_left = 0
        inner, name, one, other = self.select(depth - 1), self.alias(), self.alias(), self.alias()
        left, right = columns_of(inner, one), columns_of(inner, other)
        rows = f"from {name} {one} {self.pick(['', 'left ', 'full '])}join {name} {other} on {self.link(left, right)}"
        rows += f" where {self.condition(left)}" if self.chance(0.5) else ""
        outer = selected(self.some(left + right, 2, 4), rows, "with")
        outer.sql = f"with {name} as ({inner.sql}) {outer.sql}"
        return outer

    def select(self, depth: int) -> Select:
        shapes = [self.plain, self.plain, self.grouped, self.grouped, self.windowed, self.windowed, self.combined]
        query = self.pick(shapes + ([self.named] if depth > 0 and self.joins_left == 2 else []))(depth)
        if ROUNDED not in query.kinds and self.chance(0.25):
            places = self.random.sample(range(len(query.kinds)), len(query.kinds))
            order = ", ".join(self.pick([f"c{at}", str(at + 1)]) + self.pick(DIRECTIONS) for at in places)
            query.sql += f" order by {order}{self.pick(['', ' limit 1', ' limit 20', ' limit 7 offset 2'])}"
            query.is_ordered = True
        self.parts.append(query)
        return query

    def query(self) -> Select:
        return self.select(self.pick([0, 1, 1, 2]))


def listed(terms: list[Term]) -> str:
    return ", ".join(text for text, _ in terms)


def selected(terms: list[Term], rows: str, shape: str, distinct: str = "") -> Select:
    columns = ", ".join(f"{text} as c{at}" for at, (text, _) in enumerate(terms))
    return Select(f"select {distinct}{columns} {rows}", [kind for _, kind in terms], shape)


def columns_of(query: Select, alias: str) -> list[Term]:
    return [(f"{alias}.c{at}", kind) for at, kind in enumerate(query.kinds) if kind != ROUNDED]
