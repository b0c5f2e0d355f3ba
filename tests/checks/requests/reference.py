"""Computes the parts of measures in DuckDB, from the shop's rows. One query serves all requests that have a part."""

import csv
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import timedelta
from fractions import Fraction
from pathlib import Path

from tests.checks.harness import Json
from tests.checks.requests.formulas import NULL, ROUNDING, UNKNOWN, Figure, Part, Source
from tests.checks.requests.periods import DAY, Period, Window
from tests.checks.requests.questions import Question
from tests.checks.requests.shop import MOST_RATE_AGE, TYPES, Shop
from tests.checks.sql import reference

# The values of `by`, then the currency if the measure is shown apart.
Group = tuple[str | None, ...]
# For each place in `Task.windows` and each group that has rows there.
PartFigures = dict[tuple[int, Group], Figure]
WINDOW_COLUMNS = {
    **dict.fromkeys(["task", "place"], "int"),
    **dict.fromkeys(["clocks", "target"], "text"),
    **dict.fromkeys(["start", "stop", "level_stop"], "timestamptz"),
    **dict.fromkeys(["wall_start", "wall_stop", "wall_level_stop"], "timestamp"),
    **dict.fromkeys(["last_day", "clusters_today"], "date"),
    **dict.fromkeys(["has_begun", "is_now"], "bool"),
}
ENDS = {"from": ">=", "to": "<="}
MINOR_UNIT = "(case {} when 'JPY' then 1.000 when 'KWD' then 0.001 else 0.010 end)"
# DuckDB divides and interpolates in doubles.
DOUBLES_ERROR = Fraction(1, 10**12)


@dataclass(eq=False)
class Task:
    question: Question
    period: Period
    windows: list[Window]
    # For each part, and whether it is by currency.
    figures: dict[tuple[Part, bool], PartFigures] = field(default_factory=lambda: defaultdict(dict))


@dataclass(frozen=True)
class PartUse:
    part: Part
    is_apart: bool
    is_exchanged: bool


def literal(value: object, column: str) -> str:
    if value is None or TYPES[column] not in ("text", "date"):
        return "null" if value is None else str(value)
    return "'" + str(value).replace("'", "''") + "'"


def conditions(body: Json) -> str:
    """Its keys and filters, as SQL for DuckDB and for holdfast."""
    found = ["true"]
    for test in [*body.get("filters", []), *([{"column": "seller", "in": body["keys"]}] if "keys" in body else [])]:
        column, values = test["column"], test.get("in") or test.get("not_in") or []
        listed = " or ".join(f"{column} is not distinct from {literal(it, column)}" for it in values)
        found += [f"{'not ' * ('not_in' in test)}({listed})"] if values else []
        found += [f"{column} {sign} {literal(test[end], column)}" for end, sign in ENDS.items() if end in test]
    return " and ".join(found)


def is_before(time: str, end: str) -> str:
    return f"case when {time}_instant is null then {time}_wall < wall_{end} else {time}_instant < {end} end"


def counts(part: Part) -> str:
    """Does a row count in a window?"""
    if part.level is None:
        return f"not {is_before('time', 'start')} and {is_before('time', 'stop')}"
    detail = part.level.detail
    lasts = {
        "rolling": f"time_wall::date > last_day - {detail}",
        "running": f"time_wall >= date_trunc('{detail}', last_day)",
        "open": f"({detail} is null or not {is_before(detail, 'level_stop')})",
    }
    so_far = f"has_begun and {is_before('time', 'level_stop')} and {lasts.get(part.level.kind, 'true')}"
    return "is_now" if part.level.kind == "current" else so_far


