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
    "paired": "select a.seller, a.at, a.currency, b.fee from items a join items b on b.id = a.id + 1",
    "converted": "select seller, at, i.currency, fee * rate as dollars from items i join rates r using (currency)",
    "rated": "select seller, at, i.currency, cents, fee, rate, cents * rate as raw,"
    " cents * minor_unit(i.currency) * rate as dollars from items i join rates r using (currency)",
    "yen": "select seller, at, currency, cents * 0.02 as x from items where id = 2",
    "exchanged": "select seller, at, currency, fee * xr as fee from items",
    "no_currency": "select seller, at, sum(fee * xr) as x from items group by 1, 2",
    "half_converted": "select seller, at, fee * xr - fee as x from items",
    "daily": "select seller, window_start, currency, fees from turned_day",
    "named": "select seller, at, currency, 2 * cents as fee from items",
    "bare": "select seller, at, cents from items",
}
MEASURES = {
    "sales": ("value = 'items.cents'", "150"),
    "doubled": ("from = 'lines', value = 'sum(line)'", "300"),
    "united": ("from = 'both', value = 'sum(total)'", "150"),
    "share": ("value = 'sales * 0.01'", "1.5"),
    "more": ("value = 'sales + 100'", "250"),
    "lately": ("value = 'rolling(all_rows, 1) + 1'", "1"),
    "weight": ("from = 'lines', value = 'sum(weight)', unit = 'kg'", "16"),
    "fees": ("from = 'lines', value = 'sum(fees)'", "16"),
    "said": ("from = 'converted', value = 'sum(dollars)', currency = 'USD'", "8"),
    "unsaid": ("from = 'converted', value = 'sum(dollars)'", None),
    "whole_first": ("from = 'rated', value = 'sum(dollars)', currency = 'USD'", "150"),
    "rated_cents": ("from = 'rated', value = 'sum(raw)', currency = 'USD'", None),
    "rated_here": ("from = 'rated', value = 'sum(fee * rate)', currency = 'USD'", "8"),
    "rated_twice": ("from = 'rated', value = 'sum(fee * rate)'", None),
    "of_yen": ("from = 'yen', value = 'sum(x * minor_unit(currency))', currency = 'USD'", None),
    "own_rate": ("from = 'table.items', value = 'sum(fee * xr)', currency = 'USD'", "8"),
    "own_rate_twice": ("from = 'table.items', value = 'sum(fee * xr)'", None),
    "own_rate_of_cents": (
        "from = 'table.items', value = 'sum(cents * minor_unit(currency) * xr)', currency = 'USD'",
        "150",
    ),
    "own_rate_in_view": ("from = 'exchanged', value = 'sum(fee)', currency = 'USD'", "8"),
    "own_rate_in_view_twice": ("from = 'exchanged', value = 'sum(fee)'", None),
    "own_rate_in_metric": ("from = 'turned', value = 'sum(fees)', currency = 'USD'", "8"),
    "own_rate_in_metric_twice": ("from = 'daily', value = 'sum(fees)'", None),
    "own_rate_in_groups": ("from = 'no_currency', value = 'sum(x)', currency = 'USD'", "8"),
    "own_rate_for_one_term": ("from = 'table.items', value = 'sum(fee * xr - fee)', currency = 'USD'", None),
    "own_rate_for_one_term_of_view": ("from = 'half_converted', value = 'sum(x)', currency = 'USD'", None),
    "own_rate_within_a_function": (
        "from = 'table.items', value = 'sum(greatest(fee * xr - fee, 0))', currency = 'USD'",
        None,
    ),
    "own_rate_of_aggregate": ("from = 'table.items', value = 'sum(fee) * avg(xr)'", None),
    "by_weight": ("from = 'table.items', value = 'sum(fee * kg)'", "16"),
    "named_dollars": ("from = 'table.items', value = 'sum(usd_fee)', currency = 'USD'", "8"),
    "named_dollars_twice": ("from = 'table.items', value = 'sum(usd_fee)'", None),
    "relabelled": ("from = 'table.items', value = 'sum(fee) filter (where id = 2)', currency = 'USD'", None),
    "chosen": ("from = 'table.items', value = \"sum(fee) filter (where currency = 'USD')\", currency = 'USD'", "1"),
    "other_digits": ("from = 'table.items', value = \"sum(cents * minor_unit('USD'))\"", None),
    "renamed": ("from = 'named', value = 'sum(fee)'", "300"),
    "shipped": ("from = 'parcels', value = 'sum(cents)', currency = 'JPY'", "700"),
    "two_units": ("from = 'mixed', value = 'sum(x)'", None),
    "mispaired": ("from = 'paired', value = 'max(fee)'", None),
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
    xr = "decimal(12,6)", usd_fee = "int", at = "date" }}

