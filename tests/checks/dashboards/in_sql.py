"""Checks that measures in SQL follow the query's names: in joins, in subqueries and in errors.

python3 -m tests.checks.dashboards.in_sql target/release/holdfast
"""

import sys
import tempfile
from decimal import Decimal
from pathlib import Path

from tests.checks.dashboards.doubts import day, expect, send
from tests.checks.harness import Server, document

CONFIG = """
[cluster]
partitions = 2

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "int", channel = "text", amount = "int", at = "date" }

[[table]]
name = "targets"
key = ["day"]
partition_by = "seller"
time = "day"
columns = { seller = "int", day = "date", sales = "int", spend = "int", gmv = "int" }

[[metric]]
name = "sold"
table = "orders"
group_by = ["channel"]
select = ["sum(amount) as gmv", "count(*) as n", "count(distinct buyer) as buyers"]
windows = ["day"]

[[metric]]
name = "orders"
table = "orders"
where = "channel <> 'app'"
select = ["count(*) as n"]
windows = ["day"]

[measure]
sales = { value = "sold.gmv" }
basket = { value = "sold.gmv / sold.n" }
buyers = { value = "sold.buyers" }
planned = { from = "targets", value = "sum(sales)" }
unclear = { from = "orders", value = "sum(amount)" }
"""
ON = "targets t on t.seller = m.seller and t.day = date(m.window_start)"
DAYS = "(select window_start, measure(basket) as b from measures_day group by 1) as days"
RIGHT: list[tuple[str, list[list[int]]]] = [
    (f"select measure(m.sales), sum(t.sales), sum(t.spend) from measures_day m join {ON}", [[120, 3000, 30]]),
    (f"select measure(buyers), sum(spend), count(*), sum(gmv) from measures_day m join {ON}", [[3, 30, 2, 2]]),
    (f"select measure(m.sales), sum(spend) from measures_day m right join {ON}", [[120, 70]]),
    (f"select measure(m.sales), max(t.gmv) from measures_day m join {ON}", [[120, 1]]),
    (
        "select measure(sales), sum((select spend from targets where day = date(window_start))) from measures_day",
        [[120, 30]],
    ),
    (
        f"select measure(m.sales), sum(spend) from measures_day m join {ON} where m.channel in ('app', 'shop')",
        [[50, 10]],
    ),
    (f"select measure(buyers), sum(spend) from measures_day m join {ON} where channel <> 'app'", [[2, 30]]),
    ("select sum((basket)) from (select 1) one, measures_day", [[30]]),
    ("select sum((sales)), max(sales) from measures_day", [[120, 60]]),
    ("select sum(s.basket), sum(buyers) from (select window_start, basket, buyers from measures_day) s", [[30, 3]]),
    ("select sum(basket) from (select * from measures_day) s group by seller", [[30]]),
    (
        "select sum(basket) from (select upper(channel) as c, basket from measures_day) s group by c order by c",
        [[20], [30], [35]],
    ),
    (f"select sum(b) from {DAYS} group by window_start order by 1", [[20], [60]]),
    (f"select avg(b) from {DAYS}", [[40]]),
    ("select count(*), measure(sales), measure(buyers) from measures_day", [[2, 120, 3]]),
    ("select count(*) from (select distinct channel from measures_day) channels", [[3]]),
]
DOUBTED = [
    (f"select sum(b) from {DAYS}", "summed-measure"),
    (f"select sum(round(b)) over () from {DAYS}", "summed-measure"),
    ("with days as (select buyers from measures_day) select sum(buyers) from days", "summed-measure"),
    ("select measure(unclear) from measures_day", "ambiguous-measure"),
]


def numbers(server: Server, sql: str, **more: object) -> list[list[Decimal]]:
    return [[Decimal(value) for value in row] for row in server.exact(sql, 0, 0, **more)]


def check_plans(server: Server) -> None:
    """Texts of one shape share a plan."""
    sql = "select measure(sales) from measures_day where channel = ?"
    for channel, sales in ("web", 70), ("app", 20):
        expect(sql, numbers(server, sql, params=[channel]), [[sales]])
    answer = server.query(f"select measure(sales), sum(basket), sum((sales)), sum(spend) from measures_day m join {ON}")
    expect("names", [column["name"] for column in answer["columns"]], ["sales", "basket", "sum", "sum"])


def check_errors(server: Server) -> None:
    for sql, name in [
        ("select measure(buyers), chanel from measures_day group by 2", "chanel"),
        (f"select measure(buyers), sum(spent) from measures_day m join {ON}", "spent"),
        ("select measure(nonsense.sales) from measures_day", "nonsense"),
        ("select measure(buyers), absent(1) from measures_day", "absent"),
    ]:
        problem = document(server.exchange("POST", "/api/v1/query", {"sql": sql})[1])
        expect(f"the place in {problem}", problem["column"], sql.index(name) + 1)
        expect(
            f"generated SQL in {problem}", [it for it in ("part 0", "coalesce(", "behind") if it in str(problem)], []
        )


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        server.start()
        orders = [f"1,1,1,web,10,{day(2)}", f"2,1,2,app,20,{day(2)}", f"3,1,3,shop,30,{day(2)}"]
        send(server, "orders", "id,seller,buyer,channel,amount,at", *orders, f"4,1,1,web,60,{day(3)}")
        targets = [f"1,{day(2)},1000,10,1", f"1,{day(3)},2000,20,1", f"1,{day(4)},4000,40,1"]
        send(server, "targets", "seller,day,sales,spend,gmv", *targets)
        expect("all rows", numbers(server, "select sum(n) from sold_day"), [[4]])
        for sql, wanted in RIGHT:
            found = server.query(sql)
            expect(sql, [[Decimal(value) for value in row] for row in found["rows"]], wanted)
            expect(sql, found["quality"]["unavailable"], [])
        for sql, code in DOUBTED:
            expect(sql, [part["code"] for part in server.query(sql)["quality"]["unavailable"]], [code])
        check_plans(server)
        check_errors(server)


if __name__ == "__main__":
    main()
