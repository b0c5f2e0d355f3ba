"""Checks that money and its unit follow a column through views, and that an ambiguous measure is not exact.

python3 -m tests.checks.dashboards.meanings target/release/holdfast
"""

import re
import sys
import tempfile
from pathlib import Path

from tests.checks.dashboards.doubts import day, expect, send
from tests.checks.harness import Json, Server, document

VIEWS = {
    "lines": "select seller, at, currency, 2 * cents as line, 2 * kg as weight, 2 * fee as fees from items",
    "both": "with days as (select seller, at, currency, sum(cents) as total from items group by 1, 2, 3) "
    "select * from days union all select seller, at, currency, 0 from items",
    "mixed": "select seller, at, currency, cents x from items union all select seller, at, currency, fee from items",
    "converted": "select seller, at, i.currency, fee * rate as dollars from items i join rates r using (currency)",
}
MEASURES = {
    "sales": ("value = 'items.cents'", "150"),
    "doubled": ("from = 'lines', value = 'sum(line)'", "300"),
    "united": ("from = 'both', value = 'sum(total)'", "150"),
    "weight": ("from = 'lines', value = 'sum(weight)', unit = 'kg'", "16"),
    "fees": ("from = 'lines', value = 'sum(fees)'", "16"),
    "said": ("from = 'converted', value = 'sum(dollars)', currency = 'USD'", "8"),
    "unsaid": ("from = 'converted', value = 'sum(dollars)'", None),
    "two_units": ("from = 'mixed', value = 'sum(x)'", None),
    "all_rows": ("from = 'table.items', value = 'count(*)'", "4"),
    "counted_rows": ("from = 'metric.items', value = 'count(*)'", "3"),
    "which_rows": ("from = 'items', value = 'count(*)'", None),
}
CONFIG = f"""
[cluster]
partitions = 2

[[table]]
name = "items"
key = ["id"]
partition_by = "seller"
time = "at"
columns = {{ id = "int", seller = "int", currency = "text", cents = "int", fee = "int", kg = "decimal(8,3)",
    at = "date" }}

[[table]]
name = "rates"
key = ["currency"]
columns = {{ currency = "text", rate = "decimal(12,6)" }}

[[metric]]
name = "items"
table = "items"
where = "cents > 0"
group_by = ["currency"]
select = ["sum(cents) as cents"]
windows = ["day"]

[money]
amounts = ["fee"]
minor_units = ["cents"]
currency = "USD"
rates = "rates"

[[dashboard]]
name = "all"
tiles = [{{ figures = {list(MEASURES)} }}, {{ rows = "items", columns = ["cents"] }}]

[measure]
"""
CONFIG += "".join(f"{name} = {{ {keys} }}\n" for name, (keys, _) in MEASURES.items())
CONFIG += "".join(f"[[view]]\nname = '{name}'\nowner = 'seller'\nsql = '{sql}'\n" for name, sql in VIEWS.items())


def check_figure(tile: Json) -> None:
    wanted = MEASURES[tile["measure"]][1]
    kinds = [doubt["kind"] for doubt in tile["quality"]["doubts"]]
    expect(f"the doubts of {tile['measure']}", kinds, [] if wanted else ["ambiguous"])
    if wanted:
        expect(tile["measure"], [it["value"] for it in tile["sets"]], [wanted])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        checked = server.run("config", "check", "--config", server.config)
        named = [CONFIG.splitlines()[int(line) - 1].split()[0] for line in re.findall(r"toml:(\d+):", checked.stderr)]
        expect("config check", (checked.returncode, named), (0, ["two_units", "unsaid", "which_rows"]))
        server.start()
        send(server, "rates", "currency,rate", "USD,1", "JPY,0.01", "KWD,3")
        # 85, 50 and 15 dollars.
        rows = ["1,1,USD,8500,1", "2,1,JPY,5000,100", "3,1,KWD,5000,2", "4,1,USD,0,0"]
        send(server, "items", "id,seller,currency,cents,fee,kg,at", *(f"{row},2,{day(2)}" for row in rows))
        server.exact("select count(*) from converted", 0.1)
        *figures, latest = document(server.request("GET", "/api/v1/dashboards/all?key=1"))["tiles"]
        for tile in figures:
            check_figure(tile)
        shown = {(row["currency"], float(row["cells"][0])) for row in latest["rows"]}
        expect("rows", shown, {("USD", 85), ("JPY", 5000), ("KWD", 5), ("USD", 0)})
        expect("in SQL", float(server.exact("select measure(doubled) from measures_day", 0.1)[0][0]), 300)
        quality = server.query("select measure(unsaid) from measures_day")["quality"]
        expect("an ambiguous one in SQL", [part["code"] for part in quality["unavailable"]], ["ambiguous-measure"])


if __name__ == "__main__":
    main()