[[table]]
name = "rates"
key = ["currency"]
columns = {{ currency = "text", rate = "decimal(12,6)" }}

[[table]]
name = "parcels"
key = ["id"]
partition_by = "seller"
time = "at"
columns = {{ id = "int", seller = "int", cents = "int", at = "date" }}

[[metric]]
name = "items"
table = "items"
where = "cents > 0"
group_by = ["currency"]
select = ["sum(cents) as cents"]
windows = ["day"]

[[metric]]
name = "turned"
table = "items"
group_by = ["currency"]
select = ["sum(fee * xr) as fees"]
windows = ["day"]

[money]
amounts = ["fee", "usd_fee"]
factors = ["kg"]
minor_units = ["cents"]
currency = "USD"
rates = "rates"

[[dashboard]]
name = "all"
tiles = [{{ figures = {list(MEASURES)} }}]

[[dashboard]]
name = "latest"
tiles = [{{ rows = "items", columns = ["cents", "usd_fee"] }}]

[[dashboard]]
name = "paired"
tiles = [
    {{ rows = "paired", columns = ["fee"] }},
    {{ rows = "paired", columns = ["at"] }},
    {{ rows = "bare", columns = ["cents"] }},
    {{ rows = "converted", columns = ["dollars"] }},
]

[measure]
"""
CONFIG += "".join(f"{name} = {{ {keys} }}\n" for name, (keys, _) in MEASURES.items())
CONFIG += "".join(f"[[view]]\nname = '{name}'\nowner = 'seller'\nsql = '{sql}'\n" for name, sql in VIEWS.items())
SHOP = """
[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", currency = "text", shipping = "int", cents = "int", at = "date",
    coupon = "text", lines = "text", share = "double", discount = "decimal(4,3)", total_usd = "int" }

[[table]]
name = "items"
key = ["id"]
parent = { table = "orders", column = "order_id", array = "lines" }
partition_by = "seller"
time = "at"
columns = { id = "int", order_id = "int", product = "int", quantity = "int", price = "int",
    seller = { type = "int", inherited = true },
    at = { type = "date", inherited = true }, currency = { type = "text", inherited = true },
    shipping = { type = "int", inherited = true } }

[[table]]
name = "fees"
key = ["id"]
columns = { id = "int", order_id = "int", price = "int" }

[[table]]
name = "products"
key = ["id"]
columns = { id = "int", name = "text", price = "int" }

[[table]]
name = "codes"
key = ["code"]
columns = { code = "text", rank = "int" }

