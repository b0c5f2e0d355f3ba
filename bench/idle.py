"""Measures the cores that idle partitions take in one node, and how old their answers are.

Each partition has counted some rows of the shipped table before. Exits with 1 if the median is above 0.1 cores.
"""

import argparse
import contextlib
import statistics
import time
from collections import Counter

from bench.capacity import FOLDERS, TODAY, TOTAL, services
from tests.checks.harness import cpu_seconds
from tests.checks.sources.database import Database
from tests.checks.sql.running import Holdfast, Json, arguments, folder_for, running

GOAL_CORES = 0.1
# Heartbeats are quick for 5 s after a row, and the snapshot follows within 30 s.
SETTLE_S = 35
ORDERS = """create table shop.orders (order_id bigint primary key, merchant_id bigint not null, status varchar(9),
    channel varchar(9), amount decimal(12, 2), buyer_id bigint, paid_at datetime not null)"""
SOURCE = '[[source]]\nname = "shop"\nkind = "mysql"\nurl = "mysql://root@127.0.0.1:{}"\ntables = ["shop.orders"]\n'


def order(number: int) -> Json:
    sale = {"status": "paid", "channel": "web", "amount": "1.00", "buyer_id": 1, "paid_at": f"{TODAY} 00:00:00"}
    return {"order_id": number, "merchant_id": number} | sale


def start(options: argparse.Namespace, stack: contextlib.ExitStack) -> tuple[Holdfast, dict[str, int]]:
    """Gives the processes' ids, too."""
    folder, rows = stack.enter_context(folder_for(None)), list(map(order, range(5 * options.partitions)))
    config, pids = f"[cluster]\npartitions = {options.partitions}\n", {}
    if options.services:
        config += stack.enter_context(services(folder, Counter())) + "\n"
        pids = {name: int((folder / place / "pid").read_text()) for name, place in FOLDERS.items()}
    if options.captured:
        source = stack.enter_context(Database("mariadb", folder / "source"))
        values = ", ".join(str(tuple(row.values())) for row in rows)
        source.sql("create database shop", ORDERS, f"insert into shop.orders values {values}")
        config += SOURCE.format(source.port)
    server = stack.enter_context(running(options.binary, config))
    if not options.captured:
        server.until("rows to be taken", lambda: server.request("POST", "/api/v1/ingest/orders", rows), 1)
    server.until("all rows", lambda: server.ask(TOTAL, require="exact").get("rows") == [[str(len(rows))]], 2)
    return server, {"holdfast": server.pid} | pids


def cores(pids: dict[str, int], seconds: int) -> dict[str, float]:
    before = {name: cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    return {name: (cpu_seconds(pid) - before[name]) / seconds for name, pid in pids.items()}


def age_ms(server: Holdfast, merchant: int) -> int:
    time.sleep(0.02)
    return int(server.query(f"{TOTAL} and merchant_id = {merchant}", require="exact")["quality"]["age_ms"])


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--services", action="store_true", help="on its own Kafka, Redis, MariaDB and S3")
    parser.add_argument("--captured", action="store_true", help="the table comes from its own MariaDB")
    for name, default in {"partitions": 1024, "runs": 5, "seconds": 6}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[{default}]")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        server, pids = start(options, stack)
        time.sleep(SETTLE_S)
        print(f"medians of {options.runs} runs, with the lowest and the highest", flush=True)
        runs = [cores(pids, options.seconds) for _ in range(options.runs)]
        for name in pids:
            print(f"{name}: {spread([run[name] for run in runs], 3)} cores")
        print(f"age of 200 answers: {spread([age_ms(server, merchant) for merchant in range(200)], 0)} ms")
    if statistics.median(run["holdfast"] for run in runs) > GOAL_CORES:
        raise SystemExit(f"the goal is {GOAL_CORES} cores")


if __name__ == "__main__":
    main()
