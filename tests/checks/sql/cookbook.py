"""Runs the queries of docs/cookbook.md on the demo, and compares their answers with DuckDB's.

DuckDB gets the rows that they can touch by single-table queries, and computes the views itself.
"""

import re
import sys
import tomllib
from typing import Any

from tests.checks.harness import REPOSITORY
from tests.checks.sql import reference
from tests.checks.sql.running import Holdfast, Json, arguments, demo

RECIPES = 31
UNEVEN_ORDERS = """select count(*) from orders o
where amount is distinct from (select sum(amount) from order_items where order_id = o.order_id)"""


def copy(server: Holdfast, database: Any, table: str, where: str = "true") -> list[Json]:
    answer = server.ask(f"select * from {table} where {where}", require="exact")
    if not answer.get("rows"):
        raise SystemExit(f"the demo has no {table}: {answer}")
    columns = {it["name"]: it["type"] for it in answer["columns"]}
    rows = [dict(zip(columns, row, strict=True)) for row in answer["rows"]]
    reference.create(database, table, columns, rows)
    return rows


def copy_shop(server: Holdfast, database: Any) -> None:
    orders = copy(server, database, "orders", "merchant_id = 42")
    copy(server, database, "order_items", f"order_id in ({', '.join(str(it['order_id']) for it in orders)})")
    copy(server, database, "refunds", "merchant_id = 42")
    copy(server, database, "gmv_hour", "merchant_id = 42")
    copy(server, database, "gmv_day")
    copy(server, database, "products")
    for view in tomllib.loads((REPOSITORY / "src/cli/demo.toml").read_text())["view"]:
        database.execute(f"create view {view['name']} as {view['sql']}")
    if database.execute(UNEVEN_ORDERS).fetchall()[0][0]:
        raise SystemExit("the demo has orders whose items do not add up to their amount")


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--days", type=int, default=90, help="of the demo's history; at least 10")
    options = parser.parse_args()
    recipes = re.findall(r"### (.*?)\n.*?```sql\n(.*?)```", (REPOSITORY / "docs/cookbook.md").read_text(), re.DOTALL)
    database, equal = reference.connect(), 0
    with demo(options.binary, options.days) as server:
        copy_shop(server, database)
        for title, sql in recipes:
            # DuckDB cuts the median of decimals to their digits.
            rows = database.execute(sql.replace("median(amount)", "median(amount::double)")).fetchall()
            answer = server.ask(sql)
            trouble = reference.difference(answer, rows, is_ordered=True) if rows else "it has no rows"
            equal += not trouble
            print(f"FAILS: {title}: {trouble}" if trouble else f"{answer['took_us'] / 1000:7.1f} ms  {title}")
    print(f"{equal} of {len(recipes)} answers equal DuckDB's")
    return not equal == len(recipes) == RECIPES


if __name__ == "__main__":
    sys.exit(main())