[money]
amounts = ["shipping", "price", "x"]
factors = ["discount"]
minor_units = ["cents"]
"""
LINES = "from orders o join items i on i.order_id = o.id"
PAIRS = "from orders o join orders b on b.id = o.cents"
UNITS = "o.currency, cents from orders o union all select seller, at, currency,"
CODED = "o.currency, o.shipping as x from orders o join"
ANY_CASE = "collate utf8mb4_general_ci"
RATE = "if(currency = 'JPY', 0.02, 1)"
FOREIGN = "currency may not be that of"
CONVERTED = "may be no money, or converted already"
OTHER_UNIT = "may have both minor and whole units, or not those of its name"
REPEATED = "may count several times"
# What a view selects beside the seller and the time, a measure over it, and what `config check` says of that.
SOUNDNESS = [
    (f"o.currency, b.shipping as x {PAIRS}", "max(x)", FOREIGN),
    (f"o.currency, b.shipping as x {PAIRS} and b.currency = o.currency", "max(x)", None),
    (f"b.currency, b.shipping as x {PAIRS}", "max(x)", None),
    (f"coalesce(b.currency, o.currency) as currency, o.shipping as x {PAIRS}", "max(x)", FOREIGN),
    ("currency, lag(shipping) over (order by id) as x from orders o", "sum(x)", FOREIGN),
    ("currency, lag(shipping) over (partition by currency order by id) as x from orders o", "sum(x)", None),
    ("first_value(currency) over (order by id) as currency, shipping as x from orders o", "sum(x)", FOREIGN),
    ("currency, (select max(shipping) from orders) as x from orders o", "max(x)", FOREIGN),
    ("'USD' as currency, shipping as x from orders o", "sum(x)", FOREIGN),
    ("'USD' as currency, shipping as x from orders o where currency = 'USD'", "sum(x)", None),
    ("upper(coalesce(currency, 'USD')) as currency, shipping as x from orders o", "sum(x)", None),
    ("currency, shipping x from orders o union all select seller, at, 'USD', price from items", "sum(x)", FOREIGN),
    (f"o.currency, i.price as x {LINES}", "sum(x)", None),
    ("currency, price as x from orders o join fees f on f.order_id = o.id", "sum(x)", None),
    (f"{UNITS} shipping from orders", "sum(cents)", OTHER_UNIT),
    (f"{UNITS} shipping * 100 as cents from orders", "sum(cents)", OTHER_UNIT),
    (f"{UNITS} shipping / minor_unit(currency) from orders", "sum(cents)", None),
    (f"o.currency, o.shipping as x {LINES}", "sum(x)", REPEATED),
    (f"o.currency, o.shipping as x {LINES}", "avg(x)", REPEATED),
    (f"o.currency, o.shipping as x {LINES}", "max(x) / count(distinct x)", None),
    (f"o.currency, o.shipping + price as x {LINES}", "sum(x)", REPEATED),
    (f"o.currency, sum(o.shipping) as x {LINES} group by 1, 2, 3", "sum(x)", REPEATED),
    (f"o.currency, o.shipping as x {LINES} group by o.id, 1, 2, 3, 4", "sum(x)", None),
    (f"o.currency, o.shipping / count(*) over (partition by o.id) as x {LINES}", "sum(x)", None),
    (f"o.currency, o.shipping as x {LINES} qualify row_number() over (partition by o.id) = 1", "sum(x)", None),
    (f"o.currency, quantity, p.price as x {LINES} join products p on p.id = product", "sum(quantity * x)", None),
    (f"o.currency, i.price as x {LINES} join products p on p.price = i.price", "sum(x)", REPEATED),
    (
        "currency, shipping as x from orders o join (select order_id id from items group by 1) i using (id)",
        "sum(x)",
        None,
    ),
    ("currency, (select sum(price) from fees where order_id = o.id) as x from orders o", "sum(x)", None),
    (f"{CODED} codes on code = coupon", "sum(x)", None),
    (f"{CODED} codes on code = coupon {ANY_CASE}", "sum(x)", REPEATED),
    (f"{CODED} codes on code = 'a' {ANY_CASE}", "sum(x)", REPEATED),
    (f"{CODED} codes on cast(code as bigint) = cents", "sum(x)", REPEATED),
    (f"{CODED} (select distinct code from codes) c on code = coupon {ANY_CASE}", "sum(x)", REPEATED),
    (f"{CODED} (select distinct code {ANY_CASE} as code from codes) c on code = coupon", "sum(x)", None),
    ("currency, cents * minor_unit(currency) + shipping as whole from orders o", "sum(whole)", None),
    ("currency, cents * 0.01 as x from orders o", "sum(x)", OTHER_UNIT),
    ("currency, cents * 0.01 as whole from orders o", "sum(whole)", OTHER_UNIT),
    ("currency, cents / 100.0 as cents from orders o", "sum(cents)", OTHER_UNIT),
    ("currency, shipping * 100 as cents from orders o", "sum(cents)", OTHER_UNIT),
    ("currency, cents * 2 as cents from orders o", "sum(cents)", None),
    ("currency, cents / (select 100) as whole from orders o", "sum(whole)", OTHER_UNIT),
    ("currency, cents / rank as whole from orders o join codes on code = currency", "sum(whole)", OTHER_UNIT),
    (f"currency, shipping * {RATE} as dollars from orders o", "sum(dollars)", CONVERTED),
    ("currency, shipping from orders o", f"sum(shipping * {RATE})", "may be converted already"),
    ("currency, shipping from orders o", "sum(2 * shipping) filter (where currency = 'EUR')", None),
    ("currency, shipping * (1 - share) as y from orders o", "sum(y)", CONVERTED),
    ("currency, shipping, 1 - share as kept from orders o", "sum(shipping * kept)", "may be converted already"),
    ("currency, shipping * (1 - share) as x from orders o", "sum(x)", None),
    ("currency, shipping * (1 - discount) as y from orders o", "sum(y)", None),
    ("currency, shipping, share from orders o", "sum(shipping * if(share > 0, 2, 1))", None),
    ("currency, shipping, coupon from orders o", "sum(shipping * cast(coupon as double))", "may be converted already"),
    ("currency, shipping, coupon from orders o", "sum(shipping * case coupon when 'a' then 2 end)", None),
    ("currency, coalesce(total_usd, shipping) as y from orders o", "sum(y)", "may be converted already"),
    ("currency, if(currency = 'USD', shipping, id) as y from orders o", "sum(y)", CONVERTED),
    ("id as y from orders o union all select seller, at, shipping from orders", "sum(y)", CONVERTED),
    ("currency, cents * minor_unit(coupon) as y from orders o", "sum(y)", CONVERTED),
    (
        "currency, y * minor_unit(currency) z from (select *, cents * minor_unit(currency) y from orders) o",
        "sum(z)",
        OTHER_UNIT,
    ),
    ("currency, shipping as x from items o", "sum(x)", REPEATED),
    ("currency, sum(shipping) as x from orders o group by o.seller, o.at, currency, rollup (id)", "sum(x)", REPEATED),
]
INHERITED = """
[[metric]]
name = "sold"
table = "items"
group_by = ["currency"]
select = ["sum(price) as price", "sum(shipping) as shipping", "max(shipping) as most",
    "sum(price * if(currency = 'JPY', 0.02, 1)) as dollars"]
