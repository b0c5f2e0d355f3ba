"""Makes costly queries from the manual's table of functions."""

import random
import re
from collections.abc import Iterator

from tests.checks.harness import REPOSITORY

TEXTS = [
    "repeat('a', 1000000)",
    "repeat('ß', 500000)",
    "repeat('a,', 500000)",
    "concat(repeat('a', 60000), 'b')",
    "repeat('%a_', 80)",
    "concat(" + ", ".join(["repeat('é', 500000)"] * 20) + ")",
    "'a'",
    "{text}",
    "rpad({text}, 60000, 'a')",
]
ARGUMENTS = {
    "int": ["1000000", "-1000000", "1", "{number}"],
    "double": ["1e308", "{number}"],
    "number": ["99999999999999999999999999.99", "{number}"],
    "digits": ["30"],
    "bool": ["{number} > 0"],
    "timestamp": ["now()", "timestamp '9999-12-31 00:00:00'"],
    "regexp": [r"repeat('(?i)\p{Any}', 370)", r"'(\w{40}){4}'", "repeat('(a*)', 4)", "concat('a{200}', {number})"],
    "json": ["concat(repeat('[', 100), repeat('1,', 400000), '1', repeat(']', 100))", """repeat('{"a":', 100000)"""],
    "path": ["concat('$', repeat('[*]', 100))", "concat('$', repeat('.a', 100000))"],
    "flags": ["'gi'"],
    "format": ["'" + "%Y" * 5000 + "'"],
    "unit": ["'day'"],
    "zone": ["'America/New_York'"],
}
OF_ROWS = {"{text}": "channel", "{number}": "orders"}
CONSTANT = {"{text}": "'web'", "{number}": "7"}
OWN = "from gmv_hour"
SERIES = "generate_series(1, 90000)"
# What costs by its structure.
STRUCTURES = [
    f"select count(*) from {SERIES} a(x), {SERIES} b(y) where x * y % 7 = 3",
    f"select count(distinct x * 100000 + y) from {SERIES} a(x), {SERIES} b(y)",
    f"select repeat('x', 1300) from {SERIES}",
    f"select max(s) from (select sum(x) over (order by x * y) as s from {SERIES} a(x), gmv_day b(y)) t",
    "with recursive r(n, t) as (select 1, 'a' union all select n + 1, t || 'abcdefgh' from r) select count(*) from r",
    f"select count(*) {OWN} a, gmv_hour b, gmv_hour c where a.gmv + b.gmv < c.gmv",
    f"select {', '.join(['1'] * 60000)} {OWN}",
    f"select count(*) {OWN} where gmv in (orders, {','.join(map(str, range(35000)))})",
    f"select count(*) {OWN} where channel ilike concat(repeat('%_', 20000), channel)",
    f"select {' + '.join(['sum(gmv)'] * 30)}, {', '.join(f'count(distinct gmv + {n})' for n in range(200))} {OWN}",
    " union all ".join(['select sum(measure("gmv.gmv")) from measures_day'] * 100),
    f"select * {OWN}",
]


def signatures() -> list[tuple[str, list[str]]]:
    """Each scalar function, with the kinds of its arguments."""
    table = (REPOSITORY / "docs/functions.md").read_text().partition("## Aggregates")[0]
    calls = re.findall(r"^\| `(\w+)\((.+?)\)`", table, re.MULTILINE)
    return [(name, re.findall(r"\w+", kinds) + ["text"] * 8 * ("…" in kinds)) for name, kinds in calls]


def filled(call: str, values: dict[str, str]) -> str:
    for place, value in values.items():
        call = call.replace(place, value)
    return call


def candidates(dice: random.Random, rounds: int) -> Iterator[str]:
    """Calls of every function: without a table, for each row, where blocks are chosen, and beside a mistake."""
    for name, kinds in signatures() * rounds:
        call = f"{name}({', '.join(dice.choice(ARGUMENTS.get(kind, TEXTS)) for kind in kinds)})"
        constant, of_rows = filled(call, CONSTANT), filled(call, OF_ROWS)
        times = max(1, min(40, 1500 // len(re.findall(r"[a-z_]+|[()]", call))) // 2)
        yield dice.choice(
            [
                f"select {', '.join([constant] * times)}",
                f"select {', '.join([constant] * times)}, misspelt {OWN}",
                f"select {', '.join([of_rows] * times)} {OWN}",
                f"select count(*) {OWN} where {' or '.join([of_rows + ' is null'] * times)}",
                f"select gmv {OWN} where merchant_id = length({constant})",
            ]
        )
