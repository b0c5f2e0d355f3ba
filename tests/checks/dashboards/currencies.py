"""Checks that a measure which adds one currency to another is not exact, and that right answers stay exact.

python3 -m tests.checks.dashboards.currencies target/release/holdfast
"""

import sys
import tempfile
from pathlib import Path

from tests.checks.dashboards.doubts import day, expect, send
from tests.checks.harness import Server, document

CONFIG = """
[cluster]
partitions = 2

[[table]]
name = "items"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", currency = "text", cents = "int", kg = "decimal(8,3)", at = "date" }

[[table]]
name = "fees"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", cents = "int", at = "date" }

[[table]]
name = "tips"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", currency = "text", cents = "int", at = "date" }

[[table]]
name = "rates"
key = ["currency"]
columns = { currency = "text", rate = "decimal(8,3)" }

[[table]]
name = "sellers"
key = ["seller"]
columns = { seller = "int", country = "text" }

[[metric]]
name = "sold"
table = "items"
group_by = ["currency"]
select = ["sum(cents) as cents"]
windows = ["day"]

[[view]]
name = "fees_by_day"
owner = "seller"
sql = '''select i.seller, i.at, max(currency) currency, sum(f.cents) cents
    from items i join fees f using (id) group by 1, 2'''

[[view]]
name = "lines"
owner = "seller"
sql = "select seller, at, 2 * cents as line_cents from items"

[[view]]
name = "days"
owner = "seller"
sql = "select seller, at, max(currency) as currency, sum(cents) as cents from items group by 1, 2"

[[view]]
name = "pairs"
owner = "seller"
sql = "select a.seller, a.at, a.currency, a.cents + b.cents as cents from items a join tips b using (id)"

[[view]]
name = "pairs_by_day"
owner = "seller"
sql = '''select a.seller, a.at, a.currency, sum(a.cents + b.cents) cents
    from items a join tips b using (id, currency) group by 1, 2, 3'''

[money]
amounts = ["cents"]

[measure]
sales = { from = "items", value = "sum(cents) / 100" }
weight = { from = "items", value = "sum(kg)", unit = "kg" }
doubled = { from = "lines", value = "sum(line_cents) / 100" }
daily = { from = "days", value = "sum(cents)" }
fees = { from = "fees_by_day", value = "sum(cents)" }
paired = { from = "pairs", value = "sum(cents)" }
paired_daily = { from = "pairs_by_day", value = "sum(cents)" }
fast = { value = "sold.cents" }
dollars = { from = "fees", value = "sum(cents)", currency = "USD" }
crowns = { from = "fees", value = "sum(cents)", currency = "SEK" }

[[dashboard]]
name = "right"
tiles = [{ figures = ["sales", "weight"] }, { series = "sales" }, { ranking = "sales", by = "id" }]

[[dashboard]]
name = "added"
tiles = [{ figures = ["doubled"] }]
"""
# Seller 2 has dollars and seller 4 has crowns, each on two days.
FROM = "from measures_day where seller in (2, 4)"
DAYS = f"(select seller, currency, window_start as w, measure(sales) as s {FROM} group by 1, 2, 3)"
SELLERS = f"(select seller, measure(sales) as s {FROM} group by 1)"
ONE = "(select measure(sales) as s from measures_day where seller = {})"
MIXED = [
    f"select sum(s) from ({ONE.format(2)} union all {ONE.format(4)}) t",
    f"select sum(s) from (select distinct s from {SELLERS} t) u",
    f"select {ONE.format(2)} + {ONE.format(4)}",
    f"select greatest({ONE.format(2)}, {ONE.format(4)})",
    f"select case when {ONE.format(2)} > {ONE.format(4)} then 1 else 0 end",
    f"select s - lag(s) over (order by seller) from {SELLERS} t",
    f"select first_value(s) over (partition by w order by seller) from {DAYS} t",
    f"select rank() over (order by s) from {SELLERS} t",
    f"select max(s) from (select s from {SELLERS} t union all select 0) u",
    f"select seller from {SELLERS} t where s > (select min(s) from {SELLERS} u)",
    f"select seller from {SELLERS} t where s not in {ONE.format(4)}",
    f"select count(*) from {SELLERS} a join {SELLERS} b on a.s < b.s",
    f"with t as {DAYS} select a.s - b.s from t a join t b using (w)",
    f"select * from {ONE.format(2)} a except select * from {ONE.format(4)} b",
    f"""with recursive t as {SELLERS}, r (n, total) as (select 2, s from t where seller = 2
        union all select seller, total + s from r join t on seller = n + 2) select total from r""",
    f"select seller, measure(sales) {FROM} group by 1 order by 2",
    f"select seller, measure(fast) {FROM} group by 1 order by 2",
    f"select currency, measure(sales) {FROM} group by 1 order by 2 desc limit 1",
    f"select currency, measure(fast) {FROM} group by 1 order by 2 desc limit 1",
    f"select currency, measure(fast) {FROM} group by 1 order by 2 limit 9 offset 1",
    f"select * from (select * from {DAYS} t order by s) u limit 2",
    "select measure(dollars) + measure(crowns) from measures_day",
    "select measure(dollars) + measure(sales) from measures_day where seller in (2, 4) group by seller",
]
APART = [
    f"select sum(s) from ({ONE.format(2)} union all {ONE.format(2)}) t",
    f"select {ONE.format(4)} + {ONE.format(4)}",
    f"{ONE.format(2)} union all {ONE.format(4)}",
    f"select currency, sum(s) from (select * from {DAYS} a union all select * from {DAYS} b) t group by 1",
    f"select distinct currency, s from {DAYS} t",
    f"select s - lag(s) over (partition by currency order by w) from {DAYS} t",
    f"select s - lag(s) over (partition by seller order by w) from {DAYS} t",
    f"select rank() over (partition by currency order by s) from {DAYS} t",
    f"select seller from {DAYS} t where s > (select min(s) from {DAYS} u where u.currency = t.currency)",
    f"with t as {DAYS} select a.s - b.s from t a left join t b on a.seller = b.seller and a.w > b.w",
    f"select coalesce(a.s, 0) - coalesce(b.s, 0) from {DAYS} a full join {DAYS} b using (currency)",
    f"with t as {DAYS} select (select sum(s) from t where currency = 'USD'), (select count(s) from t)",
    f"select seller, max(s) / sum(s) from {DAYS} t group by 1 order by 2 limit 1",
    f"select country, sum(s) from {SELLERS} t join sellers using (seller) group by 1",
    f"select sum(s * rate) from {DAYS} t join rates using (currency)",
    f"select sum(s * (select rate from rates r where r.currency = t.currency)) from {DAYS} t",
    f"select sum(case currency when 'SEK' then s / 10 else s end) from {DAYS} t",
    f"select sum(s) filter (where currency = 'SEK') from {DAYS} t",
    f"select seller {FROM} group by 1 having measure(sales) > 5",
    f"select currency, measure(sales) {FROM} group by 1 order by 2 limit 9",
    f"select currency, measure(fast) {FROM} group by 1 order by 2 limit 9",
    f"select seller, measure(fast) {FROM} group by 1, window_start order by 1, 2 limit 1",
    "select window_start, measure(fast) from measures_day where seller = 4 group by 1 order by 2 limit 1",
    "select measure(dollars), measure(crowns) from measures_day",
    "select measure(dollars) + measure(sales) from measures_day where seller = 2",
]