windows = ["day"]

[measure]
m = { from = "items", value = "sum(shipping)" }
"""
GUESSED = """
[[view]]
name = "v"
owner = "seller"
sql = "select seller, at, currency, quantity * 1.5 as bonus from items"

[measure]
bonus = { from = "v", value = "sum(bonus)" }
sales = { from = "items", value = "sum(price)" }
"""
WITHOUT_AMOUNTS = """
[[view]]
name = "v"
owner = "seller"
sql = "select seller, at, currency, round(discount) as x from orders"

[measure]
rounded = { from = "v", value = "sum(x)" }
counted = { from = "v", value = "sum(x)", format = "number" }
rated = { from = "orders", value = "sum(discount) * max(discount)" }
share = { from = "orders", value = "sum(discount) / max(discount)" }
"""
COLLATED = """
[query]
collation = "utf8mb4_general_ci"

[[view]]
name = "any_case"
sql = "select at, currency, shipping from orders join codes on code = coupon"

[[view]]
name = "bytes"
sql = 'select at, currency, shipping from orders join codes on code = coupon collate "binary"'

[[view]]
name = "grouped"
sql = "select at, currency, shipping from orders join (select code from codes group by code) c on code = coupon"

[measure]
any_case = { from = "any_case", value = "sum(shipping)" }
bytes = { from = "bytes", value = "sum(shipping)" }
grouped = { from = "grouped", value = "sum(shipping)" }
"""


def never_exact(server: Server, folder: Path, definitions: str, shop: str = SHOP) -> dict[str, str]:
    """What `config check` says of each measure."""
    path = folder / "checked.toml"
    path.write_text(shop + definitions)
    checked = server.run("config", "check", "--config", path)
    expect(checked.stderr, checked.returncode, 0)
    return dict(re.findall(r"measure '([\w.]+)' is never exact: (.*)", checked.stderr))


def check_soundness(server: Server, folder: Path) -> None:
    definitions = "".join(
        f'[[view]]\nname = "v{n}"\nowner = "seller"\nsql = "select o.seller, o.at, {sql}"\n'
        f'[measure.m{n}]\nfrom = "v{n}"\nvalue = "{value}"\n'
        for n, (sql, value, _) in enumerate(SOUNDNESS)
    )
    said = never_exact(server, folder, definitions)
    found = [(case, said.get(f"m{n}")) for n, case in enumerate(SOUNDNESS)]
    expect("views", [(case, text) for case, text in found if (case[2] not in (text or "") if case[2] else text)], [])
    expect("of a metric", sorted(never_exact(server, folder, INHERITED)), ["m", "sold.dollars", "sold.shipping"])
    expect("keys that a collation makes equal", list(never_exact(server, folder, COLLATED)), ["any_case"])
    expect("a computed column that is no money", never_exact(server, folder, GUESSED), {})
    by_types = never_exact(server, folder, WITHOUT_AMOUNTS, SHOP.partition("[money]")[0])
    expect("where all decimals are money", list(by_types), ["rated", "rounded"])
    # 0.3.0 took it for money by its type, and so accepted this sum.
    added = never_exact(server, folder, GUESSED + 'both = { value = "sales + bonus" }')
    expect("definitions that need the guess", list(added), ["bonus"])


def check_figure(tile: Json) -> None:
    wanted = MEASURES[tile["measure"]][1]
    kinds = [doubt["kind"] for doubt in tile["quality"]["doubts"]]
    # Its rows show, too, that it adds currencies.
    found = ["currencies"] if "for_one_term" in tile["measure"] else []
    expect(f"the doubts of {tile['measure']}", kinds, [] if wanted else [*found, "ambiguous"])
    if wanted:
        expect(tile["measure"], [it["value"] for it in tile["sets"]], [wanted])


def check_constants(server: Server) -> None:
    level = "select measure(lately) from measures_day where seller = 1 and window_start = "
    for window, wanted in [("current_date", "1"), ("current_date + 1", None), (f"'{day(1)} 10:30'", None)]:
        expect(f"a level without rows, at {window}", server.exact(level + window, 0.1), [[wanted]])
    expect("the same with a parameter", server.exact(level + "?", 0.1, params=[day(1)]), [["1"]])
    in_yen = document(server.request("POST", "/api/v1/measures", {"measures": ["more", "sales"], "currency": "JPY"}))
    expect("100 dollars in yen", [it["quality"]["exact"] for it in in_yen["measures"]], [False, True])


def check_rows(server: Server) -> None:
    tiles = document(server.request("GET", "/api/v1/dashboards/paired?key=1"))["tiles"]
    kinds = [[doubt["kind"] for doubt in tile["quality"]["doubts"]] for tile in tiles]
    expect("rows with another row's currency, or without theirs", kinds, [["ambiguous"], [], ["ambiguous"], []])
    expect("dollars in a row of yen", tiles[3]["columns"][0]["format"], "number")
    behind = document(server.request("POST", "/api/v1/measures/rows", {"measure": "shipped"}))
    shown = [(row["currency"], float(row["cells"][1])) for row in behind["rows"]]
    expect("rows in their measure's currency", shown, [("JPY", 700)])
    behind = document(server.request("POST", "/api/v1/measures/rows", {"measure": "whole_first"}))
    expect("rows that may be in either currency", [it for it in behind["columns"] if it["format"] == "money"], [])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        checked = server.run("config", "check", "--config", server.config)
        named = [CONFIG.splitlines()[int(line) - 1].split()[0] for line in re.findall(r"toml:(\d+):", checked.stderr)]
        doubted = sorted(name for name, (_, value) in MEASURES.items() if not value)
        # The last ones are the lines of a metric, and of two tiles.
        expect("config check", (checked.returncode, named), (0, [*doubted, "select", "{", "{"]))
        check_soundness(server, Path(folder))
        server.start()
        send(server, "rates", "currency,rate", "USD,1", "JPY,0.01", "KWD,3")
        # 85, 50 and 15 dollars.
        rows = ["1,1,USD,8500,1,1,1", "2,1,JPY,5000,100,0.01,1", "3,1,KWD,5000,2,3,6", "4,1,USD,0,0,1,0"]
        send(server, "items", "id,seller,currency,cents,fee,xr,usd_fee,kg,at", *(f"{row},2,{day(2)}" for row in rows))
        send(server, "parcels", "id,seller,cents,at", f"1,1,700,{day(2)}")
        server.exact("select count(*) from converted, parcels", 0.1)
        for tile in document(server.request("GET", "/api/v1/dashboards/all?key=1"))["tiles"]:
            check_figure(tile)
        [latest] = document(server.request("GET", "/api/v1/dashboards/latest?key=1"))["tiles"]
        shown = {(row["currency"], float(row["cells"][0])) for row in latest["rows"]}
        expect("rows", shown, {("USD", 85), ("JPY", 5000), ("KWD", 5), ("USD", 0)})
        expect("dollars by their name", [it["format"] for it in latest["columns"]], ["money", "number"])
        check_rows(server)
        expect("in SQL", float(server.exact("select measure(doubled) from measures_day", 0.1)[0][0]), 300)
        check_constants(server)
        expect(
            "own rates in SQL",
            float(server.exact("select measure(own_rate_in_groups) from measures_day", 0.1)[0][0]),
            8,
        )
        quality = server.query("select measure(unsaid) from measures_day")["quality"]
        expect("an ambiguous one in SQL", [part["code"] for part in quality["unavailable"]], ["ambiguous-measure"])


if __name__ == "__main__":
    main()
