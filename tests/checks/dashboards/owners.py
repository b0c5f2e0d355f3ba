"""Checks that a merchant's dashboard is computed by its owner, at one moment, and for the token that any node got.

python3 -m tests.checks.dashboards.owners target/release/holdfast
"""

import contextlib
import http.client
import re
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.checks.dashboards.doubts import day, expect
from tests.checks.harness import CSV, Client, Json, Server, document, free_address

OPERATOR = {"Authorization": "Bearer the-operators-own-token"}
SELLER = {"Authorization": "Bearer the-token-of-seller-1"}
CONFIG = """
[cluster]
partitions = 2

[[http.tokens]]
name = "operator"
token = { file = "operator" }
scopes = ["admin", "ingest", "rows"]

[[http.tokens]]
name = "seller"
token = { file = "seller" }
scopes = ["rows"]
key = 1
dashboards = ["shop"]

[[table]]
name = "sales"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "text", at = "date" }

[[metric]]
name = "sold"
table = "sales"
select = ["count(*) as n", "count(distinct buyer) as buyers"]
windows = ["day"]

[[dashboard]]
name = "shop"
tiles = [{ figures = ["sold.n", "sold.buyers"] }]
"""
SHOP = "/api/v1/dashboards/shop"


def sell(server: Server, *sales: str) -> None:
    lines = ["id,seller,buyer,at", *(f"{sale},{day(2)}" for sale in sales)]
    server.request("POST", "/api/v1/ingest/sales?wait=30s", "\n".join(lines), CSV | OPERATOR)


def figures(dashboard: Json) -> list[str | None]:
    return [tile["sets"][0]["value"] if tile["quality"]["exact"] else None for tile in dashboard["tiles"]]


def without_times(dashboard: bytes) -> bytes:
    return re.sub(rb'"as_of":"[^"]*"', b"", dashboard)


def queries_of(node: Client) -> int:
    counts = re.findall(rb"query_seconds_count\S* (\d+)", node.request("GET", "/metrics", headers=OPERATOR))
    return sum(map(int, counts))


def check_forwarding(server: Server, other: Client) -> None:
    def is_forwarded() -> bool:
        before = queries_of(other)
        shown = figures(document(other.request("GET", SHOP, headers=SELLER)))
        return shown == ["3", "2"] and queries_of(other) == before

    # It begins with cluster version 6.
    server.until("an answer of the owner", is_forwarded)
    for token, has_rows in [(SELLER, False), (OPERATOR, True)]:
        own, forwarded = (node.request("GET", f"{SHOP}?key=1", headers=token) for node in (server, other))
        expect("the same on both nodes", without_times(forwarded), without_times(own))
        expect("what the token's list allows", document(forwarded)["measures"]["sold.n"]["has_rows"], has_rows)
    expect("a dashboard that is not listed", other.exchange("GET", "/api/v1/dashboards/sold", None, SELLER)[0], 404)
    expect("another seller", other.exchange("GET", f"{SHOP}?key=2", None, SELLER)[0], 403)
    before = queries_of(other)
    expect("all sellers", figures(document(other.request("GET", SHOP, headers=OPERATOR))), ["4", "3"])
    expect("those are computed where they are asked for", queries_of(other) > before, wanted=True)


def await_figures(events: http.client.HTTPResponse, wanted: list[str]) -> None:
    """The connection's timeout ends the wait, unless reminders come; so their number is limited."""
    lines = (events.readline() for _ in range(40))
    answers = (document(line.removeprefix(b"data: ")) for line in lines if line.startswith(b'data: {"name"'))
    expect(f"an event with {wanted}", any(figures(answer) == wanted for answer in answers), wanted=True)


def check_subscription(server: Server, other: Client) -> None:
    with contextlib.closing(other.connect()) as connection:
        connection.request("GET", SHOP, headers=SELLER | {"Accept": "text/event-stream"})
        events = connection.getresponse()
        await_figures(events, ["3", "2"])
        sell(server, "5,1,eve")
        await_figures(events, ["4", "3"])


def check_one_moment(server: Server, other: Client) -> None:
    """Each sale has a new buyer. The first figure comes from the metric, and the second from the rows."""

    def keep_selling() -> None:
        for sale in range(100, 400):
            lines = f"id,seller,buyer,at\n{sale},3,buyer {sale},{day(2)}"
            server.request("POST", "/api/v1/ingest/sales", lines, CSV | OPERATOR)

    sell(server, "99,3,ann")
    shown = set()
    with ThreadPoolExecutor(1) as pool:
        selling = pool.submit(keep_selling)
        while not selling.done():
            shown.add(tuple(figures(document(other.request("GET", f"{SHOP}?key=3", headers=OPERATOR)))))
        selling.result()
    expect("dashboards whose tiles differ", [it for it in shown if it[0] != it[1]], [])


def check_silent_owner(server: Server, other: Client) -> None:
    """It has the tiers, too, so the other node can only say that the tiles have no numbers."""
    server.processes["up"].send_signal(signal.SIGSTOP)
    tiles = document(other.request("GET", SHOP, headers=SELLER))["tiles"]
    expect("the tiles without their owner", [tile["quality"]["exact"] for tile in tiles], [False, False])


def main() -> None:
    # On a busy machine, too, the owner has time to give its moment.
    config = CONFIG + '[query]\ndeadline = "4s"\nstate_patience = "1s"\n'
    with tempfile.TemporaryDirectory() as folder, Server(sys.argv[1], Path(folder), config) as server:
        for name, token in [("operator", OPERATOR), ("seller", SELLER)]:
            (server.folder / name).write_text(token["Authorization"].removeprefix("Bearer "))
        server.start()
        other = Client(free_address())
        addresses = ["--join", server.peer_address, "--listen", free_address(), "--http", other.address]
        server.spawn("other", "node", "--role", "query", "--name", "other", "--data", "other", *addresses)
        server.until("the other node", lambda: other.exchange("GET", "/readyz")[0] == 200)
        sell(server, "1,1,ann", "2,1,ann", "3,1,bob", "4,2,cy")
        check_forwarding(server, other)
        check_subscription(server, other)
        check_one_moment(server, other)
        check_silent_owner(server, other)


if __name__ == "__main__":
    main()