def check_meetings(server: Server) -> None:
    expect("mixed", [sql for sql in MIXED if codes(server, sql) != ["added-currencies"]], [])
    expect("apart", [sql for sql in APART if codes(server, sql)], [])


def kinds(server: Server, dashboard: str, seller: int) -> set[str]:
    tiles = document(server.request("GET", f"/api/v1/dashboards/{dashboard}?key={seller}&span=7d"))["tiles"]
    return {doubt["kind"] for tile in tiles for doubt in tile["quality"]["doubts"]}


def codes(server: Server, sql: str) -> list[str]:
    return [part["code"] for part in server.query(sql)["quality"]["unavailable"]]


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        server.start()
        rows = [f"1,1,USD,100,2,{day(2)}", f"2,1,SEK,900,2,{day(2)}", f"3,2,USD,300,1,{day(2)}"]
        rows += [f"4,4,SEK,1200,1,{day(2)}"]
        of_sellers = (
            "select sum(s) from (select measure(sales) s from measures_day where seller in {} group by seller) as t"
        )
        send(server, "items", "id,seller,currency,cents,kg,at", *rows)
        send(server, "fees", "id,seller,cents,at", f"1,1,5,{day(2)}", f"2,1,9,{day(2)}", f"3,2,4,{day(2)}")
        tips = [f"1,1,SEK,1,{day(2)}", f"3,2,USD,1,{day(2)}", f"4,4,SEK,1,{day(2)}"]
        send(server, "tips", "id,seller,currency,cents,at", *tips)
        expect("a plain query", server.exact("select sum(cents) from items", 0), [["2500"]])
        expect("two currencies are added", kinds(server, "added", 1), {"currencies"})
        expect("one currency", kinds(server, "added", 2), set())
        expect("currencies apart", kinds(server, "right", 1), set())
        for sql, wanted in [
            ("select measure(doubled) from measures_day", ["added-currencies"]),
            ("select sum(sales) from (select sales from measures_day) as days", ["added-currencies"]),
            ("select currency, measure(daily) from measures_day group by 1", ["added-currencies"]),
            (
                "select currency, measure(paired) from measures_day group by 1",
                ["added-currencies", "ambiguous-measure"],
            ),
            ("select currency, measure(paired_daily) from measures_day group by 1", []),
            ("select currency, measure(fees) from measures_day group by 1", ["added-currencies"]),
            ("select currency, measure(fees) from measures_day where seller = 2 group by 1", []),
            (of_sellers.format("(2, 4)"), ["added-currencies"]),
            (of_sellers.format("(2)"), []),
            ("select currency, measure(sales) from measures_day group by 1", []),
            ("select measure(doubled) from measures_day where seller = 2", []),
            ("select measure(sales), measure(weight) from measures_day", []),
            ("select measure(weight) from measures_day", []),
        ]:
            expect(sql, codes(server, sql), wanted)
        send(server, "items", "id,seller,currency,cents,kg,at", f"5,2,USD,200,1,{day(3)}", f"6,4,SEK,700,1,{day(3)}")
        send(server, "fees", "id,seller,cents,at", f"4,4,7,{day(2)}")
        send(server, "rates", "currency,rate", "USD,1", "SEK,0.1")
        send(server, "sellers", "seller,country", "2,US", "4,SE")
        check_meetings(server)


if __name__ == "__main__":
    main()
