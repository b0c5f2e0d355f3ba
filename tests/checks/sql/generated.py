"""Compares generated queries with joins, windows, sub-queries, groups and set operations with DuckDB's answers.

It goes on until --queries are answered by both. Of a query that fails, the smallest failing part is shown.
Refusals are shown and counted apart; more than --refusals of them fail the check.
"""

import sys
from collections import Counter
from typing import Any

from tests.checks.sql import reference, small_shop
from tests.checks.sql.running import Findings, Holdfast, arguments, kind_of, running
from tests.checks.sql.selects import AS_DOUBLE, Generator, Select

MOST_ROWS = 5_000
EQUAL, EMPTY, DIFFERENT, REFUSED = "equal", "equal without rows", "different", "refused"
LEFT_OUT = "too large, or not answered by DuckDB"


def judge(server: Holdfast, database: Any, query: Select) -> tuple[str, str, str]:
    """The verdict, the kind of trouble, and its details."""
    try:
        rows = database.execute(query.sql.replace(AS_DOUBLE, "::double")).fetchall()
    except reference.duckdb().Error:
        return LEFT_OUT, "", ""
    if len(rows) > MOST_ROWS:
        return LEFT_OUT, "", ""
    answer = server.ask(query.sql)
    if "rows" not in answer:
        return (
            REFUSED if answer["code"] == "sql-invalid" else DIFFERENT,
            kind_of(answer),
            answer["detail"].split("\n")[0],
        )
    if trouble := reference.difference(answer, rows, is_ordered=query.is_ordered):
        return DIFFERENT, query.shape, trouble
    return EQUAL if rows else EMPTY, "", ""


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--queries", type=int, default=5_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--orders", type=int, default=40)
    parser.add_argument("--refusals", type=float, default=0.05, help="the share that may be refused")
    options = parser.parse_args()
    shop = small_shop.Shop(options.seed, range(options.orders), range(1, 6)).with_products()
    database = reference.connect()
    database.execute("set threads = 1")
    shop.copy(database)
    sources = [*small_shop.SOURCES, "orders", "orders", "orders", "items", "products", "refunds"]
    verdicts: Counter[str] = Counter()
    findings = {DIFFERENT: Findings(), REFUSED: Findings()}
    with running(options.binary, small_shop.config()) as server:
        shop.send(server)
        for number in range(2 * options.queries):
            generator = Generator(f"{options.seed} {number}", sources)
            query = generator.query()
            verdict, kind, detail = judge(server, database, query)
            verdicts[verdict] += 1
            if verdict in findings:
                parts = ((it, judge(server, database, it)) for it in generator.parts[:-1])
                failing = ((it[1], part.sql, it[2]) for part, it in parts if it[0] == verdict)
                findings[verdict].add(*next(failing, (kind, query.sql, detail)))
            if verdicts[EQUAL] + verdicts[EMPTY] + verdicts[DIFFERENT] == options.queries:
                break
    findings[REFUSED].show("refused", 1)
    findings[DIFFERENT].show("DIFFERENT", 3)
    print(f"seed {options.seed}: " + "; ".join(f"{count} {it}" for it, count in verdicts.most_common()))
    equal = verdicts[EQUAL] + verdicts[EMPTY]
    return int(equal < options.queries or verdicts[REFUSED] > options.refusals * options.queries)


if __name__ == "__main__":
    sys.exit(main())
