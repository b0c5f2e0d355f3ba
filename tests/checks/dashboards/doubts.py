"""Checks that doubts reach tiles, SQL over measures and alerts, and that answers without any stay exact.

python3 -m tests.checks.dashboards.doubts target/release/holdfast
"""

import sys
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.checks.harness import CSV, FailureError, Server, document

WEEK = "from measures_day where window_start >= current_date - 7"
HIGH = f"select seller {WEEK} {{}} group by 1 having measure(gmv.gmv) > 500"
CONFIG = f"""
[cluster]
partitions = 2

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"
keep_days = 90
columns = {{ id = "int", seller = "int", buyer = "int", currency = "text", amount = "decimal(12,2)", at = "date" }}

[[table]]
name = "rates"
key = ["currency", "day"]
columns = {{ currency = "text", day = "date", rate = "decimal(12,6)" }}

[[table]]
name = "buyers"
key = ["id"]
columns = {{ id = "int", name = "text" }}

[[metric]]
name = "gmv"
table = "orders"
group_by = ["currency", "buyer"]
select = ["sum(amount) as gmv", "count(*) as orders"]
windows = ["day"]

[[view]]
name = "customers"
owner = "seller"
sql = "select seller, buyer, min(at) as first_at from orders group by 1, 2"

[money]
currency = "USD"
rates = "rates"

[measure]
new_buyers = {{ from = "customers", value = "count(*)" }}

[dimension]
buyer = {{ names = "buyers.name" }}

[[dashboard]]
name = "new"
tiles = [{{ figures = ["new_buyers"] }}]

[[dashboard]]
name = "best"
tiles = [{{ figures = ["gmv.orders"] }}, {{ ranking = "gmv.orders", by = "buyer" }}]

[[alert]]
name = "high"
interval = "1s"
query = "{HIGH.format("")}"
"""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise FailureError(f"{what}: {found}, not {wanted}")


def day(ago: int) -> str:
    return str(datetime.now(UTC).date() - timedelta(days=ago))


def send(server: Server, table: str, *lines: str) -> None:
    server.request("POST", f"/api/v1/ingest/{table}?wait=30s", "\n".join(lines), CSV)


def send_orders(server: Server, *lines: str) -> None:
    send(server, "orders", "id,seller,buyer,currency,amount,at", *lines)


def expect_tiles(server: Server, dashboard: str, span: str, kinds: list[list[str]]) -> None:
    """Each doubt is about all times."""
    wanted = [[{"kind": kind, "from": None, "to": None} for kind in of_tile] for of_tile in kinds]

    def trouble() -> str | None:
        tiles = document(server.request("GET", f"/api/v1/dashboards/{dashboard}?key=1&span={span}"))["tiles"]
        found = [tile["quality"]["doubts"] for tile in tiles]
        return None if found == wanted else str(found)

    server.wait(f"the doubts {kinds}", trouble)


def expect_alert(server: Server, state: str) -> None:
    def trouble() -> str | None:
        alerts = document(server.request("GET", "/api/v1/alerts?name=high")).get("alerts", [])
        return None if [alert["state"] for alert in alerts] == [state] else str(alerts)

    server.wait(f"the alert to be {state}", trouble)


def check_missing_rate(server: Server) -> None:
    expect_alert(server, "firing")
    send_orders(server, f"5,1,2,ZAR,1,{day(2)}")
    expect_alert(server, "unknown")
    top = f"select seller, measure(gmv.gmv) as total {WEEK} group by 1"
    for sql in [HIGH.format(""), f"{top} order by 2 desc limit 1", f"select sum(total) from ({top}) as sellers"]:
        expect(sql, [part["code"] for part in server.query(sql)["quality"]["unavailable"]], ["no-exchange-rate"])
    expect("another seller", server.exact(HIGH.format("and seller = 2"), 0), [[2]])
    expect("a null that shows", server.exact(f"{top} order by 1", 0)[0], [1, None])
    way_out = server.run("doubts", "no-exchange-rate").stdout.partition("way out: ")[2]
    expect(
        "the way out", server.run("query", HIGH.format("")).stderr.partition("  no-exchange-rate: ")[2], way_out or None
    )
    send(server, "rates", "currency,day,rate", f"ZAR,{day(2)},0.05")
    expect_alert(server, "firing")


def check_names(server: Server) -> None:
    send(server, "buyers", "id,name", "1,first", "2,second")
    expect_tiles(server, "best", "7d", [[], []])
    # The second may be a retry of the first, or may have happened last.
    for before, after in [("first", "other"), ("first", "other"), ("other", "first")]:
        change = {"_op": "update", "id": 1, "name": after, "_before": {"id": 1, "name": before}}
        server.request("POST", "/api/v1/ingest/buyers?wait=30s", [change])
    expect_tiles(server, "best", "7d", [[], ["names"]])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), CONFIG) as server:
        server.start()
        send_orders(server, f"1,1,1,USD,1,{day(120)}", f"2,1,1,USD,1,{day(3)}", f"3,1,2,USD,1000,{day(3)}")
        send_orders(server, f"4,2,2,USD,600,{day(3)}")
        # The first order of buyer 1 is not kept, and decides who is new on any later day.
        expect_tiles(server, "new", "90d", [["not_kept"]])
        check_missing_rate(server)
        check_names(server)


if __name__ == "__main__":
    main()