class Reference:
    def __init__(self, shop: Shop, folder: Path) -> None:
        self.shop, self.file, self.prepared = shop, folder / "windows.csv", set[str]()
        self.database = reference.connect()
        self.database.execute(f"set threads = 1; set timezone = '{shop.zone}'")
        for name, rows in shop.tables.items():
            types = {column: TYPES[column].replace("timestamp", "timestamptz") for column in rows[0]}
            reference.create(self.database, name, types, rows)
        if shop.money.has_rates:
            self.add_rates()

    def add_rates(self) -> None:
        """One for each currency, and day."""
        day = ", day" if self.shop.money.is_by_day else ""
        known = f"select currency{day}, case when count(distinct rate) = 1 then min(rate) end as rate from rates"
        known += " group by all"
        if day:
            known = f"""select currency, day + age::int as rate_day, rate
                from ({known}), range({MOST_RATE_AGE + 1}) ages(age)
                qualify age = min(age) over (partition by currency, day + age::int)"""
        self.database.execute(f"create table known_rates as {known}")

    def prepare(self, source: Source) -> str:
        """A table with its rows for each zone, and their times on the clocks."""
        name = f"rows_of_{source.name}"
        if name in self.prepared:
            return name
        own = f"coalesce(zone, '{self.shop.zone}')" if source.has_own_zones else "row_clocks"

        def times(column: str, prefix: str) -> str:
            if TYPES[column] == "date":
                return f"null::timestamptz as {prefix}_instant, {column}::timestamp as {prefix}_wall"
            instant = f"case when {own} = row_clocks then {column} end"
            return f"{instant} as {prefix}_instant, timezone({own}, {column}) as {prefix}_wall"

        present = self.database.sql(source.sql).columns
        items = [times(it, it) for it in ("closed_at", "due") if it in present]
        if source.time:
            # The day of an amount's rate is the same for all who ask: the cluster's, or that of `zone_by`.
            day = f"timezone({own}, {source.time})" if source.has_own_zones else source.time
            items += [times(source.time, "time"), f"{day}::date as amounts_day"]
        zones = f"unnest({self.shop.zones}) zones(row_clocks)"
        self.database.execute(f"create table {name} as select {', '.join(['*', *items])} from ({source.sql}), {zones}")
        self.prepared.add(name)
        return name

    def amount(self, use: PartUse) -> tuple[str, str]:
        """What a row adds, and the joins that this needs."""
        part, money = use.part, self.shop.money
        if not part.is_money:
            return part.argument, ""
        has_column = "currency" in part.source.columns
        code = f"'{part.currency}'" if part.currency else "counted.currency" if has_column else f"'{money.currency}'"
        own = f"({part.argument})::decimal(38,2)" + (f" * {MINOR_UNIT.format(code)}" * part.is_in_minor_units)
        if not money.has_rates or (part.currency and not use.is_exchanged):
            return own, ""
        day = "amounts_day" if part.source.time else "clusters_today"
        joins, rates = "", []
        for alias, of in ("source", code), ("wanted", "target"):
            table = f"known_rates {alias}({alias}_code)"
            joins += f" left join {table} on {alias}_code = {of}" + f" and {alias}.rate_day = {day}" * money.is_by_day
            rates.append(f"case when {of} = '{money.currency}' then 1 else {alias}.rate end")
        converted = f"{own} * {rates[0]}"
        if use.is_exchanged:
            converted = f"case when {code} = target then {own} else {converted} / {rates[1]} end"
        # Nothing is nothing at any rate.
        return f"case when {own} = 0 then 0 else {converted} end", joins

    def query(self, use: PartUse, tasks: dict[int, Task]) -> str:
        part, (value, joins) = use.part, self.amount(use)
        rows = self.prepare(part.source)
        if part.first_by:
            time = part.source.time
            is_first = f"{time} = min({time}) over (partition by row_clocks, seller, {part.first_by})"
            rows = f"(select *, {part.first_by} is not null and {is_first} as is_first from {rows})"
        counted = f"from {rows} join windows on clocks = row_clocks and task in {list(tasks)} and {counts(part)}"
        if part.level and part.level.kind == "latest":
            counted += " qualify time_wall::date = max(time_wall::date) over (partition by task, place, seller)"
        order = f"order by ({value}){'::double' * (part.function == 'percentile_cont')}{' desc' * part.is_descending}"
        call = (
            f"{part.function}({part.fraction}) within group ({order})" if part.fraction else f"{part.function}({value})"
        )
        call = f"count(distinct {value})" if part.function == "count distinct" else call
        takes_part = part.condition or "true"

        def group(task: Task) -> str:
            columns = [*task.question.body.get("by", []), *["currency"] * use.is_apart]
            return f"[{', '.join(f'{it}::text' for it in columns)}]::text[]"

        groups = " ".join(f"when {number} then {group(it)}" for number, it in tasks.items())
        filters = " ".join(f"when {number} then {conditions(it.question.body)}" for number, it in tasks.items())
        return f"""select task, place, case task {groups} end, {call} filter ({takes_part}),
                count(*) filter ({takes_part} and ({part.argument}) is not null and ({value}) is null)
            from ({counted}) counted {joins}
            where {"is_first" if part.first_by else "true"} and case task {filters} end group by all"""

    def load_windows(self, tasks: list[Task]) -> None:
        with self.file.open("w") as file:
            out = csv.writer(file)
            for number, task in enumerate(tasks):
                period = task.period
                tonight = period.midnight(period.today + DAY)
                clusters_today = period.now.astimezone(self.shop.clusters_zone).date()
                for place, window in enumerate(task.windows):
                    start, end = window.start, window.end
                    stop = end if end.wall <= tonight.wall else tonight
                    last_day = max(start.wall, stop.wall - timedelta(microseconds=1)).date()
                    row = [number, place, period.zone.key, task.question.body.get("currency")]
                    row += [start.instant, end.instant, stop.instant, start.wall, end.wall, stop.wall]
                    row += [last_day, clusters_today, start.instant <= period.now]
                    out.writerow([*row, start.instant <= period.now < end.instant])
        source = f"read_csv('{self.file}', header = false, auto_detect = false, columns = {WINDOW_COLUMNS})"
        self.database.execute(f"create or replace table windows as from {source}")

    def compute(self, tasks: list[Task]) -> None:
        """Fills their `figures`."""
        self.load_windows(tasks)
        uses: dict[PartUse, dict[int, Task]] = defaultdict(dict)
        for number, task in enumerate(tasks):
            for measure in task.question.measures:
                for part in measure.parts:
                    is_exchanged = part.is_money and "currency" in task.question.body
                    uses[PartUse(part, measure.is_apart, is_exchanged)][number] = task
        for use, own in uses.items():
            is_rounded = use.is_exchanged or use.part.function == "percentile_cont"
            for number, place, group, value, lacking in self.database.execute(self.query(use, own)).fetchall():
                figure = UNKNOWN if lacking else NULL if value is None else Figure(Fraction(value))
                if figure.value and is_rounded:
                    figure = Figure(figure.value, ROUNDING + abs(figure.value) * DOUBLES_ERROR)
                tasks[number].figures[use.part, use.is_apart][place, tuple(group)] = figure
