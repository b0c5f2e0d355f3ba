"""Measures how old answers are, with the shipped settings and metric: under light load, and during a bulk load.

The age is `age_ms` of answers about one of 10,000 merchants: all rows that are older are in them.
Exits with 1 if a goal is missed: p99 of 300 ms under light load, 3 s in bulk.
"""

import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.checks.sql.running import LOAD_TIMEOUT_S, Holdfast, Json, arguments, running

MERCHANTS = 10_000
CHANNELS = ("web", "app", "pos", "partner")
TODAY = time.strftime("%Y-%m-%d", time.gmtime())
LIGHT_GOAL_MS, BULK_GOAL_MS = 300, 3_000
# By then every partition has had a row.
WARM_UP_S = 3
ASK_EVERY_S = 0.01


def order(number: int, hour: int) -> Json:
    return {
        "order_id": number,
        "merchant_id": random.randrange(MERCHANTS),
        "status": "paid",
        "channel": random.choice(CHANNELS),
        "amount": f"{random.random() * 500:.2f}",
        "buyer_id": random.randrange(1_000_000),
        "paid_at": f"{TODAY}T{hour:02}:00:00Z",
    }


def send_steadily(server: Holdfast, rate: int, seconds: int) -> None:
    """One row a request, also while earlier ones are not answered."""
    begun, answers = time.monotonic(), []
    with ThreadPoolExecutor(16) as senders:
        for number in range(rate * seconds):
            time.sleep(max(0.0, begun + number / rate - time.monotonic()))
            answers.append(senders.submit(server.post, "/api/v1/ingest/orders", [order(-1 - number, 0)]))
    for answer in answers:
        if "token" not in answer.result():
            raise SystemExit(f"a row was refused: {answer.result()}")


def write_day(file: Path, rows: int) -> None:
    with file.open("w") as lines:
        lines.write(",".join(order(0, 0)) + "\n")
        lines.writelines(",".join(map(str, order(row, row * 24 // rows).values())) + "\n" for row in range(rows))


def load(server: Holdfast, file: Path) -> None:
    server.command("ingest", "orders", file, timeout=LOAD_TIMEOUT_S)


def age_ms(server: Holdfast) -> int:
    merchant = random.randrange(MERCHANTS)
    answer = server.ask(f"select sum(gmv) from gmv_day where merchant_id = {merchant} and window_start = '{TODAY}'")
    if not answer.get("quality", {}).get("exact"):
        raise SystemExit(f"an answer is not exact: {answer}")
    return int(answer["quality"]["age_ms"])


def watch(server: Holdfast, what: str, work: Callable[[], None]) -> int:
    """Prints the ages of answers during the work; gives their p99."""
    with ThreadPoolExecutor(1) as worker:
        running_work, ages = worker.submit(work), [age_ms(server)]
        while not running_work.done():
            ages.append(age_ms(server))
            time.sleep(ASK_EVERY_S)
        running_work.result()
    ages.sort()
    median, late = ages[len(ages) // 2], ages[len(ages) * 99 // 100]
    print(f"{what}: p50 {median} ms, p99 {late} ms, the oldest of {len(ages)} answers {ages[-1]} ms", flush=True)
    return late


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rate", type=int, default=200, help="rows a second under light load")
    parser.add_argument("--seconds", type=int, default=30, help="of light load")
    parser.add_argument("--rows", type=int, default=3_000_000, help="of the bulk load")
    options = parser.parse_args()
    random.seed(1)
    with running(options.binary, "") as server:
        server.wait_for_rows("orders", 0)
        send_steadily(server, options.rate, WARM_UP_S)
        light = watch(server, f"{options.rate} rows/s", lambda: send_steadily(server, options.rate, options.seconds))
        file = server.folder / "orders.csv"
        write_day(file, options.rows)
        bulk = watch(server, f"{options.rows:,} rows in bulk", lambda: load(server, file))
    if light > LIGHT_GOAL_MS or bulk > BULK_GOAL_MS:
        raise SystemExit(f"the goals for p99 are {LIGHT_GOAL_MS} ms and {BULK_GOAL_MS} ms")


if __name__ == "__main__":
    main()
