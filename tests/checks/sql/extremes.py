"""Deletes a group's largest value again and again. For the middle third of the deletes, cold is held.

Each delete is a request of its own, and a query follows it. Exits with 1 if an exact answer is wrong, another merchant
or day is not exact, the candidates were never used up, or the group does not become exact again by itself.
"""

import time
from collections import Counter

from tests.checks.harness import FailureError
from tests.checks.sql.running import Holdfast, arguments, running

# Without a key, deletes carry their old rows, as captured ones do. So none waits for the key index.
CONFIG = """
[cluster]
partitions = 1
[slave]
archive_memory = "64KiB"
emit_interval = "5ms"
[[table]]
name = "orders"
key = []
partition_by = "merchant_id"
time = "paid_at"
columns = { merchant_id = "int", amount = "int", paid_at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "min(amount) as smallest", "max(amount) as largest"]
windows = ["day"]
"""
TODAY, YESTERDAY = (time.strftime("%Y-%m-%d", time.gmtime(time.time() - ago)) for ago in (0, 86_400))
OTHERS = [(2, TODAY), (1, YESTERDAY)]


def order(amount: int, merchant: int = 1, day: str = TODAY) -> dict[str, object]:
    return {"merchant_id": merchant, "amount": amount, "paid_at": f"{day}T00:00:00Z"}


def orders_if_exact(server: Holdfast, merchant: int = 1, day: str = TODAY) -> int | None:
    """A group has the amounts from 1 to the number of its orders."""
    where = f"merchant_id = {merchant} and window_start = '{day}'"
    answer = server.ask(f"select orders, smallest, largest from sales_day where {where}")
    if not answer["quality"]["exact"]:
        return None
    [[orders, smallest, largest]] = answer["rows"]
    if (smallest, largest) != (1, orders):
        raise FailureError(f"an exact answer is wrong: {answer}")
    return int(orders)


def delete(server: Holdfast, title: str, amounts: range) -> int:
    """Gives the number of answers that were not exact."""
    seen = Counter[int | None]()
    for amount in amounts:
        server.request("POST", "/api/v1/ingest/orders", [order(amount) | {"_op": "delete"}])
        seen[orders_if_exact(server)] += 1
        if amount % 100 == 0 and not all(orders_if_exact(server, *other) for other in OTHERS):
            raise FailureError("another merchant or day is not exact")
    inexact = seen.pop(None, 0)
    print(f"{title}: {seen.total()} answers exact and right, of {len(seen)} states; {inexact} not exact", flush=True)
    return inexact


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--deletes", type=int, default=10_000, help="[10000]")
    options = parser.parse_args()
    amounts, third = range(5 * options.deletes, 4 * options.deletes, -1), options.deletes // 3
    with running(options.binary, CONFIG) as server:
        server.send("orders", [order(1, *other) for other in OTHERS] + [order(it + 1) for it in range(amounts[0])])
        delete(server, "with cold", amounts[:third])
        server.command("tier", "cold", "degraded")
        if not delete(server, "without cold", amounts[third : 2 * third]):
            raise FailureError("the candidates were never used up: raise --deletes")
        server.command("tier", "cold", "auto")
        begun = time.monotonic()
        server.until("an exact answer", lambda: orders_if_exact(server) == amounts[2 * third])
        print(f"exact {time.monotonic() - begun:.1f} s after cold was back")
        delete(server, "with cold again", amounts[2 * third :])
        server.until("the last delete", lambda: orders_if_exact(server) == amounts.stop)


if __name__ == "__main__":
    main()
