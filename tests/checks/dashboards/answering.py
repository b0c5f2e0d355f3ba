"""Checks what a seller can ask of a figure: its rows, filters, goals, lines, pages and files; and the command.

python3 -m tests.checks.dashboards.answering target/release/holdfast
"""

import csv
import sys
import tempfile
from pathlib import Path

from tests.checks.dashboards.doubts import expect, send
from tests.checks.harness import Json, Server, document

CONFIG = """
[cluster]
partitions = 2
timezone = "Europe/Berlin"

[query]
collation = "utf8mb4_general_ci"
rows_limit = 30

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"

[table.columns]
id = "int"
seller = "int"
buyer = "text"
status = "text"
currency = "text"
cents = "int"
at = "timestamp"
shipped_at = "timestamp"

[[table]]
name = "visits"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "text", at = "timestamp" }

[[metric]]
name = "sold"
table = "orders"
where = "status <> 'void'"
group_by = ["currency", "status"]
select = [
    "count(*) as n", "sum(cents) as sales",
    "count(distinct buyer) as buyers", "count(*) filter (where status = 'paid') as paid",
]
windows = ["hour", "day"]

[money]
minor_units = ["cents"]

[measure]
placed = { from = "orders", value = "count(*)" }
unshipped = { from = "orders", value = "open(count(*), shipped_at)" }
first_orders = { from = "orders", value = "new(count(*), buyer)" }
visited = { from = "visits", value = "count(*)" }

[[dashboard]]
name = "shop"
tiles = [
    { figures = ["placed"], goal = 10 },
    { figures = ["placed"], goal = "visited" },
    { table = ["placed", "visited"], by = "buyer", limit = 2 },
    { table = ["sold.sales", "sold.n"], by = "status" },
    { series = "placed", by = "buyer", limit = 1 },
    { rows = "visits", columns = ["id"], limit = 2 },
]
"""
RATES = """
[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }

[money]
currency = "USD"
rates = "rates"
"""
ORDERS = [
    "id,seller,buyer,status,currency,cents,at,shipped_at",
    "1,1,ann,paid,EUR,1000,2024-03-30T10:00:00Z,",
    "2,1,ann,paid,EUR,250,2024-03-31T06:30:00Z,2024-03-31T12:00:00Z",
    "3,1,ANN,PAID,eur,500,2024-03-31T10:00:00Z,2024-04-05T10:00:00Z",
    "4,1,=1+1,VOID,JPY,700,2024-03-31T10:30:00Z,",
    "5,1,cy,void,EUR,900,2024-03-31T11:00:00Z,2024-03-31T12:00:00Z",
]
# The cluster's clocks skip an hour on it.
DAY: Json = {"from": "2024-03-31", "to": "2024-03-31"}
SHOP = "/api/v1/dashboards/shop?from=2024-03-31&to=2024-03-31"
AS_CSV = {"Accept": "text/csv"}


def ask(server: Server, *measures: str, **more: object) -> Json:
    return document(server.request("POST", "/api/v1/measures", DAY | {"measures": measures} | more))


def values(answer: Json) -> list[list[str]]:
    return [[cell["value"] for cell in row["values"]] for row in answer["rows"]]


def behind(server: Server, measure: str, column: str = "id", **more: object) -> list[str]:
    answer = document(server.request("POST", "/api/v1/measures/rows", DAY | {"measure": measure} | more))
    place = [it["name"] for it in answer["columns"]].index(column)
    return [row["cells"][place] for row in answer["rows"]]


def tile(server: Server, parameters: str) -> Json:
    found: Json = document(server.request("GET", f"{SHOP}&{parameters}"))["tiles"][0]
    return found


def check_metrics_rows(server: Server) -> None:
    """A metric compares bytes, also where its rows are read in its place."""
    for zone in "Europe/Berlin", "Asia/Kolkata":
        answer = ask(server, "sold.n", "sold.paid", "sold.buyers", timezone=zone)
        expect(f"the metric in {zone}", (values(answer), answer["quality"]["exact"]), ([["3", "1", "3"]], True))
    hours = ask(server, "sold.n", grain="hour", timezone="America/New_York")
    expect("beside a skipped hour", [it["kind"] for it in hours["quality"]["doubts"]], ["clocks"])
    days = {"from": "2024-04-07", "to": "2024-04-07"}
    hours = ask(server, "unshipped", grain="hour", timezone="Australia/Lord_Howe", **days)
    expect("beside half an hour", hours["quality"]["exact"], False)
    expect("the cluster's own hours", ask(server, "sold.n", grain="hour")["quality"]["exact"], True)


