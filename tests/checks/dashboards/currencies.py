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
sql = "select a.seller, a.at, a.currency, a.cents + b.cents as cents from items a join items b using (seller, kg)"

[[view]]
name = "pairs_by_day"
owner = "seller"
sql = '''select a.seller, a.at, a.currency, sum(a.cents + b.cents) cents
    from items a join items b using (seller) group by 1, 2, 3'''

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

[[dashboard]]
name = "right"
tiles = [{ figures = ["sales", "weight"] }, { series = "sales" }, { ranking = "sales", by = "id" }]

[[dashboard]]
name = "added"
tiles = [{ figures = ["doubled"] }]
"""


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
        expect("a plain query", server.exact("select sum(cents) from items", 0), [["2500"]])
        expect("two currencies are added", kinds(server, "added", 1), {"currencies"})
        expect("one currency", kinds(server, "added", 2), set())
        expect("currencies apart", kinds(server, "right", 1), set())
        for sql, wanted in [
            ("select measure(doubled) from measures_day", ["added-currencies"]),
            ("select sum(sales) from (select sales from measures_day) as days", ["added-currencies"]),
            ("select currency, measure(daily) from measures_day group by 1", ["added-currencies"]),
            ("select currency, measure(paired) from measures_day group by 1", ["added-currencies"]),
            ("select currency, measure(paired_daily) from measures_day group by 1", ["added-currencies"]),
            ("select currency, measure(paired) from measures_day where seller in (2, 4) group by 1", []),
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


if __name__ == "__main__":
    main()
