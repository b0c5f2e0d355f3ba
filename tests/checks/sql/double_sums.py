"""Compares sums of doubles with Python's math.fsum, bit for bit: in metrics, on both query paths, and in windows.

Each shop gets the same rows in another order. Then they are updated and deleted, with restarts in between.
"""

import math
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from fractions import Fraction
from random import Random
from typing import Any

from tests.checks.sql.running import Holdfast, Json, arguments, running

CONFIG = """
[cluster]
partitions = 2
# So that days are closed, and their states go through files.
[slave]
archive_memory = "8KiB"
cold_interval = "1s"
[[table]]
name = "sales"
key = ["id"]
partition_by = "shop"
time = "day"
columns = { id = "int", shop = "int", day = "date", kind = "int", x = "double" }
[[metric]]
name = "sums"
table = "sales"
group_by = ["kind"]
select = ["sum(x) as total", "avg(x) as mean", "max(x > 0) as has_gain"]
windows = ["day", "month"]
# Each term is too small for the six digits of a measure.
[measure.fees]
from = "sales"
value = "sum(x / 10000000000) filter (where kind = 0)"
"""
SHOPS = range(3)
KINDS: list[Callable[[Random], float]] = [
    lambda dice: dice.randrange(100_000) / 100,
    lambda dice: dice.choice([1e100, -1e100, 1.0, 0.1, 2**-53]),
    lambda dice: math.ldexp(dice.uniform(-1, 1), dice.randint(-1074, 500)),
    lambda dice: math.ldexp(dice.uniform(-1, 1), dice.randint(-40, 40)),
    lambda dice: math.ldexp(dice.uniform(-1, 1), dice.randint(-1074, -1020)),
]
Rows = list[list[Any]]


def sale(dice: Random, number: int) -> Json:
    kind = dice.randrange(len(KINDS))
    return {"id": number, "day": f"2026-03-0{dice.randint(1, 3)}", "kind": kind, "x": KINDS[kind](dice)}


def grouped(sales: list[Json], *keys: str) -> list[list[float]]:
    groups = defaultdict(list)
    for row in sales:
        groups[tuple(row[key] for key in keys)].append(row["x"])
    return [values for _, values in sorted(groups.items())]


def expectations(sales: list[Json]) -> Iterator[tuple[str, Rows]]:
    """Each query with its rows for one shop."""

    def totals(groups: list[list[float]]) -> Rows:
        return [[math.fsum(it), math.fsum(it) / len(it), max(it) > 0] for it in groups]

    kinds, by_kind = grouped(sales, "kind"), "from sales group by shop, kind order by shop, kind"
    for table, groups in [("sums_day", grouped(sales, "kind", "day")), ("sums_month", kinds)]:
        yield f"select total, mean, has_gain from {table} order by shop, kind, window_start", totals(groups)
    yield f"select sum(x), avg(x), max(x > 0) {by_kind}", totals(kinds)
    yield f"(select sum(x), avg(x), max(x > 0) {by_kind})", totals(kinds)
    others = [[math.fsum(set(it)), float(statistics.pvariance(map(Fraction, it)))] for it in kinds]
    yield f"select sum(distinct x), var_pop(x) {by_kind}", others
    window = "window w as (partition by shop, kind order by id rows 9 preceding) order by shop, kind, id"
    frames = [it[max(0, last - 9) : last + 1] for it in kinds for last in range(len(it))]
    yield f"select sum(x) over w, avg(x) over w, max(x > 0) over w from sales {window}", totals(frames)
    fees = math.fsum(row["x"] / 1e10 for row in sales if row["kind"] == 0)
    yield "select measure(fees) from measures_day group by shop", [[f"{fees:.6f}"]] if sales else []


def compare(server: Holdfast, sql: str, expected: Rows) -> None:
    def trouble() -> str | None:
        answer = server.ask(sql, require="exact")
        if answer.get("status") == 503:
            return str(answer)
        if answer.get("rows") != expected:
            pairs = zip(answer.get("rows", []), expected, strict=False)
            wrong = next((f"{found} instead of {right}" for found, right in pairs if found != right), answer)
            raise SystemExit(f"{sql}: {str(wrong)[:500]}")
        return None

    server.wait("an exact answer", trouble)


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--rows", type=int, default=10_000, help="of each shop")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    dice, compared = Random(options.seed), 0
    live: dict[int, Json] = {}
    with running(options.binary, CONFIG) as server:
        # The shares of rows that are written, and deleted.
        for step, (written, deleted) in enumerate([(1, 0), (0.4, 0.2), (0.3, 0.3), (0, 0.95), (0, 1)]):
            if step in (2, 3):
                server.end(gently=step == 2)
                server.start()
            changes = []
            for number in range(options.rows):
                if (chance := dice.random()) < written:
                    live[number] = sale(dice, number)
                    changes.append(live[number])
                elif chance < written + deleted and number in live:
                    del live[number]
                    changes.append({"_op": "delete", "id": number})
            rows = [change | {"shop": shop} for change in changes for shop in SHOPS]
            server.send("sales", dice.sample(rows, len(rows)))
            for sql, expected in expectations([row for _, row in sorted(live.items())]):
                compare(server, sql, expected * len(SHOPS))
                compared += len(expected) * len(SHOPS)
    print(f"seed {options.seed}: {compared} sums equal math.fsum")
    return 0


if __name__ == "__main__":
    sys.exit(main())