def check_rows(server: Server) -> None:
    expect("behind a metric", behind(server, "sold.n"), ["4", "3", "2"])
    expect("behind a filtered aggregate", behind(server, "sold.paid"), ["2"])
    expect("behind a window", behind(server, "placed", grain="hour", window="2024-03-31T12:00"), ["4", "3"])
    expect("behind a level", sorted(behind(server, "unshipped")), ["1", "3", "4"])
    expect("behind new buyers", behind(server, "first_orders"), ["5", "4"])
    filters = [{"column": "currency", "not_in": ["EUR"]}]
    expect("whole units", [float(it) for it in behind(server, "sold.sales", "cents", filters=filters)], [700])
    expect("whole units", [float(it) for it in behind(server, "sold.sales", "cents", offset=2)], [2.5])


def check_tiles(server: Server) -> None:
    def goal(parameters: str) -> list[str | None]:
        return [tile(server, parameters)["sets"][0][it] for it in ("value", "goal")]

    expect("goals", [goal("tile=0"), goal("tile=1")], [["4", "10"], ["4", "40"]])
    expect("filtered goals", [goal(f"tile={it}&filter=buyer:ann") for it in (0, 1)], [["2", None], ["2", "40"]])
    expect("a goal that lacks the column", goal("tile=1&filter=status:paid"), ["2", None])
    expect("spellings meet across sources", values(tile(server, "tile=2&order=-visited"))[0], ["2", "40"])
    last = tile(server, "tile=2&order=-buyer&offset=2")
    expect("a last page", ([row["groups"][0]["value"] for row in last["rows"]], last["row_count"]), (["=1+1"], 3))
    expect("a lacking column", tile(server, "tile=2&filter=status:paid")["unfiltered"], ["status"])
    expect("counts beside one currency", values(tile(server, "tile=3")), [["700", "1"], ["7.5", "2"]])
    lines = tile(server, "tile=4&grain=day")["sets"][0]["lines"]
    expect("lines", [(it["rest"], it["values"]) for it in lines], [(False, ["2"]), (True, ["2"])])


def check_files(server: Server) -> None:
    text = server.request("GET", f"{SHOP}&tile=2&order=buyer", None, AS_CSV).decode()
    head, *rows = csv.reader(text.splitlines())
    expect("a file", (head[:2], rows[0][:2], len(rows)), (["Buyer", "Placed"], ["'=1+1", "1"], 3))
    for parameters, status in ("tile=5", 422), ("tile=2&filter=status:paid", 400):
        expect(f"a file of {parameters}", server.exchange("GET", f"{SHOP}&{parameters}", None, AS_CSV)[0], status)
    flags = ["--from", DAY["from"], "--to", DAY["to"], "--filter", "currency:EUR", "--by", "status", "--limit", "1"]
    done = server.run("measure", "placed", *flags)
    expect("the command", (done.stdout.split()[-1], done.stderr.strip()), ("2", "1 of 2 rows; raise --limit"))


def check_spellings(server: Server) -> None:
    """`eur` is `EUR`, also for its causes and its rate."""
    why = document(server.request("GET", "/api/v1/why?measure=sold.sales&from=2024-03-31&to=2024-03-31&currency=EUR"))
    expect("the explained figure", why["after"], "7.50")
    server.config.write_text(CONFIG.replace("[money]", RATES))
    server.command("definitions", "apply", "--config", server.config)
    server.exact("select count(*) from rates", 0.1)
    send(server, "rates", "currency,day,rate", "EUR,2024-03-29,2", "eur,2024-03-31,4", "JPY,2024-03-31,0.01")
    expect("converted", values(ask(server, "sold.sales")), [["37"]])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        server.start()
        send(server, "orders", *ORDERS)
        send(server, "visits", "id,seller,buyer,at", *(f"{it},1,Ann,2024-03-31T09:00:00Z" for it in range(40)))
        server.exact("select count(*) from sold_day", 0.1)
        for check in check_metrics_rows, check_rows, check_tiles, check_files, check_spellings:
            check(server)


if __name__ == "__main__":
    main()
